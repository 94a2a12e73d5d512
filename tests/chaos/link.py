"""The link of a distant machine: an interface with latency and limited bandwidth.

It is built from vde's wirefilter, because not every kernel has netem.
"""

import contextlib
import math
import os
import resource
import shutil
import socket
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

from common import require, run, until

# The bridge that connects the links, and the interface of a machine that leads to it.
BRIDGE = "br1"
INTERFACE = "wan0"
BYTES_PER_SECOND = 100_000_000 // 8

TOOLS = {"tc": "iproute2", "vde_switch": "vde-switch", "wirefilter": "vde-wirefilter"}
# Both queues hold more than TCP has in flight, so the link loses no packets.
QUEUE_BYTES = 8 << 20
QUEUE_PACKETS = 10_000
# The kernel kills a real-time process that runs this long without blocking.
SPIN_MAX_US = 2_000_000


def require_link_tools() -> None:
    """Exits unless a `Link` can be created."""
    for tool, package in TOOLS.items():
        if not shutil.which(tool):
            sys.exit(f"missing: {tool}\ninstall: apt-get install {package}")


class Link:
    """Connects the namespace that `nsenter` enters to `BRIDGE`.

    Each direction adds a quarter of `round_trip_ms`, so two such machines are that far apart.
    The bandwidth limits the traffic to the machine.
    """

    def __init__(self, name: str, nsenter: list[str], directory: Path, round_trip_ms: int) -> None:
        port = f"t{name}"
        for prefix, tap in ((nsenter, INTERFACE), ([], port)):
            run(*prefix, "ip", "tuntap", "add", tap, "mode", "tap")
            run(*prefix, "ip", "link", "set", tap, "txqueuelen", QUEUE_PACKETS, "up")
        run("ip", "link", "set", port, "master", BRIDGE)
        # With wirefilter's own limit, a backlog in one direction would also delay the other.
        rate = ["rate", f"{BYTES_PER_SECOND}bps", "burst", "32kb", "limit", QUEUE_BYTES]
        run("tc", "qdisc", "add", "dev", port, "root", "tbf", *rate)

        switch = directory / f"{name}.switch"
        self._log = directory / f"{name}.link.log"
        self._processes: list[subprocess.Popen[bytes]] = []
        self._spawn(*nsenter, "vde_switch", "--hub", "--tap", INTERFACE, "--sock", str(switch))
        self._await_start(lambda: is_listening(switch / "ctl"))
        # It counts whole milliseconds, and reorders packets if the delays of the directions differ.
        delay = str(math.ceil(round_trip_ms / 4))
        self._spawn("wirefilter", "-v", f"{switch}:tap://{port}", "-d", delay)
        self._await_start(lambda: "starting" in self._log.read_text())

    def close(self) -> None:
        # wirefilter goes first, because it spins once its switch is gone.
        for process in reversed(self._processes):
            process.kill()
            process.wait()

    def _spawn(self, *command: str) -> None:
        # Both programs exit at the end of their input.
        with open(self._log, "a") as log:
            process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=log, stderr=log)
        self._processes.append(process)
        # Busy cores must not add to the delay. A container may forbid real-time priorities.
        with contextlib.suppress(PermissionError):
            resource.prlimit(process.pid, resource.RLIMIT_RTTIME, (SPIN_MAX_US, SPIN_MAX_US))
            os.sched_setscheduler(process.pid, os.SCHED_FIFO, os.sched_param(2))

    def _await_start(self, condition: Callable[[], bool]) -> None:
        has_started = until(30, condition, interval=0.01)
        require(has_started, f"the link did not start: {self._log.read_text()}")


def is_listening(path: Path) -> bool:
    with socket.socket(socket.AF_UNIX) as client:
        return client.connect_ex(str(path)) == 0
