"""Checks the alert rules and the dashboard in examples/monitoring with Prometheus."""

import json
import re
import subprocess
import unittest
from typing import Any
from urllib.parse import urlencode, urlparse

from cluster import QUORATE, ROOT, ClusterTest, free_address, program, until
from test_page import fetch

FILES = ROOT / "examples/monitoring"


class Rules(unittest.TestCase):
    def test_the_rules_fire_when_they_should(self) -> None:
        cases = (FILES / "alerts-test.yaml").read_text()
        for alert in re.findall(r"alert: (\w+)", (FILES / "alerts.yaml").read_text()):
            self.assertIn(f'alertname="{alert}"', cases)
        command = [program("promtool", "prometheus"), "test", "rules", "alerts-test.yaml"]
        subprocess.run(command, cwd=FILES, check=True)


class Scraped(ClusterTest):
    def test_each_query_has_data_and_real_problems_raise_alerts(self) -> None:
        page = urlparse(self.start_page()[1])
        targets = [*self.metrics.values(), self.start_server_with_certificate()]
        jobs = [
            {"job_name": "orders", "static_configs": [{"targets": targets}]},
            {
                "job_name": "page",
                "metrics_path": page.path + "metrics",
                "static_configs": [{"targets": [page.netloc]}],
            },
        ]
        intervals = {"scrape_interval": "1s", "evaluation_interval": "1s"}
        config = {"global": intervals, "scrape_configs": jobs}
        config["rule_files"] = [str(FILES / "alerts.yaml")]
        (self.directory / "prometheus.yaml").write_text(json.dumps(config))
        self.prometheus = free_address()
        options = [f"--config.file={self.directory}/prometheus.yaml"]
        options += [f"--storage.tsdb.path={self.directory}/series"]
        options += [f"--web.listen-address={self.prometheus}"]
        self.start([program("prometheus", "prometheus"), *options], "prometheus")
        until("two scrapes", lambda: len(self.query("count_over_time(up[1m]) > 2")) == 5)
        self.assertEqual(self.query("ALERTS{alertname!='QuorateDiskSlow'}"), [])

        self.say("set", "/test/hang-ingest", "web-1")
        self.say("set", "/test/fail-invoices", "no disk")
        self.say("evict", "/leader")
        for name in ("JobStalled", "JobFailing", "ScheduledRunFailed", "JobProblem", "ClaimLost"):
            until(name, lambda name=name: self.query(f"ALERTS{{alertname='Quorate{name}'}}"))

        dashboard = json.loads((FILES / "dashboard.json").read_text())
        queries = [target["expr"] for panel in dashboard["panels"] for target in panel["targets"]]
        for query in queries:
            query = query.replace("$__rate_interval", "1m").replace("$job", "orders")
            until(query, lambda query=query: self.query(query), seconds=20)
        # A rule with a misspelled metric would never fire.
        for metric in set(re.findall(r"\bquorate_\w+", (FILES / "alerts.yaml").read_text())):
            self.assertTrue(self.query(metric), metric)

    def query(self, query: str) -> list[dict[str, Any]]:
        status, body = fetch(f"http://{self.prometheus}/api/v1/query?{urlencode({'query': query})}")
        self.assertIn(status, (0, 200, 503), body)
        return json.loads(body)["data"]["result"] if status == 200 else []

    def start_server_with_certificate(self) -> str:
        """Returns the address of its metrics."""
        key = "-newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -keyout key.pem"
        request = f"openssl req -x509 {key} -days 90 -subj /CN=server -out certificate.pem"
        subprocess.run(request.split(), cwd=self.directory, check=True, capture_output=True)
        parts = [(self.directory / name).read_text() for name in ("key.pem", "certificate.pem")]
        (self.directory / "store.pem").write_text("".join(parts))
        (self.directory / "zoo.cfg").write_text(
            f"dataDir={self.directory}/server\nsecureClientPortAddress=127.0.0.1\n"
            f"secureClientPort={free_address().split(':')[1]}\nssl.clientAuth=none\n"
            f"ssl.keyStore.location={self.directory}/store.pem\n"
        )
        metrics = free_address()
        arguments = ["serve", "--config", str(self.directory / "zoo.cfg"), "--http", metrics]
        self.start([QUORATE, *arguments], "server")
        return metrics
