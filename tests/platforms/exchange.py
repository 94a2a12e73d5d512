"""Checks that two builds of tests/platforms/probe.rs for different targets are interchangeable.

exchange.py NATIVE_PROBE FOREIGN_PROBE [RUNNER...]

RUNNER is the command that runs the foreign build, such as `wine`. Exits with 0 if:

- simulations have the same trace hashes;
- the store of a sole voter, which has no other copy to recover from, moves in both directions;
- a cluster of one foreign and two native members loses no write when each is killed in turn, nor
  when every data directory moves to the other target.
"""

import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path

RETRY_SECONDS = 120
TOTAL_SECONDS = 900
WRITES_PER_STEP = 8

Program = list[str]


class Cluster:
    """The members' processes, and the names of all acknowledged writes."""

    def __init__(self, stack: ExitStack, size: int) -> None:
        self.root = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        self.addresses = free_addresses(size)
        self.directories = [self.root / str(index) for index in range(size)]
        self.processes: dict[int, subprocess.Popen[str]] = {}
        self.written: list[str] = []
        stack.callback(self.kill_all)

    def start(self, index: int, program: Program) -> None:
        # A relative path is valid on every system.
        arguments = [self.addresses[index], self.directories[index].name, ",".join(self.addresses)]
        self.processes[index] = subprocess.Popen(
            program + arguments,
            cwd=self.root,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        )

    def kill(self, index: int) -> None:
        with self.processes.pop(index) as process:
            process.kill()
        # Wine's server closes the files and sockets of a process only after its end.
        wait_until_free(self.addresses[index])

    def kill_all(self) -> None:
        for index in list(self.processes):
            self.kill(index)

    def move_directory(self, index: int) -> None:
        """Copies the files of a stopped member, as to another machine."""
        old = self.directories[index]
        self.directories[index] = old.with_name(f"{old.name}-moved")
        shutil.copytree(old, self.directories[index])
        shutil.rmtree(old)

    def write(self, index: int) -> None:
        for _ in range(WRITES_PER_STEP):
            name = f"value-{len(self.written)}"
            self.execute(index, f"put {name}")
            self.written.append(name)

    def verify(self, index: int) -> None:
        """Checks that a member serves all writes, and has not had to replace its store."""
        for name in self.written:
            self.execute(index, f"get {name}")
        if replaced := list(self.directories[index].glob("set-aside-*")):
            raise SystemExit(f"member {index} could not use its store: {replaced}")

    def execute(self, index: int, command: str) -> None:
        process = self.processes[index]
        assert process.stdin and process.stdout
        deadline = time.monotonic() + RETRY_SECONDS
        while True:
            print(command, file=process.stdin, flush=True)
            response = process.stdout.readline().strip()
            if response == "ok":
                return
            if not response or response.startswith("lost") or time.monotonic() > deadline:
                raise SystemExit(f"member {index}: {command}: {response or 'it has exited'}")
            time.sleep(0.1)


def free_addresses(count: int) -> list[str]:
    with ExitStack() as stack:
        bound = [stack.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(count)]
        return [f"127.0.0.1:{listener.getsockname()[1]}" for listener in bound]


def wait_until_free(address: str) -> None:
    host, port = address.split(":")
    while True:
        try:
            socket.create_server((host, int(port))).close()
            return
        except OSError:
            time.sleep(0.1)


def compare_traces(native: Program, foreign: Program) -> None:
    expected = subprocess.check_output([*native, "trace"], text=True)
    found = subprocess.check_output([*foreign, "trace"], text=True)
    if not expected or found != expected:
        raise SystemExit(f"the traces differ\nnative:\n{expected}foreign:\n{found}")
    print(found, end="")


def move_store(stack: ExitStack, native: Program, foreign: Program) -> None:
    cluster = Cluster(stack, 1)
    for program in [foreign, native, foreign, native]:
        cluster.start(0, program)
        cluster.verify(0)
        cluster.write(0)
        while not any(cluster.directories[0].glob("snap-*.snap")):
            cluster.write(0)
        cluster.kill(0)
        cluster.move_directory(0)
    print(f"a store with {len(cluster.written)} writes has moved in both directions")


def mix_members(stack: ExitStack, native: Program, foreign: Program) -> None:
    cluster = Cluster(stack, 3)
    programs = [foreign, native, native]
    for index, program in enumerate(programs):
        cluster.start(index, program)
    for index in range(3):
        cluster.write(index)
    # The second round moves each directory to the other target.
    for is_move in [False, True]:
        for index in range(3):
            cluster.kill(index)
            cluster.write((index + 1) % 3)
            if is_move:
                cluster.move_directory(index)
                programs[index] = native if programs[index] is foreign else foreign
            cluster.start(index, programs[index])
            cluster.verify(index)
    for index in range(3):
        cluster.verify(index)
    print(f"a mixed cluster has kept {len(cluster.written)} writes through 6 kills and 3 moves")


def main() -> None:
    if len(sys.argv) < 3:
        raise SystemExit(__doc__)
    native = [str(Path(sys.argv[1]).resolve())]
    foreign = [*sys.argv[3:], str(Path(sys.argv[2]).resolve())]
    signal.signal(signal.SIGALRM, lambda *_: sys.exit(f"timed out after {TOTAL_SECONDS} s"))
    signal.alarm(TOTAL_SECONDS)
    compare_traces(native, foreign)
    for check in [move_store, mix_members]:
        with ExitStack() as stack:
            check(stack, native, foreign)


if __name__ == "__main__":
    main()
