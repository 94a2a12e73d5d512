"""Upgrades a server while a leader of 0.10 still has the rules of 0.9.

earlier_rules.py OLD_DIR NEW_DIR

Each directory is the output of a Cargo build, with `quorate`. The servers start with release 0.10
on copies of tests/stores/0.9, and server 2 is upgraded. Exits with 0 if:

- server 2 is not ready, and `health` and `status` say why;
- `finish-upgrade` needs the superuser;
- it raises the rules to 0.10, although it is given only the address of server 2;
- if server 3 is down instead, it fails and names a transfer of the leadership, which raises them;
- server 2 then serves, and repeating the command fails, because 1 and 3 hold back the next step.
"""

import json
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

from command import Command
from roll_services import free_addresses, wait_until

STORES = Path(__file__).resolve().parents[1] / "stores/0.9"
# ZooKeeper's digest of `super:test`.
SUPER_DIGEST = "super:D/InIHSb7yEEbrWz8b9l71RjZJU="
ATTEMPTS_MAX = 5


class Servers:
    """The three servers of the stored cluster."""

    def __init__(self, data: Path) -> None:
        self.data = data
        self.addresses = free_addresses(3)
        self.processes: dict[int, subprocess.Popen[bytes]] = {}
        (data / "password").write_text("test\n")
        for number in "1", "2", "3":
            shutil.copytree(STORES / number, data / number)

    def start(self, number: int, build: str) -> None:
        peers = ",".join(f"{n}={address}" for n, address in enumerate(self.addresses, 1))
        words = [f"{build}/quorate", "serve", "--cluster-name", "stores"]
        words += ["--id", str(number)]
        words += ["--client", "127.0.0.1:0", "--peer", self.addresses[number - 1], "--peers", peers]
        words += ["--data", str(self.data / str(number)), "--super-digest", SUPER_DIGEST]
        self.processes[number] = subprocess.Popen(words)

    def kill(self, number: int) -> None:
        process = self.processes.pop(number)
        process.kill()
        process.wait()

    def superuser(self, number: int, build: str) -> Command:
        login = "--user", "super", "--password-file", str(self.data / "password")
        return Command(build, [self.addresses[number - 1]], *login)


@contextmanager
def started(numbers: list[int], old: str, new: str) -> Iterator[Servers]:
    """Starts these servers with the old build, and makes server 1 their leader."""
    with TemporaryDirectory() as data:
        servers = Servers(Path(data))
        try:
            for number in numbers:
                servers.start(number, old)
            first = servers.superuser(1, new)
            wait_until("leader 1", lambda: first.run("transfer-leader", "1").returncode == 0)
            first.expect_rules("0.9")
            yield servers
        finally:
            for number in list(servers.processes):
                servers.kill(number)


def upgrade_follower(servers: Servers, new: str) -> bool:
    """Returns whether server 1 leads afterwards. Server 2 would raise the rules by itself."""
    first, second = servers.superuser(1, new), servers.superuser(2, new)
    servers.kill(2)
    # Server 2 cannot win an election if its log lacks this write, even if that is not committed.
    first.run("set", "/ahead", "")
    servers.start(2, new)
    wait_until("server 2 to know a leader", lambda: second.status().get("leader") is not None)
    status = second.result("status")
    if (status["leader"], status["release"]) != (1, "0.9"):
        return False

    remedy = "finish-upgrade"
    wait_until("the reason", lambda: remedy in str(second.status().get("troubles")))
    health = second.run("health")
    troubles = str(json.loads(health.stdout)["troubles"])
    if health.returncode != 1 or remedy not in troubles or remedy not in health.stderr:
        raise SystemExit(f"`health` does not say why server 2 is not ready: {health}")
    return True


def finish(servers: Servers, new: str) -> None:
    Command(new, servers.addresses).expect_refusal("requires a superuser")
    pending = servers.superuser(2, new).expect_finish("0.9", "0.10")["upgrade"]
    if pending["held_back_by"] != [1, 3]:
        raise SystemExit(f"servers 1 and 3 must hold back the next upgrade: {pending}")


def transfer(servers: Servers, new: str) -> None:
    remedy = "`quorate transfer-leader 2`"
    for number in 1, 2:
        command = servers.superuser(number, new)
        command.expect_refusal("the rules of 0.9 stay in force", servers.addresses[2], remedy)
    result = servers.superuser(1, new).run("transfer-leader", "2")
    if result.returncode != 0:
        raise SystemExit(f"the remedy has failed: {result}")


def check_serves(servers: Servers, new: str) -> None:
    second = servers.superuser(2, new)
    wait_until("server 2 to be ready", lambda: '"ready":true' in second.run("health").stdout)
    second.run("set", "/served", "").check_returncode()
    for number in 1, 2:
        command = servers.superuser(number, new)
        command.expect_refusal("the rules of 0.10 stay in force", *servers.addresses[::2])


def main(old: str, new: str) -> None:
    for numbers, remedy in ([1, 2, 3], finish), ([1, 2], transfer):
        for _ in range(ATTEMPTS_MAX):
            with started(numbers, old, new) as servers:
                if upgrade_follower(servers, new):
                    remedy(servers, new)
                    check_serves(servers, new)
                    break
        else:
            raise SystemExit(f"server 1 has lost its leadership in all {ATTEMPTS_MAX} attempts")
        print(f"with servers {numbers}, the upgraded one gets the rules of 0.10", flush=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
