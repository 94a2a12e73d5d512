"""The history of a run, and the checks that it must pass.

A worker prints one event per line, as `TIME KIND WORD...`. All times are `CLOCK_MONOTONIC`, and an
operation is recorded after its response has arrived.

    start ID                    a process has started
    held COUNTER TOKEN BEFORE   the counter's lock was held at some moment between BEFORE and TIME
    lead TOKEN VALUE            the elected leader has incremented the counter `lead`
    lock TOKEN VALUE            the holder of the mutex has incremented the counter `lock`
    partN TOKEN VALUE           the owner of partition N has incremented the counter `partN`
    owners ID...                a follower shows these owners of the partitions; `-` is none
    read BEGAN VALUE            a linearizable read of the counter `lead`
    follow VALUE                a follower of the counter `lead` shows this value
    append BEGAN VALUE          an append was acknowledged
    refused VALUE ERROR...      an append failed, and must not be applied
    unknown VALUE ERROR...      an append failed, and may be applied
    final_read                  the test has requested the final reads; not printed by a worker
    values VALUE...             the final read of all appended values
    put BEGAN                   a write was acknowledged
    living ID...                the registered processes
    filled, health, status, log, error, stopping, stopped, exit

Each check takes the events of all machines, sorted by time, and yields a message per violation.
"""

import bisect
import itertools
from typing import NamedTuple

# The same number as in worker.rs.
PARTITIONS = [f"part{number}" for number in range(8)]
# Each is written only under its own leadership, lock or partition.
COUNTERS = ["lead", "lock", *PARTITIONS]


class Event(NamedTuple):
    """One line of a worker's output. Any other output has the kind `other`."""

    time: float
    machine: str
    kind: str
    words: list

    @classmethod
    def parse(cls, machine, line, default_time):
        try:
            time, kind, *words = line.split()
            return cls(float(time), machine, kind, words)
        except ValueError:
            return cls(default_time, machine, "other", line.split())


def of_kind(events, kind):
    return [event for event in events if event.kind == kind]


def is_balanced(owners, processes):
    """Returns whether all partitions belong to `processes`, in shares that differ by at most 1."""
    shares = [owners.count(process) for process in processes]
    return sum(shares) == len(owners) == len(PARTITIONS) and max(shares) - min(shares) <= 1


def check_mutual_exclusion(events):
    """A token has one holder, and its holder is done before that of a higher token begins."""
    spans = {counter: {} for counter in COUNTERS}
    for event in of_kind(events, "held"):
        counter, token, before = event.words
        # The lock was certainly held from the first TIME to the last BEFORE.
        span = spans[counter].setdefault((int(token), event.machine), [event.time, 0])
        span[1] = float(before)

    for counter, holders in spans.items():
        for one, other in itertools.pairwise(sorted(holders)):
            if one[0] == other[0]:
                yield f"{counter}: {one[1]} and {other[1]} both held token {one[0]}"
        latest_end, latest_holder = 0, None
        for holder, (start, end) in sorted(holders.items()):
            if start < latest_end:
                yield (f"{counter}: {latest_holder} still held the lock at {latest_end}, "
                       f"after {holder} had acquired it at {start}")
            if end > latest_end:
                latest_end, latest_holder = end, holder


def check_counters(events):
    """No increment is lost, and tokens do not decrease as a counter grows."""
    for counter in COUNTERS:
        writes = sorted((int(it.words[1]), int(it.words[0])) for it in of_kind(events, counter))
        for (value, token), (next_value, next_token) in itertools.pairwise(writes):
            if value == next_value:
                yield f"{counter}: the value {value} was acknowledged twice"
            elif token > next_token:
                yield f"{counter}: token {next_token} wrote {next_value} after token {token}"


def check_reads(events):
    """A read sees every increment that was acknowledged before the read began."""
    writes = of_kind(events, "lead")
    times = [write.time for write in writes]
    highest = list(itertools.accumulate((int(it.words[1]) for it in writes), max, initial=0))
    for read in of_kind(events, "read"):
        began, value = float(read.words[0]), int(read.words[1])
        expected = highest[bisect.bisect(times, began)]
        if value < expected:
            yield f"{read.machine}: stale read of {value} at {began}, expected at least {expected}"


def check_followers(events):
    """Within one process, a follower never goes back to an older value."""
    shown = {}
    for event in events:
        if event.kind == "start":
            shown.pop(event.machine, None)
        elif event.kind == "follow":
            previous, value = shown.get(event.machine, 0), int(event.words[0])
            if value < previous:
                yield f"{event.machine}: follower went from {previous} to {value} at {event.time}"
            shown[event.machine] = value


def check_appends(events):
    """The final lists agree, and have each acknowledged value once, in real-time order."""
    reads = of_kind(events, "values")
    if not reads:
        return
    # Appends continue during the final reads, so only those before `final_read` are required.
    began = of_kind(events, "final_read")[0].time
    acknowledged = [it for it in of_kind(events, "append") if it.time < began]
    refused = {it.words[0] for it in of_kind(events, "refused")}
    longest = max((read.words for read in reads), key=len)

    for read in reads:
        position = {value: index for index, value in enumerate(read.words)}
        if len(position) != len(read.words):
            yield f"{read.machine}: a value was appended twice"
        if applied := sorted(refused & position.keys()):
            yield f"{read.machine}: refused values were appended: {applied[:3]}"
        if read.words != longest[:len(read.words)]:
            yield f"{read.machine}: the list differs from that of another machine"
        if lost := [it.words[1] for it in acknowledged if it.words[1] not in position]:
            yield f"{read.machine}: {len(lost)} acknowledged values are lost: {lost[:3]}"
            continue
        latest_start = 0
        for append in sorted(acknowledged, key=lambda it: position[it.words[1]]):
            latest_start = max(latest_start, float(append.words[0]))
            if append.time < latest_start:
                yield f"{read.machine}: {append.words[1]} is ordered after a later append"


def check_panics(events):
    """No thread has panicked."""
    for event in of_kind(events, "other"):
        if "panicked" in event.words:
            yield f"{event.machine}: {' '.join(event.words)}"


CHECKS = [
    check_mutual_exclusion,
    check_counters,
    check_reads,
    check_followers,
    check_appends,
    check_panics,
]


def violations(events):
    """Returns the messages of all checks. The events of each machine must be in order."""
    events = sorted(events, key=lambda event: event.time)
    return [message for check in CHECKS for message in check(events)]
