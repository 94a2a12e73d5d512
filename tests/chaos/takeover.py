#!/usr/bin/env python3
"""Measures the time in which a lock moves after its holder is killed or frozen.

In each run, one process holds a lock and another waits for it. The holder gets SIGKILL or SIGSTOP
at a random point between two of its renewals. The result is the time from that signal until the
other process reports the lock. With quorate, both are among the three founders of a cluster. Each
other system has one server.

Needs the example `takeover_contender`, kazoo, and Debian's zookeeper, etcd-server, etcd-client and
postgresql. `--chart` needs matplotlib. The ports are fixed, so use a network namespace. As root, it
runs PostgreSQL as `postgres`.
"""

import argparse
import os
import queue
import random
import shutil
import signal
import socket
import statistics
import subprocess
import sys
import tempfile
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from pathlib import Path
from time import monotonic as now
from time import sleep
from typing import Any, NamedTuple

HOST = "127.0.0.1"
LIMIT_SECONDS = 30
TIMED_OUT = f"over {LIMIT_SECONDS} s"
AXIS_START = 0.0005
FAULTS = {"SIGKILL": signal.SIGKILL, "SIGSTOP": signal.SIGSTOP}
KAZOO = """
import logging, sys, time
from kazoo.client import KazooClient
logging.disable()
client = KazooClient(sys.argv[1], timeout=float(sys.argv[2]))
client.start()
client.Election(sys.argv[3]).run(lambda: (print("held", flush=True), time.sleep(3600)))
"""


class Contender:
    """A process that prints a line once it holds its lock. It is killed with `stack`."""

    def __init__(self, stack: ExitStack, command: list[str]) -> None:
        self.process = subprocess.Popen(
            command,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
            text=True,
            env={**os.environ, "ETCDCTL_API": "3"},
        )
        stack.callback(self.process.wait)
        stack.callback(self.process.kill)
        self.times: queue.Queue[float] = queue.Queue()
        threading.Thread(target=self.read, daemon=True).start()

    def send(self, text: str) -> "Contender":
        self.process.stdin.write(text)
        self.process.stdin.flush()
        return self

    def read(self) -> None:
        for index, _ in enumerate(self.process.stdout):
            if index == 0:
                self.times.put(now())

    def held_at(self, timeout: float) -> float | None:
        try:
            return self.times.get(timeout=timeout)
        except queue.Empty:
            return None


class Setting(NamedTuple):
    name: str
    # Starts one contender after another for the lock with this number.
    contenders: Callable[[ExitStack, int], Iterator[Contender]]
    renewal_seconds: float


def start_server(stack: ExitStack, command: list[str], port: int, options: dict[str, Any]) -> None:
    process = subprocess.Popen(
        command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL, **options
    )
    stack.callback(process.wait)
    stack.callback(process.terminate)
    deadline = now() + LIMIT_SECONDS
    while process.poll() is None and now() < deadline:
        with suppress(OSError), socket.create_connection((HOST, port)):
            sleep(3)
            return
        sleep(0.1)
    sys.exit(f"{command[0]} did not start")


def clients(
    command: Callable[[int], list[str]], text: str = ""
) -> Callable[[ExitStack, int], Iterator[Contender]]:
    def contenders(stack: ExitStack, lock: int) -> Iterator[Contender]:
        while True:
            yield Contender(stack, command(lock)).send(text.format(lock=lock))

    return contenders


def quorate(_: ExitStack, root: Path, program: str) -> Iterator[Setting]:
    def founders(ttl_ms: list[str]) -> Callable[[ExitStack, int], Iterator[Contender]]:
        def contenders(stack: ExitStack, lock: int) -> Iterator[Contender]:
            addresses = [f"{HOST}:{17000 + 3 * lock + index}" for index in range(3)]
            members = [
                Contender(stack, [program, own, f"{root}/{own}", ",".join(addresses), *ttl_ms])
                for own in addresses
            ]
            # The holder is the Raft leader in about a third of the runs.
            for member in random.sample(members, 2):
                yield member.send("\n")

        return contenders

    yield Setting("default TTL of 10 s", founders([]), 10 / 3)
    yield Setting("fast takeover of 0.5 s", founders(["500"]), 0.5 / 3)


def zookeeper(stack: ExitStack, root: Path, _: str) -> Iterator[Setting]:
    # The shortest session is two ticks, and the longest is twenty. kazoo's default is 10 s.
    for port, tick_ms, timeout in [(12181, 2000, 10), (12182, 50, 0.5), (12183, 50, 0.35)]:
        config = root / f"{port}.cfg"
        config.write_text(
            f"tickTime={tick_ms}\ndataDir={root}/{port}\nclientPort={port}\n"
            f"clientPortAddress={HOST}\nadmin.enableServer=false\nmaxClientCnxns=0\n"
        )
        main = "org.apache.zookeeper.server.ZooKeeperServerMain"
        java = ["java", "-cp", "/usr/share/java/zookeeper.jar", main, str(config)]
        start_server(stack, java, port, {})
        kazoo = [sys.executable, "-c", KAZOO, f"{HOST}:{port}", str(timeout)]
        contenders = clients(lambda lock, kazoo=kazoo: [*kazoo, f"/{lock}"])
        yield Setting(f"tick {tick_ms} ms, session {timeout} s", contenders, timeout / 3)


def etcd(stack: ExitStack, root: Path, _: str) -> Iterator[Setting]:
    # The shortest lease is one and a half election timeouts, rounded up to whole seconds.
    for port, election_ms, ttl in [(12379, 1000, 10), (12381, 100, 1)]:
        url = f"http://{HOST}:{port}"
        peer = f"http://{HOST}:{port + 1}"
        options = {
            "data-dir": root / str(port),
            "listen-client-urls": url,
            "advertise-client-urls": url,
            "listen-peer-urls": peer,
            "initial-advertise-peer-urls": peer,
            "initial-cluster": f"default={peer}",
            "election-timeout": election_ms,
            "heartbeat-interval": election_ms // 10,
        }
        flags = [f"--{name}={value}" for name, value in options.items()]
        start_server(stack, ["etcd", *flags], port, {})
        etcdctl = ["etcdctl", f"--endpoints={url}", "lock", f"--ttl={ttl}"]
        contenders = clients(lambda lock, etcdctl=etcdctl: [*etcdctl, f"/{lock}"])
        yield Setting(f"election {election_ms} ms, lease {ttl} s", contenders, ttl / 3)


def postgresql(stack: ExitStack, root: Path, _: str) -> Iterator[Setting]:
    programs = max(Path("/usr/lib/postgresql").glob("*/bin"))
    data = root / "postgresql"
    port = 15432
    owner: dict[str, Any] = {"cwd": root}
    data.mkdir()
    if os.geteuid() == 0:
        root.chmod(0o755)
        shutil.chown(data, "postgres")
        owner |= {"user": "postgres", "group": "postgres"}
    create = [f"{programs}/initdb", "--no-sync", "-A", "trust", "-U", "postgres", "-D", str(data)]
    subprocess.run(create, check=True, stdout=subprocess.DEVNULL, **owner)
    server = [f"{programs}/postgres", "-D", str(data), "-h", HOST, "-p", str(port), "-k", ""]
    start_server(stack, server, port, owner)
    psql = [f"{programs}/psql", "-XAtq", "-h", HOST, "-p", str(port), "-U", "postgres"]
    lock = "select 'held', pg_advisory_lock({lock});\n"
    renewed = f"set idle_session_timeout = 250;\n{lock}select 1 \\watch 0.083\n"
    yield Setting("default", clients(lambda _: psql, lock), 0.1)
    yield Setting("idle timeout 0.25 s", clients(lambda _: psql, renewed), 0.083)


SYSTEMS = {"quorate": quorate, "ZooKeeper": zookeeper, "etcd": etcd, "PostgreSQL": postgresql}
# The time in seconds, or the reason why there is none.
Result = float | str


def takeover(setting: Setting, fault: int, lock: int) -> Result:
    # The runs overlap, but their processes do not start at the same time.
    sleep(lock * 0.6)
    with ExitStack() as stack:
        contenders = setting.contenders(stack, lock)
        holder = next(contenders)
        if holder.held_at(LIMIT_SECONDS) is None:
            return "not acquired"
        waiter = next(contenders)
        if waiter.held_at(3 + random.uniform(0, setting.renewal_seconds)) is not None:
            return "lost while healthy"
        began = now()
        holder.process.send_signal(fault)
        held = waiter.held_at(LIMIT_SECONDS)
        return TIMED_OUT if held is None else held - began


def times(results: list[Result]) -> list[float]:
    return [result for result in results if isinstance(result, float)]


def summary(results: list[Result]) -> str:
    reasons = sorted({result for result in results if isinstance(result, str)})
    parts = [f"{results.count(reason)} x {reason}" for reason in reasons]
    if found := times(results):
        parts.insert(0, f"{statistics.median(found):.3f} ({min(found):.3f} to {max(found):.3f})")
    return ", ".join(parts)


def bar(results: list[Result]) -> tuple[float, str]:
    if found := times(results):
        return statistics.median(found), f"{statistics.median(found):.3g}"
    if TIMED_OUT in results:
        return LIMIT_SECONDS, "never"
    # No holder lasted until its fault, which says nothing about the time of a takeover.
    return AXIS_START, "no run"


def draw(rows: dict[tuple[str, str], list[list[Result]]], output: Path) -> None:
    import matplotlib
    from matplotlib.figure import Figure

    # Keep text as text, and the file the same for the same samples.
    matplotlib.rcParams.update({"svg.fonttype": "none", "svg.hashsalt": "quorate"})
    figure = Figure(figsize=(8, 3), layout="constrained")
    names = [f"{system}, {setting}" for system, setting in rows]
    colors = ["#1f77b4" if system == "quorate" else "#999999" for system, _ in rows]
    panels = figure.subplots(ncols=len(FAULTS), sharey=True)
    for column, (axes, fault) in enumerate(zip(panels, FAULTS, strict=True)):
        lengths, labels = zip(*(bar(cells[column]) for cells in rows.values()), strict=True)
        axes.bar_label(axes.barh(names, lengths, color=colors), labels, padding=3)
        axes.set(title=fault, xlabel="takeover in seconds", xscale="log", xlim=(AXIS_START, 500))
        axes.yaxis.set_inverted(True)
        axes.spines[["top", "right"]].set_visible(False)
    figure.savefig(output, metadata={"Date": None})


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--systems", nargs="+", choices=SYSTEMS, default=list(SYSTEMS))
    parser.add_argument("--runs", type=int, default=5)
    parser.add_argument("--program", default="target/release/examples/takeover_contender")
    parser.add_argument("--chart", type=Path, help="the file for a chart of the medians")
    arguments = parser.parse_args()
    with ExitStack() as stack:
        root = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        settings = [
            (system, setting)
            for system in arguments.systems
            for setting in SYSTEMS[system](stack, root, arguments.program)
        ]
        count = len(settings) * len(FAULTS) * arguments.runs
        pool = stack.enter_context(ThreadPoolExecutor(count))
        locks = iter(range(count))
        started = {
            (system, setting.name): [
                [pool.submit(takeover, setting, fault, next(locks)) for _ in range(arguments.runs)]
                for fault in FAULTS.values()
            ]
            for system, setting in settings
        }
        rows = {
            name: [[run.result() for run in cell] for cell in cells]
            for name, cells in started.items()
        }
    print(f"| system | setting | {' | '.join(FAULTS)} |\n|---|---|---|---|")
    for (system, setting), cells in rows.items():
        print(f"| {system} | {setting} | {' | '.join(map(summary, cells))} |")
    if arguments.chart:
        draw(rows, arguments.chart)


if __name__ == "__main__":
    main()
