#!/usr/bin/env python3
"""Compares the tree that `quorate import` builds with the one that Apache ZooKeeper loads.

Each seed runs a random workload on ZooKeeper, and kills it several times. After each kill, both
servers get a copy of the files. Needs kazoo, and Debian's `zookeeper` or ZOOKEEPER_CLASSPATH.

ZooKeeper 3.8 fails to load some of its own fuzzy snapshots, and loads others wrongly. The reference
is then the tree that it builds from its first, empty snapshot and all logs. The server under load
always restarts in that way, so that its own mistakes do not become part of the history.
"""

import argparse
import contextlib
import logging
import random
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

from kazoo.client import KazooClient
from kazoo.exceptions import KazooException
from servers import StartError, free_ports, running, write_config, zookeeper_command
from workload import BRIEF, SUPER_DIGEST, Workload, connect, disconnect

Tree = dict[str, dict[str, object]]

JAVA = ["-Xmx256m", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC"]
HOUR_MS = 3_600_000


class Trial:
    """One ZooKeeper server, from its first start to its last kill."""

    def __init__(self, seed: int, quorate: str, directory: Path) -> None:
        self.rng = random.Random(seed)
        self.quorate = quorate
        self.directory = directory
        self.data = directory / "data"
        self.port, peer_port, election_port = free_ports(3)
        # Server 255 cannot have TTL znodes, whose marker looks like the ids of its sessions.
        server_id = [None, 1, 255][seed % 3]
        self.workload = Workload(self.rng, has_ttls=server_id != 255)
        self.settings = {
            "DigestAuthenticationProvider.superDigest": SUPER_DIGEST,
            "extendedTypesEnabled": str(self.workload.has_ttls).lower(),
            "maxSessionTimeout": HOUR_MS,
            "preAllocSize": 64,
            "znode.container.checkIntervalMs": HOUR_MS,
        }
        self.data.mkdir()
        self.snapshots = directory / "snapshots"
        self.snapshots.mkdir()
        self.wrong_loads = 0
        if server_id:
            (self.data / "myid").write_text(str(server_id))
            self.settings[f"server.{server_id}"] = f"127.0.0.1:{peer_port}:{election_port}"
            self.settings |= {"standaloneEnabled": "false", "initLimit": 10, "syncLimit": 5}
        self.java = [*JAVA, f"-Dfile.encoding={self.rng.choice(['UTF-8', 'US-ASCII'])}"]

    def run_and_kill(self, is_first: bool, requests: int) -> None:
        settings = {
            "forceSync": "no",
            "snapCount": self.rng.choice([30, 200]),
            "snapshot.compression.method": self.rng.choice(["", "", "gz", "snappy"]),
            "znode.container.checkIntervalMs": 100,
        }
        config = write_config(self.data, self.port, self.settings | settings)
        remove_empty_logs(self.data)
        with running(zookeeper_command(config, *self.java), self.port, self.directory / "run.log"):
            if is_first:
                self.workload.prepare(self.port)
            clients = self.workload.run(self.port, requests)
        for client in clients:
            disconnect(client)
        for _, file in numbered(self.data, "snapshot")[1:]:
            file.rename(self.snapshots / file.name)

    def compare(self) -> list[str]:
        """Imports a copy of the files, lets ZooKeeper load them, and returns the differences."""
        copy = self.copy("purged")
        shutil.copytree(self.snapshots, copy / "version-2", dirs_exist_ok=True)
        self.purge(copy)
        command = [self.quorate, "--config", str(copy / "zoo.cfg")]
        imported = subprocess.run([*command, "import"], capture_output=True, text=True)
        if imported.returncode or "matches ZooKeeper's digest" not in imported.stdout:
            return [imported.stdout + imported.stderr]
        serve = [*command, "serve", "--found-at-once", "yes"]
        with running(serve, self.port, copy / "serve.log"):
            found, next_zxid = inspect(self.port)
        with contextlib.suppress(StartError, KazooException):
            if not self.differences_from_zookeeper(copy, found, next_zxid):
                return []
        self.wrong_loads += 1
        return self.differences_from_zookeeper(self.copy("complete"), found, next_zxid)

    def copy(self, name: str) -> Path:
        copy = self.directory / name
        shutil.rmtree(copy, ignore_errors=True)
        shutil.copytree(self.data, copy)
        write_config(copy, self.port, self.settings)
        return copy

    def purge(self, data: Path) -> None:
        """Keeps few snapshots and their logs, and sometimes damages all but the oldest."""
        snapshots = numbered(data, "snapshot")
        # The kill may have left the last one incomplete.
        oldest = max(0, len(snapshots) - self.rng.randint(2, 6))
        for _, file in snapshots[:oldest]:
            file.unlink()
        earlier = [file for zxid, file in numbered(data, "log") if zxid <= snapshots[oldest][0]]
        for file in earlier[:-1]:
            file.unlink()
        if self.rng.random() < 0.5:
            for _, file in snapshots[oldest + 1 :]:
                file.write_bytes(file.read_bytes()[: file.stat().st_size // 2])

    def differences_from_zookeeper(self, data: Path, found: Tree, next_zxid: int) -> list[str]:
        remove_empty_logs(data)
        with running(zookeeper_command(data / "zoo.cfg", *self.java), self.port, data / "load.log"):
            expected, zxid = inspect(self.port)
        rewinds = [f"zxid {next_zxid:x} is below {zxid:x}"] if next_zxid < zxid else []
        return [*differences(expected, found), *rewinds]


def numbered(data: Path, name: str) -> list[tuple[int, Path]]:
    files = (data / "version-2").glob(f"{name}.*")
    return sorted((int(file.name.split(".")[1], 16), file) for file in files)


def remove_empty_logs(data: Path) -> None:
    """A kill can leave a log without its header. The import accepts that, but ZooKeeper cannot."""
    for _, file in numbered(data, "log"):
        if file.stat().st_size == 0:
            file.unlink()


def inspect(port: int) -> tuple[Tree, int]:
    """Returns the tree with the next sequential child of each znode, and the next zxid."""
    client = connect(port)
    try:
        tree = read_tree(client)
        parents = [path for path in tree if "/ballast/" not in path]
        children = [
            client.create_async(f"{path.rstrip('/')}/next-", sequence=True) for path in parents
        ]
        for path, child in zip(parents, children, strict=True):
            tree[path]["next child"] = child.get(60)
        next_zxid = client.exists(children[0].get()).czxid
    finally:
        disconnect(client)
    return tree, next_zxid


def read_tree(client: KazooClient) -> Tree:
    """Returns the tree as it is without its ephemeral znodes."""
    tree = {}
    level = ["/"]
    while level:
        reads = [(path, client.get_async(path), client.get_acls_async(path)) for path in level]
        level = []
        for path, content, acl in reads:
            data, stat = content.get(60)
            if stat.ephemeralOwner:
                parent = tree[path.rpartition("/")[0] or "/"]
                parent["numChildren"] -= 1
                parent["cversion"] += 1
                continue
            tree[path] = {"data": data, "acl": acl.get(60)[0], **stat._asdict()}
            names = client.get_children(path) if stat.numChildren else []
            children = (f"{path.rstrip('/')}/{name}" for name in names)
            level += [child for child in children if child not in ("/zookeeper", BRIEF)]
    return tree


def differences(expected: Tree, found: Tree) -> Iterator[str]:
    for path in sorted(expected.keys() ^ found.keys()):
        yield f"{path} exists only in {'ZooKeeper' if path in expected else 'quorate'}"
    for path in sorted(expected.keys() & found.keys()):
        for field, value in expected[path].items():
            if found[path][field] != value:
                yield f"{path}: {field} is {found[path][field]!r}, and {value!r} in ZooKeeper"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("quorate", help="the command-line program")
    parser.add_argument("--seeds", type=int, nargs="+", default=range(6))
    parser.add_argument("--kills", type=int, default=3, help="per seed")
    parser.add_argument("--requests", type=int, default=3000, help="between two kills")
    arguments = parser.parse_args()
    logging.disable(logging.CRITICAL)
    for seed in arguments.seeds:
        directory = Path(tempfile.mkdtemp(prefix=f"differential-{seed}-"))
        trial = Trial(seed, arguments.quorate, directory)
        for kill in range(arguments.kills):
            trial.run_and_kill(kill == 0, arguments.requests)
            if problems := trial.compare():
                print(*problems[:20], sep="\n")
                sys.exit(f"seed {seed} failed after kill {kill + 1}; the files are in {directory}")
        shutil.rmtree(directory)
        print(
            f"seed {seed}: the trees are equal after each of {arguments.kills} kills; "
            f"ZooKeeper needed all logs after {trial.wrong_loads} of them",
            flush=True,
        )


if __name__ == "__main__":
    main()
