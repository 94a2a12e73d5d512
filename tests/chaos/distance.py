"""The scenarios of failover.py that need latency, and the targets for distant members."""

import math
import statistics
import subprocess
from collections.abc import Callable, Iterator
from time import monotonic as now
from typing import NamedTuple

from common import require, wait_for
from link import BYTES_PER_SECOND
from machine import Machine
from systems import SYSTEMS, Writers, settled_leader
from world import World

# The row, the column and the value of a sample.
Sample = tuple[str, str, float]
# All values, by row and column.
Samples = dict[str, dict[str, list[float]]]

RESUMED = "writes resume after a kill of the leader"
LEADER_WRITE = "steady write on the leader (round trips)"
FOLLOWER_WRITE = "steady write on a follower (round trips)"
LINK_SHARE = "share of the link that a snapshot uses"
# The column for measurements of the link itself.
PLAIN_TCP = "plain TCP"

WRITES_PER_RUN = 10
# More than a member receives before its snapshot, and less than a round trip of the transfer.
PRELUDE_BYTES = 32 << 10
# A transfer is timed up to this part of it, because other traffic follows it.
TIMED_PART = 0.995


class Target(NamedTuple):
    """The bound for the samples of a row, as a function of the round trip in seconds."""

    row: str
    bound: Callable[[float], float]
    is_minimum: bool = False
    # Replaces `bound` for a remote client, which must also connect to another member.
    remote_bound: Callable[[float], float] | None = None
    # The columns that fail the benchmark if their 95th percentile is above the bound.
    enforced: tuple[str, ...] = ()


TARGETS = [
    Target(
        RESUMED,
        lambda round_trip: 7 * round_trip + 0.2,
        remote_bound=lambda round_trip: 13 * round_trip + 0.2,
        enforced=("serve", "member", "remote"),
    ),
    Target(LEADER_WRITE, lambda _: 1.2),
    Target(FOLLOWER_WRITE, lambda _: 2.2),
    Target(LINK_SHARE, lambda _: 0.5, is_minimum=True),
]


def steady(world: World, name: str) -> Iterator[list[Sample]]:
    """Times the writes of two clients, one beside the leader and one beside a follower."""
    system = SYSTEMS[name]
    world.environment["WORKLOADS"] = "put"
    world.create_cluster()
    for machine in world.founders:
        system.start(machine)
    while True:
        leader = settled_leader(world, system)
        follower = next(machine for machine in world.founders if machine is not leader)
        measured = leader.round_trip_to(follower)
        with Writers(system, {LEADER_WRITE: leader, FOLLOWER_WRITE: follower}) as writers:
            # The first write may include opening a session.
            writers.await_count(1 + WRITES_PER_RUN)
        require(system.role(leader) == "leader", "the leader changed without a fault")
        yield [("measured round trip", PLAIN_TCP, measured)] + [
            (row, name, (ended - began) / world.round_trip)
            for row, writes in writers.writes.items()
            for began, ended in writes[1 : 1 + WRITES_PER_RUN]
        ]


def snapshot(world: World, name: str) -> Iterator[list[Sample]]:
    """Fills the tree, and starts a new learner in each run. The first run also times plain TCP."""
    size = int(world.environment["FILL_MIB"]) << 20
    world.create_cluster()
    sender, receiver, _ = world.founders
    samples = [(LINK_SHARE, PLAIN_TCP, plain_share(sender, receiver, size))]
    fill(world)
    world.environment["WORKLOADS"] = "put"
    while True:
        settled_leader(world, SYSTEMS[name])
        yield samples + join_learner(world, name, size)
        samples = []


def fill(world: World) -> None:
    """Starts the founders and fills their tree, without latency to save time."""
    filler = world.founders[0]
    for machine in world.founders:
        world.environment["WORKLOADS"] = "fill" if machine is filler else ""
        machine.bypass_link(True)
        machine.start()
    wait_for("a full tree", lambda: filler.latest("filled").time or not filler.is_running())
    require(filler.is_running(), f"the tree was not filled: {filler.describe()}")
    for machine in world.founders:
        machine.bypass_link(False)


def join_learner(world: World, name: str, size: int) -> list[Sample]:
    learner = world.add_learner()
    learner.start()
    share = link_share(learner, size, lambda: learner.wrote_since(0))
    first_write = next(event.time for event in learner.events() if event.kind == "put")
    learner.kill()
    learner.wipe()
    row = f"a new learner receives {size >> 20} MiB and writes"
    return [(LINK_SHARE, name, share), (row, name, first_write - learner.started)]


def plain_share(sender: Machine, receiver: Machine, size: int) -> float:
    with subprocess.Popen(sender.plain_tcp("serve", size), stdout=subprocess.PIPE) as server:
        server.stdout.readline()
        with subprocess.Popen(receiver.plain_tcp("fetch", sender.ip)) as client:
            return link_share(receiver, size, lambda: client.poll() is not None)


def link_share(receiver: Machine, size: int, is_done: Callable[[], bool]) -> float:
    """Returns the share of the link that `size` bytes of payload had while they were arriving.

    The time includes TCP's slow start. Headers and retransmissions do not count as payload.
    """
    before = receiver.received_bytes()
    progress = [(now(), 0)]

    def poll() -> bool:
        had_ended = is_done()
        progress.append((now(), receiver.received_bytes() - before))
        return had_ended

    wait_for(f"{size} bytes to reach {receiver.name}", poll)
    total = progress[-1][1]
    require(total >= size, f"{receiver.name} received only {total} of {size} bytes")
    began = max(time for time, count in progress if count < PRELUDE_BYTES)
    ended = min(time for time, count in progress if count >= TIMED_PART * total)
    return TIMED_PART * size / (ended - began) / BYTES_PER_SECOND


def label(row: str, round_trip_ms: int) -> str:
    """Returns the name under which the samples of a row are reported."""
    return f"{round_trip_ms} ms apart: {row}" if round_trip_ms else row


def check_targets(samples: Samples, round_trips_ms: list[int]) -> bool:
    """Prints a Markdown table of samples and targets. Returns whether the enforced ones are met."""
    lines, misses = [], []
    for target in TARGETS:
        for round_trip_ms in round_trips_ms:
            row = label(target.row, round_trip_ms)
            for column, values in samples.get(row, {}).items():
                bound = target.bound(round_trip_ms / 1000)
                if column == "remote" and target.remote_bound:
                    bound = target.remote_bound(round_trip_ms / 1000)
                lines.append(f"| {row} | {column} | {summary(values, bound, target.is_minimum)} |")
                # Without a distance, the bound would measure only the speed of the machine.
                is_enforced = round_trip_ms > 0 and column in target.enforced
                if is_enforced and percentile_95(values, is_minimum=False) > bound:
                    misses.append(f"MISSED: {row}, {column}")
    if lines:
        print("\n| | system | target | median | 95th percentile | samples that meet the target |")
        print("|---" * 6 + "|", *lines, *misses, sep="\n")
    return not misses


def percentile_95(values: list[float], is_minimum: bool) -> float:
    best_first = sorted(values, reverse=is_minimum)
    return best_first[math.ceil(95 * len(values) / 100) - 1]


def summary(values: list[float], bound: float, is_minimum: bool) -> str:
    percentile = percentile_95(values, is_minimum)
    met = sum(value >= bound if is_minimum else value <= bound for value in values)
    target = f"at {'least' if is_minimum else 'most'} {bound:.2f}"
    return f"{target} | {statistics.median(values):.2f} | {percentile:.2f} | {met} of {len(values)}"
