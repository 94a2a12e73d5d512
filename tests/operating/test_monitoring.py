"""Checks the alert rules and the dashboard in examples/monitoring with Prometheus."""

import json
import re
import subprocess
import unittest
from urllib.parse import urlparse

from cluster import program, until
from prometheus import FILES, RULES, ScrapedTest


class Rules(unittest.TestCase):
    def test_the_rules_fire_when_they_should(self) -> None:
        cases = (FILES / "alerts-test.yaml").read_text()
        rules = RULES + (FILES / "anchor-alerts.yaml").read_text()
        for alert in re.findall(r"alert: (\w+)", rules):
            self.assertIn(f'alertname="{alert}"', cases)
        command = [program("promtool", "prometheus"), "test", "rules", "alerts-test.yaml"]
        subprocess.run(command, cwd=FILES, check=True)


class Scraped(ScrapedTest):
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
        self.start_prometheus(RULES, jobs)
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
        for metric in set(re.findall(r"\bquorate_\w+", RULES)):
            self.assertTrue(self.query(metric), metric)
