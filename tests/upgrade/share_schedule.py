"""Runs one at-most-once schedule on instances of the previous release and of this tree.

share_schedule.py OLD_DIR NEW_DIR

Each directory is the output of a Cargo build, with `quorate`, `service` and
`examples/upgrade_scheduler`. The instances take turns and are killed, the schedule is rolled back,
and it is upgraded again, as are the members. Exits with 0 if:

- no due time is run twice;
- from the first run of a new instance on, each due time has exactly one outcome, which is true;
- the runs of old instances are recorded as done;
- each release obeys the pauses of the new command line, and runs no time within them;
- a run of a past time is made once, also if the old command line requests it beside a new instance.
"""

import json
import subprocess
import sys
import threading
import time
from collections import Counter
from collections.abc import Callable

from command import Command
from roll_services import MEMBERS, TIMEOUT, Cluster, wait_until

PATH = "/shared/schedule"
INTERVAL_MS = 1000
# The cluster dates a command with the time of its last tick.
MARGIN_MS = 200


def now_ms() -> int:
    return time.time_ns() // 1_000_000


def due_times(after_ms: int, until_ms: int) -> range:
    return range((after_ms // INTERVAL_MS + 1) * INTERVAL_MS, until_ms + 1, INTERVAL_MS)


class Instance:
    """A process that runs the schedule, and the due times that it has printed."""

    def __init__(self, cluster: Cluster, build: str, member: int) -> None:
        command = [f"{build}/examples/upgrade_scheduler", cluster.addresses[member], PATH]
        self.process = cluster.spawn(command, stdin=subprocess.PIPE)
        self.runs: list[int] = []
        self.reader = threading.Thread(target=self.read_runs, daemon=True)
        self.reader.start()

    def read_runs(self) -> None:
        for line in self.process.stdout:
            self.runs.append(int(line))

    def stop(self) -> None:
        self.process.stdin.close()
        if self.process.wait(TIMEOUT) != 0:
            raise SystemExit(f"{self.process.args[0]} did not stop cleanly")
        self.reader.join()

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()
        self.reader.join()


class Operator:
    """The command line of this tree, and all outcomes that it has shown."""

    def __init__(self, cluster: Cluster, build: str) -> None:
        self.command = Command(build, cluster.addresses)
        self.outcomes: dict[int, str] = {}
        self.requested: dict[int, str] = {}
        # The due times that a pause must skip, and those that it may skip.
        self.paused: set[int] = set()
        self.skippable: set[int] = set()

    def run(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        return self.command.run("schedule", *arguments)

    def pause_twice(self) -> None:
        """Makes two pauses. At least one time is due before each, and one within each."""
        for _ in range(2):
            time.sleep(1.5)
            earliest = now_ms()
            self.run("pause", PATH).check_returncode()
            start = now_ms()
            time.sleep(1.5)
            end = now_ms()
            self.run("resume", PATH).check_returncode()
            self.paused.update(due_times(start + MARGIN_MS, end - MARGIN_MS))
            self.skippable.update(due_times(earliest - MARGIN_MS, now_ms() + MARGIN_MS))

    def read_outcomes(self) -> None:
        """Adds the current entries. The schedule keeps only 16, so this is called often."""
        result = self.run(PATH)
        if result.returncode != 0:
            # The cluster may be electing a leader. The last check fails if this never succeeds.
            print(result.stderr, end="", file=sys.stderr)
            return
        for entry in json.loads(result.stdout)["outcomes"]:
            known = self.requested if entry["requested"] else self.outcomes
            for due in range(entry["first_ms"], entry["last_ms"] + 1, INTERVAL_MS):
                if known.setdefault(due, entry["outcome"]) != entry["outcome"]:
                    raise SystemExit(f"{due} was {known[due]}, and is now in {entry}")

    def wait_until(self, what: str, condition: Callable[[], bool]) -> None:
        wait_until(what, condition)
        self.read_outcomes()

    def await_runs(self, instance: Instance, count: int) -> None:
        """Waits until `instance` has made `count` further runs."""
        total = len(instance.runs) + count
        self.wait_until(f"runs of {instance.process.args[0]}", lambda: len(instance.runs) >= total)

    def repeat(self, due_ms: int, instance: Instance, command: Command) -> None:
        """Has the only `instance` run a past time again, and removes that run from its list."""
        due = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(due_ms // 1000))
        command.result("schedule", "run", PATH, "--due", due)

        def is_done() -> bool:
            self.read_outcomes()
            return self.requested.get(due_ms) == "done" and due_ms in instance.runs

        wait_until("the requested run", is_done)
        instance.runs.remove(due_ms)


def check(operator: Operator, old: list[Instance], new: list[Instance]) -> None:
    outcomes = operator.outcomes
    old_runs = [due for instance in old for due in instance.runs]
    new_runs = [due for instance in new for due in instance.runs]
    runs = Counter(old_runs + new_runs)
    repeated = [due for due, count in runs.items() if count > 1]
    if repeated:
        raise SystemExit(f"at-most-once times were repeated: {repeated}")
    for due in range(min(new_runs), max(runs) + 1, INTERVAL_MS):
        # The schedule has no max_delay, so only a crash, a shutdown or a pause can cost a time.
        allowed = ("done", "given_up", "unknown") if due in runs else ("given_up", "unknown")
        if due in operator.skippable and due not in runs and outcomes.get(due) == "paused":
            continue
        if due in operator.paused or outcomes.get(due) not in allowed:
            raise SystemExit(f"{due} has run {runs[due]} times, and is {outcomes.get(due)}")
    if not any(outcomes.get(due) == "done" for due in old_runs):
        raise SystemExit(f"no run of an old instance is recorded as done: {outcomes}")
    print(f"{len(old_runs)} old and {len(new_runs)} new runs: {dict(Counter(outcomes.values()))}")


def main(old_build: str, new_build: str) -> None:
    with Cluster(old_build) as cluster:
        cluster.wait_healthy()
        operator = Operator(cluster, new_build)
        old = [Instance(cluster, old_build, 0)]
        operator.await_runs(old[0], 2)

        # The leader hands over after 32 runs.
        new = [Instance(cluster, new_build, 1)]
        for instance in (new[0], old[0], new[0]):
            operator.await_runs(instance, 3)

        # Each release takes over from a leader of the other that has just made a run.
        operator.await_runs(new[0], 1)
        new[0].kill()
        operator.await_runs(old[0], 3)
        new.append(Instance(cluster, new_build, 1))
        operator.await_runs(new[1], 1)
        operator.await_runs(old[0], 1)
        old[0].kill()
        operator.await_runs(new[1], 3)
        print("the releases take turns, and take over after a crash", flush=True)

        # The rollback lasts for more runs than the old release lists.
        old.append(Instance(cluster, old_build, 2))
        new[1].stop()
        operator.await_runs(old[1], 12)
        operator.repeat(old[0].runs[1], old[1], operator.command)
        new.append(Instance(cluster, new_build, 0))
        for member in MEMBERS:
            cluster.replace(member, new_build)
            cluster.wait_healthy()
            operator.read_outcomes()
        old[1].stop()
        operator.await_runs(new[2], 2)

        # The old command line refuses this unless it recognizes the id of the new candidate.
        operator.repeat(old[0].runs[0], new[2], Command(old_build, cluster.addresses))
        new[2].stop()
        operator.read_outcomes()

        for build, instances in ((old_build, old), (new_build, new)):
            operator.pause_twice()
            instances.append(Instance(cluster, build, 0))
            operator.await_runs(instances[-1], 10)
            instances[-1].stop()
            operator.read_outcomes()
        check(operator, old, new)


if __name__ == "__main__":
    main(*sys.argv[1:])
