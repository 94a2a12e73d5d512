"""Upgrades an ensemble of `quorate serve` one by one under ZooKeeper's clients, and rolls it back.

roll_servers.py OLD_RULES NEW_RULES OLD_DIR NEW_DIR, with the arguments of roll_services.py

Needs kazoo. After the rollback, it upgrades again and finishes the upgrade. Exits with 0 if:

- no client loses its session, and one keeps a lock from the start to the end;
- two clients that take turns at another lock never hold it together;
- no write fails, other than by a lost connection, after which the client repeats it;
- every server has each acknowledged write once.
"""

import subprocess
import sys
import threading
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path
from tempfile import TemporaryDirectory

from command import Command
from kazoo.client import KazooClient, KazooState
from kazoo.exceptions import NodeExistsError
from roll_services import TIMEOUT, free_addresses, wait_until

NUMBERS = 1, 2, 3
RETRY = {"max_tries": -1, "max_delay": 0.2, "deadline": TIMEOUT, "ignore_expire": False}


class Ensemble:
    def __init__(self, home: Path) -> None:
        self.home = home
        addresses = free_addresses(2 * len(NUMBERS))
        self.members = dict(zip(NUMBERS, addresses[::2], strict=True))
        self.clients = dict(zip(NUMBERS, addresses[1::2], strict=True))
        self.processes: dict[int, subprocess.Popen[bytes]] = {}
        (home / "secret").write_text("the secret of the members")
        servers = [f"server.{n}={self.members[n]}:3888;{self.clients[n]}" for n in NUMBERS]
        for number in NUMBERS:
            data = home / str(number)
            data.mkdir()
            (data / "myid").write_text(f"{number}\n")
            (data / "initialize").touch()
            # The changelog has this key added before the upgrade, so the old build must take it.
            keys = [
                f"dataDir={data}",
                f"quorate.secretFile={home}/secret",
                "quorate.allowAnonymousClients=true",
            ]
            (data / "zoo.cfg").write_text("\n".join([*keys, *servers, ""]))

    def start(self, number: int, build: str) -> None:
        config = self.home / str(number) / "zoo.cfg"
        self.processes[number] = subprocess.Popen([f"{build}/quorate", "serve", "--config", config])

    def replace(self, number: int, build: str) -> None:
        self.processes[number].terminate()
        if self.processes[number].wait(TIMEOUT) != 0:
            raise SystemExit(f"server {number} did not stop cleanly")
        self.start(number, build)
        self.wait_ready(number, build)

    def command(self, number: int, build: str) -> Command:
        return Command(build, [self.members[number]], "--secret-file", str(self.home / "secret"))

    def wait_ready(self, number: int, build: str) -> None:
        command = self.command(number, build)
        wait_until(f"server {number}", lambda: '"ready":true' in command.run("health").stdout)


class Load:
    """The clients, and what they have seen."""

    def __init__(self, addresses: list[str]) -> None:
        self.states: list[str] = []
        self.keeper, *self.writers = (self.connect(",".join(addresses)) for _ in range(3))
        self.acknowledged: list[str] = []
        self.in_turn = threading.Lock()
        self.is_over = False

    def connect(self, hosts: str) -> KazooClient:
        client = KazooClient(hosts, timeout=20, connection_retry=RETRY, command_retry=RETRY)
        client.add_listener(self.states.append)
        client.start(TIMEOUT)
        return client

    def write(self, client: KazooClient) -> None:
        lock = client.Lock("/turns")
        while not self.is_over:
            with lock:
                if not self.in_turn.acquire(blocking=False):
                    raise SystemExit("two clients hold one lock")
                name = str(len(self.acknowledged))
                own = str(id(client)).encode()
                try:
                    client.retry(client.create, f"/log/{name}", own, makepath=True)
                except NodeExistsError:
                    if client.retry(client.get, f"/log/{name}")[0] != own:
                        raise
                self.acknowledged.append(name)
                self.in_turn.release()

    def wait_for_progress(self, writers: list[Future[None]]) -> None:
        target = len(self.acknowledged) + 20

        def has_progressed() -> bool:
            for writer in writers:
                if writer.done():
                    writer.result()
            return len(self.acknowledged) >= target

        wait_until("further writes", has_progressed)
        if KazooState.LOST in self.states:
            raise SystemExit("a client has lost its session")


def roll(ensemble: Ensemble, load: Load, rules: tuple[str, str], old: str, new: str) -> None:
    with ThreadPoolExecutor() as pool:
        writers = [pool.submit(load.write, client) for client in load.writers]
        try:
            for name, build in ("new", new), ("old", old), ("new", new):
                for number in NUMBERS:
                    ensemble.replace(number, build)
                    load.wait_for_progress(writers)
                    ensemble.command(number, build).expect_rules(rules[0])
                    count = len(load.acknowledged)
                    print(f"server {number} runs the {name} release; {count} writes", flush=True)
            ensemble.command(1, new).expect_finish(*rules)
            load.wait_for_progress(writers)
        finally:
            load.is_over = True
    for writer in writers:
        writer.result()


def check(ensemble: Ensemble, load: Load, claims: list[str]) -> None:
    for number, address in ensemble.clients.items():
        reader = load.connect(address)
        reader.sync("/log")
        if sorted(reader.get_children("/log")) != sorted(load.acknowledged):
            raise SystemExit(f"server {number} differs from the acknowledged writes")
        if reader.get_children("/kept") != claims:
            raise SystemExit("the lock was lost")


def main(old_rules: str, new_rules: str, old: str, new: str) -> None:
    with TemporaryDirectory() as home:
        ensemble = Ensemble(Path(home))
        try:
            for number in NUMBERS:
                ensemble.start(number, old)
            for number in NUMBERS:
                ensemble.wait_ready(number, old)
            load = Load(list(ensemble.clients.values()))
            load.keeper.Lock("/kept").acquire()
            claims = load.keeper.get_children("/kept")
            roll(ensemble, load, (old_rules, new_rules), old, new)
            check(ensemble, load, claims)
            print(f"the upgrade to {new_rules} is finished; {len(load.acknowledged)} writes")
        finally:
            for process in ensemble.processes.values():
                process.kill()
                process.wait()


if __name__ == "__main__":
    main(*sys.argv[1:])
