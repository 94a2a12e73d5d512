"""Upgrades a server while a leader of 0.9 still has the rules of 0.8, beside a dead member.

earlier_rules.py OLD_DIR NEW_DIR

Each directory is the output of a Cargo build, with `quorate`. Servers 1 and 2 start with release
0.9 on copies of tests/stores/0.8, and server 3 stays down, so the rules stay. Exits with 0 if:

- server 2, once upgraded, is not ready, and `health` and `status` say why;
- `finish-upgrade` needs the superuser;
- it raises the rules to 0.9 although it is given only the address of server 1, which would refuse;
- server 2 then serves, and repeating the command fails, because 1 and 3 hold back the next step.
"""

import json
import shutil
import subprocess
import sys
from pathlib import Path
from tempfile import TemporaryDirectory

from roll_services import free_addresses, wait_until

from command import Command

STORES = Path(__file__).resolve().parents[1] / "stores/0.8"
# ZooKeeper's digest of `super:test`.
SUPER_DIGEST = "super:D/InIHSb7yEEbrWz8b9l71RjZJU="
ATTEMPTS_MAX = 5


class Servers:
    """Servers 1 and 2 of the stored cluster."""

    def __init__(self, data: Path) -> None:
        self.data = data
        self.addresses = free_addresses(3)
        self.processes: dict[int, subprocess.Popen[bytes]] = {}
        (data / "password").write_text("test\n")
        for number in "1", "2":
            shutil.copytree(STORES / number, data / number)

    def start(self, number: int, build: str) -> None:
        peers = ",".join(f"{n}={address}" for n, address in enumerate(self.addresses, 1))
        words = [f"{build}/quorate", "serve", "--cluster", "stores", "--id", str(number)]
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


def upgrade_follower(servers: Servers, old: str, new: str) -> bool:
    """Returns whether server 1 leads afterwards. Server 2 would raise the rules by itself."""
    servers.start(1, old)
    servers.start(2, old)
    first, second = servers.superuser(1, new), servers.superuser(2, new)
    wait_until("a leader", lambda: first.run("health").returncode == 0)
    wait_until("server 1 to lead", lambda: first.run("transfer-leader", "1").returncode == 0)
    first.expect_rules("0.8")
    first.expect_refusal("the rules of 0.8 stay in force", servers.addresses[2])

    servers.kill(2)
    # Server 2 cannot win an election if its log lacks this write.
    first.run("set", "/ahead", "")
    servers.start(2, new)
    wait_until("server 2 to know a leader", lambda: second.status().get("leader") is not None)
    status = second.result("status")
    return (status["leader"], status["release"]) == (1, "0.8")


def check(servers: Servers, new: str) -> None:
    first, second = servers.superuser(1, new), servers.superuser(2, new)
    remedy = "finish-upgrade"
    wait_until("the reason", lambda: remedy in str(second.status().get("troubles")))
    health = second.run("health")
    report = json.loads(health.stdout)
    if report["ready"] or remedy not in str(report["troubles"]):
        raise SystemExit(f"`health` does not say why server 2 is not ready: {health}")

    Command(new, servers.addresses[:1]).expect_refusal("requires a superuser")
    first.expect_rules("0.8")
    pending = first.expect_finish("0.8", "0.9")["upgrade"]
    if pending["held_back_by"] != [1, 3]:
        raise SystemExit(f"servers 1 and 3 must hold back the next upgrade: {pending}")
    wait_until("server 2 to be ready", lambda: '"ready":true' in second.run("health").stdout)
    second.run("set", "/served", "").check_returncode()
    first.expect_refusal("the rules of 0.9 stay in force", *servers.addresses[::2])
    print("a server under a leader with earlier rules serves after `finish-upgrade`")


def main(old: str, new: str) -> None:
    for _ in range(ATTEMPTS_MAX):
        with TemporaryDirectory() as data:
            servers = Servers(Path(data))
            try:
                if upgrade_follower(servers, old, new):
                    check(servers, new)
                    return
            finally:
                for number in list(servers.processes):
                    servers.kill(number)
    raise SystemExit(f"the upgraded server has become the leader in all {ATTEMPTS_MAX} attempts")


if __name__ == "__main__":
    main(*sys.argv[1:])
