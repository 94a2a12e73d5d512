"""A cluster that a Prometheus of its own scrapes, and a server with a certificate."""

import json
import subprocess
import time
from typing import Any
from urllib.parse import urlencode

from cluster import QUORATE, ROOT, ClusterTest, free_address, program
from test_page import fetch

FILES = ROOT / "examples/monitoring"
RULES = (FILES / "alerts.yaml").read_text()
AUTHORITY = """[ca]
default_ca = own
[own]
database = issued
serial = serial
new_certs_dir = .
default_md = sha256
policy = policy
x509_extensions = extensions
[policy]
commonName = supplied
[extensions]
subjectAltName = DNS:localhost
"""


class ScrapedTest(ClusterTest):
    def start_prometheus(self, rules: str, jobs: list[dict[str, Any]]) -> None:
        (self.directory / "rules.yaml").write_text(rules)
        intervals = {"scrape_interval": "1s", "evaluation_interval": "1s"}
        config = {"global": intervals, "scrape_configs": jobs, "rule_files": ["rules.yaml"]}
        (self.directory / "prometheus.yaml").write_text(json.dumps(config))
        self.prometheus = free_address()
        options = [f"--config.file={self.directory}/prometheus.yaml"]
        options += [f"--storage.tsdb.path={self.directory}/series"]
        options += [f"--web.listen-address={self.prometheus}"]
        self.start([program("prometheus", "prometheus"), *options], "prometheus")

    def query(self, query: str) -> list[dict[str, Any]]:
        """Returns the resulting series, or none while Prometheus starts."""
        status, body = fetch(f"http://{self.prometheus}/api/v1/query?{urlencode({'query': query})}")
        self.assertIn(status, (0, 200, 503), body)
        return json.loads(body)["data"]["result"] if status == 200 else []

    def issue_certificate(self, seconds_left: int = 90 * 86_400) -> None:
        """Replaces the server's certificate with one that was issued a day ago."""

        def date(seconds: int) -> str:
            return time.strftime("%Y%m%d%H%M%SZ", time.gmtime(time.time() + seconds))

        (self.directory / "authority").write_text(AUTHORITY)
        (self.directory / "issued").write_text("")
        key = "-newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -keyout key.pem"
        # Before OpenSSL 3.4, only `ca` takes times that are not whole days.
        for command in (
            f"openssl req -new {key} -subj /CN=server -out request.pem",
            "openssl ca -batch -notext -config authority -rand_serial -selfsign -keyfile key.pem"
            f" -startdate {date(-86_400)} -enddate {date(seconds_left)}"
            " -in request.pem -out certificate.pem",
        ):
            subprocess.run(command.split(), cwd=self.directory, check=True, capture_output=True)
        parts = [(self.directory / name).read_text() for name in ("key.pem", "certificate.pem")]
        (self.directory / "store.pem").write_text("".join(parts))

    def start_server_with_certificate(self) -> str:
        """Returns the address of its metrics."""
        self.issue_certificate()
        (self.directory / "zoo.cfg").write_text(
            f"dataDir={self.directory}/server\nsecureClientPortAddress=127.0.0.1\n"
            f"secureClientPort={free_address().split(':')[1]}\nssl.clientAuth=none\n"
            f"ssl.keyStore.location={self.directory}/store.pem\n"
        )
        metrics = free_address()
        arguments = ["serve", "--config", str(self.directory / "zoo.cfg"), "--http", metrics]
        self.start([QUORATE, *arguments, "--found-at-once", "yes"], "server")
        return metrics
