#!/usr/bin/env python3
"""Compares the time of an offline import with that of ZooKeeper's start from the same files.

The files are a snapshot, whose znodes have versions of up to a million, and a log. Fails if the
import takes longer. Needs Debian's `zookeeper` or ZOOKEEPER_CLASSPATH.
"""

import argparse
import random
import resource
import shutil
import statistics
import struct
import subprocess
import sys
import tempfile
import time
import zlib
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from servers import free_ports, report, running, write_config, zookeeper_command

TIME_MS = 1_700_000_000_000
SNAPSHOT_ZXID = 0x5_0F00_0000


class Timing(NamedTuple):
    seconds: float
    cpu_seconds: float


def buffer(content: bytes) -> bytes:
    return struct.pack("!i", len(content)) + content


def znode(path: str, data: bytes = b"", version: int = 0, children: int = 0) -> bytes:
    zxids = (SNAPSHOT_ZXID - 1, SNAPSHOT_ZXID) if path else (0, 0)
    counters = (version, children, 0)
    stat = struct.pack("!qqqqqiiiqq", -1, *zxids, TIME_MS, TIME_MS, *counters, 0, SNAPSHOT_ZXID)
    return buffer(path.encode()) + buffer(data) + stat


def leaf(number: int, fan_out: int) -> str:
    return f"/parent-{number // fan_out}/child-{number:010}"


def znodes(rng: random.Random, count: int, fan_out: int, data_bytes: int) -> Iterator[bytes]:
    starts = range(0, count, fan_out)
    yield znode("", children=len(starts))
    yield from map(znode, ["/zookeeper", "/zookeeper/config", "/zookeeper/quota"])
    for start in starts:
        numbers = list(range(start, min(count, start + fan_out)))
        # ZooKeeper writes children in the order of a hash table.
        rng.shuffle(numbers)
        yield znode(f"/parent-{start // fan_out}", children=len(numbers))
        for number in numbers:
            yield znode(leaf(number, fan_out), rng.randbytes(data_bytes), rng.randrange(10**6))


def write_files(directory: Path, arguments: argparse.Namespace) -> None:
    rng = random.Random(1)
    directory.mkdir(parents=True)
    records = znodes(rng, arguments.znodes, arguments.fan_out, arguments.data_bytes)
    body = b"".join([b"ZKSN", struct.pack("!iqii", 2, -1, 0, 0), *records, buffer(b"/")])
    seal = struct.pack("!q", zlib.adler32(body)) + buffer(b"/")
    (directory / f"snapshot.{SNAPSHOT_ZXID:x}").write_bytes(body + seal)
    with (directory / f"log.{SNAPSHOT_ZXID + 1:x}").open("wb") as log:
        log.write(b"ZKLG" + struct.pack("!iq", 2, 0))
        for count in range(1, arguments.transactions + 1):
            path = leaf(rng.randrange(arguments.znodes), arguments.fan_out)
            txn = struct.pack("!qiqqi", 1, count, SNAPSHOT_ZXID + count, TIME_MS, 5)
            txn += buffer(path.encode()) + buffer(rng.randbytes(arguments.data_bytes))
            txn += struct.pack("!i", 10**6 + count)
            log.write(struct.pack("!q", zlib.adler32(txn)) + buffer(txn) + b"B")


def children_cpu_seconds() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


def time_import(quorate: str, config: Path) -> Timing:
    cpu_before = children_cpu_seconds()
    start = time.monotonic()
    done = subprocess.run([quorate, "import", "--config", config], capture_output=True, text=True)
    if done.returncode:
        sys.exit(done.stdout + done.stderr)
    return Timing(time.monotonic() - start, children_cpu_seconds() - cpu_before)


def time_start(config: Path, port: int, znodes: int) -> Timing:
    """Measures the time until ZooKeeper serves clients."""
    cpu_before = children_cpu_seconds()
    start = time.monotonic()
    with running(zookeeper_command(config), port, config.with_name("log")):
        seconds = time.monotonic() - start
        loaded = int(report(port).split("Node count:")[1].split()[0])
    assert loaded > znodes, f"ZooKeeper has loaded only {loaded} znodes"
    return Timing(seconds, children_cpu_seconds() - cpu_before)


def summarize(label: str, timings: list[Timing]) -> float:
    """Prints the medians and the range of the wall time, and returns its median."""
    seconds = [timing.seconds for timing in timings]
    median = statistics.median(seconds)
    cpu = statistics.median(timing.cpu_seconds for timing in timings)
    print(
        f"{label:<18} {median:6.2f} s ({min(seconds):.2f} to {max(seconds):.2f}), CPU {cpu:.2f} s"
    )
    return median


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("quorate", help="an optimized build of the command-line program")
    parser.add_argument("--znodes", type=int, default=1_000_000)
    parser.add_argument("--fan-out", type=int, default=1000, help="children per parent")
    parser.add_argument("--data-bytes", type=int, default=100)
    parser.add_argument("--transactions", type=int, default=50_000, help="in the log")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--dir", help="for the files; avoid tmpfs, where fsync does nothing")
    arguments = parser.parse_args()
    imports = []
    starts = []
    with tempfile.TemporaryDirectory(dir=arguments.dir) as name:
        files = Path(name) / "files"
        data = Path(name) / "data"
        write_files(files, arguments)
        for _ in range(arguments.rounds):
            shutil.copytree(files, data / "version-2")
            [port] = free_ports(1)
            config = write_config(data, port, {})
            imports.append(time_import(arguments.quorate, config))
            starts.append(time_start(config, port, arguments.znodes))
            shutil.rmtree(data)
    if summarize("quorate import", imports) > summarize("ZooKeeper's start", starts):
        sys.exit("the import is slower than ZooKeeper's start")


if __name__ == "__main__":
    main()
