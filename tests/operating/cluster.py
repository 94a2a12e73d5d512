"""Three processes of `operated_instance` on loopback, and the command line that operates them.

QUORATE_BUILD names the directory with `quorate` and `examples/operated_instance`.
"""

import atexit
import json
import os
import shutil
import socket
import subprocess
import tempfile
import time
import unittest
from collections.abc import Callable
from pathlib import Path
from typing import Any, TypeVar

ROOT = Path(__file__).resolve().parents[2]
BUILD = Path(os.environ.get("QUORATE_BUILD", ROOT / "target/checked"))
QUORATE = str(BUILD / "quorate")
NAMES = ("web-1", "web-2", "web-3")
Found = TypeVar("Found")


def free_address() -> str:
    """Returns an address that Linux gives to nobody else, but that a server can listen on."""
    reservation = socket.socket()
    atexit.register(reservation.close)
    reservation.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    reservation.bind(("127.0.0.1", 0))
    return f"127.0.0.1:{reservation.getsockname()[1]}"


def program(name: str, package: str) -> str:
    if path := os.environ.get(name.upper()) or shutil.which(name):
        return path
    raise SystemExit(f"{name} is missing: apt-get install {package}, or set {name.upper()}")


def until(what: str, find: Callable[[], Found], seconds: float = 90) -> Found:
    """Returns the first true result of `find`."""
    deadline = time.monotonic() + seconds
    while not (found := find()):
        assert time.monotonic() < deadline, f"timed out waiting for {what}"
        time.sleep(0.2)
    return found


class ClusterTest(unittest.TestCase):
    """Each test has a cluster of its own, in which all jobs run."""

    names: tuple[str, ...] = NAMES

    def setUp(self) -> None:
        self.directory = Path(tempfile.mkdtemp())
        self.addCleanup(shutil.rmtree, self.directory, ignore_errors=True)
        self.addresses = {name: free_address() for name in self.names}
        self.metrics = {name: free_address() for name in self.names}
        self.connect = ",".join(self.addresses.values())
        self.instances = {name: self.start_instance(name) for name in self.names}
        until("all instances", self.is_settled)

    def is_settled(self) -> bool:
        for name, instance in self.instances.items():
            self.assertIsNone(instance.poll(), self.log(name))
        lines = self.run_command("--json", "jobs").stdout.splitlines()
        jobs = {job["path"]: job for job in map(json.loads, lines)}
        claims = [jobs.get(path, {}).get("waiters", []) for path in ("/leader", "/report")]
        owners = [claim["name"] for claim in jobs.get("/ingest", {}).get("holders", [])]
        is_balanced = all(owners.count(name) == 4 for name in self.names)
        return is_balanced and all(len(waiters) == 2 for waiters in claims)

    def start(self, command: list[str], log: str, **options: object) -> subprocess.Popen[str]:
        with (self.directory / f"{log}.log").open("a") as file:
            options = {"stdout": file, "stderr": file, **options}
            process = subprocess.Popen(command, text=True, stdin=subprocess.DEVNULL, **options)
        self.addCleanup(process.__exit__, None, None, None)
        self.addCleanup(process.kill)
        return process

    def start_instance(self, name: str) -> subprocess.Popen[str]:
        label = f"instance-{self.names.index(name)}"
        instance = [str(BUILD / "examples/operated_instance"), name, str(self.directory / label)]
        addresses = [self.addresses[name], self.connect, self.metrics[name]]
        return self.start(self.wrapper() + instance + addresses, label)

    def wrapper(self) -> list[str]:
        """Returns the command that prepares the environment of an instance, and executes it."""
        return []

    def start_page(self, *options: str) -> tuple[subprocess.Popen[str], str]:
        """Returns `quorate ui`, and its URL."""
        command = [QUORATE, "--connect", self.connect, "ui", *options]
        process = self.start(command, "ui", stdout=subprocess.PIPE)
        return process, process.stdout.readline().strip()

    def log(self, name: str) -> str:
        return (self.directory / f"instance-{self.names.index(name)}.log").read_text()

    def run_command(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        command = [QUORATE, "--connect", self.connect, *arguments]
        return subprocess.run(command, capture_output=True, text=True, timeout=120)

    def say(self, *arguments: str) -> str:
        result = self.run_command(*arguments)
        self.assertEqual(result.returncode, 0, result.stderr)
        return result.stdout

    def lines(self, *arguments: str) -> list[dict[str, Any]]:
        """Returns the JSON of a command, as a parser with doubles reads it."""
        lines = self.say("--json", *arguments).splitlines()
        return [json.loads(line, parse_int=float) for line in lines]

    def job(self, path: str) -> dict[str, Any]:
        return self.lines("jobs", path)[0]

    def jobs_at(self, path: str) -> list[dict[str, Any]]:
        """Returns no job while the path does not exist."""
        return [job for job in self.lines("jobs") if job["path"] == path]

    def holders(self, path: str) -> list[str]:
        jobs = self.jobs_at(path)
        return [claim["name"] for job in jobs for claim in job["holders"]]

    def holder(self, path: str) -> str:
        return until(f"a holder of {path}", lambda: next(iter(self.holders(path)), None))

    def await_problem(self, path: str, kind: str) -> str:
        def find() -> str | None:
            problems = (problem for job in self.jobs_at(path) for problem in job["problems"])
            return next((found["detail"] for found in problems if found["problem"] == kind), None)

        return until(f"{path} to be {kind}", find)
