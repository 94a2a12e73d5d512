"""Runs the command line of a build against a cluster."""

import json
import subprocess
from typing import Any

TIMEOUT = 120


class Command:
    """`quorate`, with the addresses of members and further global options."""

    def __init__(self, build: str, addresses: list[str], *options: str) -> None:
        self.words = [f"{build}/quorate", "--connect", ",".join(addresses), "--json", *options]

    def run(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        words = [*self.words, *arguments]
        return subprocess.run(words, capture_output=True, text=True, timeout=TIMEOUT)

    def result(self, *arguments: str) -> dict[str, Any]:
        """Returns the output of a command that must succeed."""
        result = self.run(*arguments)
        if result.returncode != 0:
            raise SystemExit(f"the command has failed: {result}")
        return json.loads(result.stdout)

    def status(self) -> dict[str, Any]:
        """Returns the status, which is empty if no member answers."""
        return json.loads(self.run("status").stdout or "{}")

    def expect_rules(self, rules: str) -> None:
        found = self.result("status")["release"]
        if found != rules:
            raise SystemExit(f"the rules of {found} are in force, and not those of {rules}")

    def expect_finish(self, before: str, after: str) -> dict[str, Any]:
        """Runs `finish-upgrade`, which must report these rules, and returns its output."""
        result = self.result("finish-upgrade")
        found = result["previous_release"], result["release"], result["changed"]
        if found != (before, after, before != after):
            raise SystemExit(f"the rules did not go from {before} to {after}: {result}")
        return result

    def expect_refusal(self, *parts: str) -> None:
        """Runs `finish-upgrade`, which must fail with an error that has all `parts`."""
        result = self.run("finish-upgrade")
        if result.returncode != 1 or not all(part in result.stderr for part in parts):
            raise SystemExit(f"expected a refusal with {parts}: {result}")
