#!/usr/bin/env python3
"""Runs the tests of quorate-anchors that need a server. Each starts its own on loopback."""

import os
import subprocess
import unittest
from contextlib import ExitStack
from pathlib import Path

from control_plane import ControlPlane, until
from postgres import Postgres
from seaweedfs import Proxy, Seaweedfs

ROOT = Path(__file__).resolve().parents[2]
MANIFEST = ROOT / "anchors/Cargo.toml"


class Anchors(unittest.TestCase):
    def test_kubernetes(self) -> None:
        with ExitStack() as cleanup:
            plane = ControlPlane(cleanup)
            until("the namespace", lambda: plane.kubectl("get", "ns", "default").returncode == 0)
            # The tests use its role. No pod runs, because there is no node.
            applied = plane.kubectl("apply", "-f", str(ROOT / "docs/deploy/anchored.yaml"))
            self.assertEqual(applied.returncode, 0, applied.stderr)
            variables = {"TEST_KUBECONFIG": plane.environment["KUBECONFIG"]}
            self.run_tests("kubernetes", variables)
            self.run_tests("provider", variables)

    def test_postgres(self) -> None:
        with ExitStack() as cleanup:
            server = Postgres(cleanup)
            variables = {
                "TEST_POSTGRES_PORT": str(server.port),
                "TEST_POSTGRES_CA": str(server.certificate),
                "TEST_PGBOUNCER_PORT": str(server.start_pgbouncer(user="pooled")),
            }
            self.run_tests("postgres", variables)

    def test_s3(self) -> None:
        with ExitStack() as cleanup:
            server = Seaweedfs(cleanup)
            careless = Proxy(cleanup, server)
            careless.drops_conditions = True
            variables = {
                "TEST_S3_PORT": str(server.port),
                "TEST_S3_CARELESS_PORT": str(careless.port),
                "TEST_S3_ACCESS_KEY": server.access_key,
                "TEST_S3_SECRET_KEY": server.secret_key,
                # The client would otherwise send even requests for loopback to a proxy.
                "no_proxy": "*",
                "NO_PROXY": "*",
            }
            self.run_tests("s3", variables)

    def run_tests(self, target: str, variables: dict[str, str]) -> None:
        command = ["cargo", "test", "--manifest-path", MANIFEST, "--all-features", "--test", target]
        self.assertEqual(subprocess.run(command, env=os.environ | variables).returncode, 0)


if __name__ == "__main__":
    unittest.main()
