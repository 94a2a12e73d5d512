#!/usr/bin/env python3
"""Runs the tests of quorate-anchors that need a server. Each starts its own on loopback."""

import os
import shutil
import signal
import subprocess
import tempfile
import unittest
from contextlib import ExitStack
from pathlib import Path

from control_plane import ControlPlane, free_ports, until

MANIFEST = Path(__file__).resolve().parents[2] / "anchors/Cargo.toml"


class Anchors(unittest.TestCase):
    def test_kubernetes(self) -> None:
        with ExitStack() as cleanup:
            plane = ControlPlane(cleanup)
            until("the namespace", lambda: plane.kubectl("get", "ns", "default").returncode == 0)
            self.run_tests("kubernetes", {"TEST_KUBECONFIG": plane.environment["KUBECONFIG"]})

    def test_postgres(self) -> None:
        with ExitStack() as cleanup:
            port, certificate = start_postgres(cleanup)
            variables = {"TEST_POSTGRES_PORT": str(port), "TEST_POSTGRES_CA": str(certificate)}
            self.run_tests("postgres", variables)

    def run_tests(self, target: str, variables: dict[str, str]) -> None:
        command = ["cargo", "test", "--manifest-path", MANIFEST, "--all-features", "--test", target]
        self.assertEqual(subprocess.run(command, env=os.environ | variables).returncode, 0)


def start_postgres(cleanup: ExitStack) -> tuple[int, Path]:
    """Returns the port and the certificate of a server that runs until `cleanup` is closed."""
    # Debian keeps the server's programs out of PATH.
    debian = max(Path("/usr/lib/postgresql").glob("*/bin/initdb"), default=None)
    initdb = shutil.which("initdb") or debian
    assert initdb, "PostgreSQL is missing: apt-get install postgresql"
    programs = Path(initdb).resolve().parent
    directory = Path(cleanup.enter_context(tempfile.TemporaryDirectory()))
    # PostgreSQL refuses to run as root.
    user = "nobody" if os.geteuid() == 0 else None
    if user:
        shutil.chown(directory, user)

    def run(program: str | Path, arguments: str) -> None:
        command = [program, *arguments.split()]
        result = subprocess.run(command, user=user, cwd=directory, capture_output=True, text=True)
        assert result.returncode == 0, result.stderr

    run(initdb, "--no-sync --no-locale --encoding=UTF8 --auth=trust --username=postgres data")
    run(
        "openssl",
        "req -x509 -newkey rsa:2048 -nodes -keyout data/server.key -out data/server.crt "
        "-subj /CN=test -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE",
    )
    [port] = free_ports(1)
    address = ["-h", "127.0.0.1", "-p", str(port)]
    options = ["-D", "data", "-k", "", "--ssl=on", "--log-min-messages=fatal", *address]
    server = subprocess.Popen([programs / "postgres", *options], user=user, cwd=directory)
    cleanup.callback(server.wait)
    cleanup.callback(server.send_signal, signal.SIGQUIT)
    is_ready = [programs / "pg_isready", "--quiet", "--username=postgres", *address]
    until("PostgreSQL", lambda: subprocess.run(is_ready).returncode == 0)
    return port, directory / "data/server.crt"


if __name__ == "__main__":
    unittest.main()
