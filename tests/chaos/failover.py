#!/usr/bin/env python3
"""Measures the pauses that failures cause, beside ZooKeeper and etcd.

    failover.py                                 all scenarios and systems, five runs each
    failover.py kill partition --systems member --runs 1
    failover.py jobs_kept --runs 50
    failover.py kill --round-trip-ms 100 250 --systems member --runs 100 --clusters 10
    failover.py steady snapshot --round-trip-ms 100 250

A cluster has three voters with default settings. `member` is a `Member`, `serve` is `quorate serve`
with a ZooKeeper client, and `remote` is a `Client::connect` that was connected to the leader. The
pause of writes is the longest time between two responses to a client of a follower.

With --round-trip-ms, all machines are that far apart, on links of 100 Mbit/s. Only the remote client
has a machine of its own; the other clients are beside their servers. `steady` and `snapshot` run
only with latency. A second table then compares the results with the targets in distance.py.

Needs what run.py needs, kazoo, Debian's zookeeper and etcd-server, and the programs that this
command builds:

    cargo build --release --workspace --all-features --example chaos_worker --bin quorate
"""

import sys

# Keeps __pycache__ out of the source tree.
sys.dont_write_bytecode = True

import argparse
import collections
import importlib.util
import itertools
import json
import logging
import os
import random
import shutil
import statistics
import subprocess
import tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from time import monotonic as now, sleep
from typing import NamedTuple

import distance
from common import TIMEOUT_SECONDS, Failure, wait_for
from link import require_link_tools
from machine import MEMBER_PORT
from run import ISOLATE, require_tools
from systems import PACE_SECONDS, SYSTEMS, ZOOKEEPER_JAR, Writers, settled_leader
from world import World

PROGRAMS = {"worker": "examples/chaos_worker", "quorate": "quorate"}
SLOW_SYNC_MS = 1200
KILLED = "writes, leader killed"


def start_members(world, workloads, **counts):
    world.environment["WORKLOADS"] = workloads
    world.create_cluster(**counts)
    for machine in world.founders:
        machine.start()


def write_pauses(world, name, row, fault, sync_ms=0):
    """Applies `fault` to the leader in each run, and yields the pauses of the writers."""
    system = SYSTEMS[name]
    world.environment["WORKLOADS"] = "put"
    world.create_cluster(clients=int(name == "member" and not sync_ms))
    for machine in world.founders:
        system.start(machine)
    while True:
        leader = settled_leader(world, system)
        machines = {name: random.choice([it for it in world.founders if it is not leader])}
        for client in world.clients:
            client.spawn(world.program("worker"), client.name, f"{leader.ip}:{MEMBER_PORT}")
            machines["remote"] = client
        with Writers(system, machines) as writers:
            writers.await_count(2 if world.round_trip else 21)
            for machine in world.founders:
                machine.set_sync_delay(sync_ms)
            sleep(random.random() + 5 * sync_ms / 1000)

            began = now()
            fault(leader)
            writers.await_write_after(now())
            # The first write after the fault does not always end the outage.
            writers.await_write_after(now() + 0.5)

        samples = []
        for writer, writes in writers.writes.items():
            responses = itertools.pairwise(ended for _, ended in writes)
            pause, resumed = max((b - a, b) for a, b in responses if b > began)
            samples.append((row, writer, pause))
            if row == KILLED and world.round_trip:
                # The pause also includes a part of the last write before the kill.
                samples.append((distance.RESUMED, writer, resumed - began))
        yield samples

        for machine in [leader, *world.clients]:
            machine.kill()
        world.heal()
        system.start(leader)


def kill(world, name):
    return write_pauses(world, name, KILLED, lambda it: it.kill())


def stop(world, name):
    def terminate(machine):
        machine.process.terminate()
        machine.process.wait(TIMEOUT_SECONDS)

    return write_pauses(world, name, "writes, leader stopped", terminate)


def partition(world, name):
    return write_pauses(world, name, "writes, leader partitioned", lambda it: world.partition([it]))


def slow_disks(world, name):
    row = f"writes, leader killed, fsyncs of {SLOW_SYNC_MS} ms"
    return write_pauses(world, name, row, lambda it: it.kill(), SLOW_SYNC_MS)


def first_write(machine):
    """Returns the time of the first acknowledged write of the current process."""
    def find():
        puts = (it.time for it in machine.events() if it.kind == "put")
        return next((time for time in puts if time > machine.started), None)

    return wait_for(f"a write at {machine.name}", find)


def job_restart(world, name):
    """Kills and restarts the process that runs a job. Its first write shows that it is ready."""
    world.environment["RECLAIM"] = "1"
    start_members(world, "lead,put")
    while True:
        settled_leader(world, SYSTEMS[name])
        victim = world.job_holder()
        killed = now()
        victim.kill()
        token = int(victim.latest("held").words[1])
        victim.start()

        def later_terms():
            return [it.time for it in world.events() if it.kind == "held" and int(it.words[1]) > token]

        resumed = min(wait_for("the job", later_terms))
        yield [
            ("job, killed and restarted", name, resumed - killed),
            ("job, counted from the member being ready", name, resumed - first_write(victim)),
        ]


def new_address(world, name):
    """Restarts a learner after a stop and a voter after a power cut, in place and elsewhere."""
    start_members(world, "put", learners=1)
    learner = world.learners[0]
    learner.start()
    while True:
        results = []
        for is_learner, moves in itertools.product([True, False], [False, True]):
            leader = settled_leader(world, SYSTEMS[name])
            first_write(learner)
            if is_learner:
                victim = learner
                victim.stop()
            else:
                victim = random.choice([it for it in world.founders if it is not leader])
                world.partition([victim])
                victim.kill()
            if moves:
                victim.move()
            world.heal()
            victim.start()
            subject = "stopped learner" if is_learner else "voter without power"
            row = f"{subject} returns at {'a new' if moves else 'its'} address"
            results.append((row, name, first_write(victim) - victim.started))
        yield results


def jobs_kept(world, name):
    """Kills the leader while a job with a TTL of 2 s runs on a learner, and counts its restarts."""
    world.environment["TTL_MS"] = "2000"
    start_members(world, "", learners=1)
    holder = world.learners[0]
    world.environment["WORKLOADS"] = "lead"
    holder.start()
    world.environment["WORKLOADS"] = ""
    while True:
        leader = settled_leader(world, SYSTEMS[name])
        sleep(random.random())
        token = wait_for("the job", lambda: holder.latest("held").words)[1]
        leader.kill()
        killed = now()
        wait_for("the job", lambda: holder.latest("held").time > killed + 2)
        yield [("restarts of a healthy job (a count)", name, holder.latest("held").words[1] != token)]
        leader.start()


# Each scenario yields the results of one run after another. The preloaded library cannot delay the
# syncs of etcd, which does not use libc for them.
SCENARIOS = {
    kill: SYSTEMS,
    stop: SYSTEMS,
    partition: SYSTEMS,
    slow_disks: ["zookeeper", "serve", "member"],
    job_restart: ["member"],
    new_address: ["member"],
    jobs_kept: ["member"],
    distance.steady: SYSTEMS,
    distance.snapshot: ["member"],
}
BY_NAME = {it.__name__: it for it in SCENARIOS}
NEED_LATENCY = {"steady", "snapshot"}


def parse_arguments():
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("scenarios", nargs="*", metavar="SCENARIO",
                        help=f"default: all of {', '.join(BY_NAME)}")
    parser.add_argument("--systems", nargs="+", choices=SYSTEMS, default=list(SYSTEMS))
    parser.add_argument("--runs", type=int, default=5, metavar="N")
    parser.add_argument("--round-trip-ms", type=int, nargs="+", default=[0], metavar="MS",
                        help="repeat everything at each of these round trips (default: 0)")
    parser.add_argument("--clusters", type=int, default=1, metavar="N",
                        help="divide the runs of each measurement among this many clusters")
    parser.add_argument("--jobs", type=int, metavar="N",
                        help="simultaneous clusters (default: as --clusters)")
    parser.add_argument("--snapshot-mib", type=int, default=100, metavar="MIB",
                        help="the size of the tree in `snapshot` (default: %(default)s)")
    parser.add_argument("--json", type=Path, metavar="FILE", help="also write all samples there")
    parser.add_argument("--keep", action="store_true", help="keep the logs of the machines")
    target = Path(os.environ.get("CARGO_TARGET_DIR", Path(__file__).parents[2] / "target"))
    for name, file in PROGRAMS.items():
        parser.add_argument(f"--{name}", type=os.path.abspath, metavar="PATH",
                            default=os.environ.get(name.upper(), str(target / "release" / file)),
                            help=f"default: ${name.upper()}, or target/release/{file}")
    # The task and the directory, for the child process.
    parser.add_argument("--child", nargs=2, help=argparse.SUPPRESS)

    arguments = parser.parse_args()
    if unknown := set(arguments.scenarios) - set(BY_NAME):
        parser.error(f"unknown scenarios {sorted(unknown)}; --help lists them")
    for option in ("runs", "clusters", "jobs", "snapshot_mib"):
        if (value := getattr(arguments, option)) is not None and value < 1:
            parser.error(f"--{option.replace('_', '-')} must be at least 1, not {value}")
    if (least := min(arguments.round_trip_ms)) < 0:
        parser.error(f"--round-trip-ms must be at least 0, not {least}")
    if (needy := NEED_LATENCY & set(arguments.scenarios)) and not any(arguments.round_trip_ms):
        parser.error(f"the scenarios {sorted(needy)} need --round-trip-ms")
    return arguments


def require_systems(names):
    if "zookeeper" in names and not (shutil.which("java") and os.path.exists(ZOOKEEPER_JAR)):
        sys.exit("missing: ZooKeeper\ninstall: apt-get install zookeeper")
    if "etcd" in names and not shutil.which("etcd"):
        sys.exit("missing: etcd\ninstall: apt-get install etcd-server")
    if {"zookeeper", "serve"} & set(names) and not importlib.util.find_spec("kazoo"):
        sys.exit("missing: kazoo\ninstall: pip install kazoo")


class Task(NamedTuple):
    """The runs of one cluster."""

    scenario: str
    system: str
    round_trip_ms: int
    runs: int

    def __str__(self) -> str:
        return distance.label(f"{self.scenario}, {self.system}", self.round_trip_ms)


def selected_tasks(arguments) -> list[Task]:
    clusters = min(arguments.clusters, arguments.runs)
    shares = [len(range(first, arguments.runs, clusters)) for first in range(clusters)]
    return [
        Task(scenario, system, round_trip_ms, runs)
        for scenario in arguments.scenarios or BY_NAME
        for system in SCENARIOS[BY_NAME[scenario]] if system in arguments.systems
        for round_trip_ms in arguments.round_trip_ms if round_trip_ms or scenario not in NEED_LATENCY
        for runs in shares
    ]


def measure_all(arguments):
    """Runs each task in its own namespaces. Returns whether all complete and meet their targets."""
    require_tools()
    if any(arguments.round_trip_ms):
        require_link_tools()
    tasks = selected_tasks(arguments)
    require_systems({task.system for task in tasks})

    def run_isolated(task: Task) -> tuple[bool, list[str]]:
        directory = Path(tempfile.mkdtemp(prefix=f"quorate-failover-{task.scenario}-{task.system}-"))
        results = directory / "results.jsonl"
        results.touch()
        command = [*ISOLATE, sys.executable, *sys.argv, "--child", json.dumps(task), directory]
        has_failed = subprocess.run(command).returncode != 0
        lines = results.read_text().splitlines()
        if has_failed or arguments.keep:
            print(f"{task}: {'FAILED, ' * has_failed}logs in {directory}", flush=True)
        else:
            shutil.rmtree(directory)
        return not has_failed, lines

    with ThreadPoolExecutor(arguments.jobs or arguments.clusters) as pool:
        outcomes = list(pool.map(run_isolated, tasks))
    samples = collections.defaultdict(lambda: collections.defaultdict(list))
    for _, lines in outcomes:
        for row, writer, value in map(json.loads, lines):
            samples[row][writer].append(value)
    print_table(samples)
    meets_targets = distance.check_targets(samples, arguments.round_trip_ms)
    if arguments.json:
        arguments.json.write_text(json.dumps(samples, indent=2) + "\n")
    return meets_targets and all(has_completed for has_completed, _ in outcomes)


def measure_one(arguments, task: Task, directory: Path) -> bool:
    """Runs one task in the current namespaces. Returns whether it has completed."""
    if os.getpid() != 1:
        sys.exit("--child must run in the namespaces that failover.py creates")
    # kazoo logs every lost connection.
    logging.disable(logging.CRITICAL)
    programs = {program: getattr(arguments, program) for program in PROGRAMS}
    world = World(directory, programs, round(PACE_SECONDS * 1000), print, task.round_trip_ms)
    # Elections depend on the ids of the members, so each cluster gets other ones.
    world.domain = f"{random.getrandbits(32):x}.test"
    world.environment["FILL_MIB"] = str(arguments.snapshot_mib)
    try:
        runs = itertools.islice(BY_NAME[task.scenario](world, task.system), task.runs)
        with open(directory / "results.jsonl", "a") as results:
            for row, writer, value in itertools.chain.from_iterable(runs):
                row = distance.label(row, task.round_trip_ms)
                # One write, so that the lines of simultaneous clusters do not mix.
                print(f"{row}, {writer}: {value:.3f}\n", end="", flush=True)
                print(json.dumps([row, writer, value]), file=results, flush=True)
    except Failure as failure:
        print(f"{task}: {failure}", flush=True)
        return False
    finally:
        world.close()
    return True


def print_table(samples):
    """Prints a Markdown table with the median and the range of each row, by default in seconds."""
    def cell(values):
        if not values:
            return ""
        if isinstance(values[0], bool):
            return f"{sum(values)} of {len(values)}"
        return f"{statistics.median(values):.2f} ({min(values):.2f} to {max(values):.2f})"

    known = [*SYSTEMS, "remote", distance.PLAIN_TCP]
    columns = [it for it in known if any(it in row for row in samples.values())]
    print(f"\n| pause in seconds | {' | '.join(columns)} |\n|{'---|' * (len(columns) + 1)}")
    for name, row in samples.items():
        print(f"| {name} | {' | '.join(cell(row.get(it)) for it in columns)} |")


def main():
    arguments = parse_arguments()
    if arguments.child:
        task, directory = arguments.child
        return measure_one(arguments, Task(*json.loads(task)), Path(directory))
    return measure_all(arguments)


if __name__ == "__main__":
    sys.exit(0 if main() else 1)
