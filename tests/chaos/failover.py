#!/usr/bin/env python3
"""Measures the pauses that failures cause, beside ZooKeeper and etcd.

    failover.py                                 all scenarios and systems, five runs each
    failover.py kill partition --systems member --runs 1
    failover.py jobs_kept --runs 50

A cluster has three voters with default settings. `member` is a `Member`, `serve` is `quorate serve`
with a ZooKeeper client, and `remote` is a `Client::connect` that was connected to the leader. The
pause of writes is the longest time between two responses to a client of a follower.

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
import threading
from pathlib import Path
from time import monotonic as now, sleep

from common import Failure, require, until
from machine import MEMBER_PORT
from run import ISOLATE, require_tools
from systems import PACE_SECONDS, SYSTEMS, ZOOKEEPER_JAR
from world import World

PROGRAMS = {"worker": "examples/chaos_worker", "quorate": "quorate"}
TIMEOUT_SECONDS = 120
SLOW_SYNC_MS = 1200


def wait_for(what, condition):
    result = until(TIMEOUT_SECONDS, condition, interval=0.05)
    require(result, f"timed out after {TIMEOUT_SECONDS} s waiting for {what}")
    return result


def settled_leader(world, system):
    """Waits until all voters are serving, also after a pause, and returns their leader."""
    def find():
        roles = [system.role(it) for it in world.founders]
        return all(roles) and roles.count("leader") == 1 and world.founders[roles.index("leader")]

    wait_for("a leader", find)
    sleep(2)
    return wait_for("a leader", find)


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
        writers = {name: random.choice([it for it in world.founders if it is not leader])}
        for client in world.clients:
            client.spawn(world.program("worker"), client.name, f"{leader.ip}:{MEMBER_PORT}")
            writers["remote"] = client
        writes = {writer: [] for writer in writers}
        ended = threading.Event()
        threads = [
            threading.Thread(target=system.write, args=(it, writes[writer], ended), daemon=True)
            for writer, it in writers.items()
        ]
        for thread in threads:
            thread.start()
        wait_for("writes", lambda: all(len(it) > 20 for it in writes.values()))
        for machine in world.founders:
            machine.set_sync_delay(sync_ms)
        sleep(random.random() + 5 * sync_ms / 1000)

        began = now()
        fault(leader)
        failed = now()
        wait_for("writes after the fault", lambda: all(it[-1][0] > failed for it in writes.values()))
        # The first write after the fault does not always end the outage.
        resumed = now()
        wait_for("further writes", lambda: all(it[-1][0] > resumed + 0.5 for it in writes.values()))
        ended.set()
        for thread in threads:
            thread.join(30)
        yield [
            (row, writer, max(b - a for (_, a), (_, b) in itertools.pairwise(it) if b > began))
            for writer, it in writes.items()
        ]

        for machine in [leader, *world.clients]:
            machine.kill()
        world.heal()
        system.start(leader)


def kill(world, name):
    return write_pauses(world, name, "writes, leader killed", lambda it: it.kill())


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
}
BY_NAME = {it.__name__: it for it in SCENARIOS}


def parse_arguments():
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("scenarios", nargs="*", metavar="SCENARIO",
                        help=f"default: all of {', '.join(BY_NAME)}")
    parser.add_argument("--systems", nargs="+", choices=SYSTEMS, default=list(SYSTEMS))
    parser.add_argument("--runs", type=int, default=5, metavar="N")
    parser.add_argument("--json", type=Path, metavar="FILE", help="also write all samples there")
    parser.add_argument("--keep", action="store_true", help="keep the logs of the machines")
    target = Path(os.environ.get("CARGO_TARGET_DIR", Path(__file__).parents[2] / "target"))
    for name, file in PROGRAMS.items():
        parser.add_argument(f"--{name}", type=os.path.abspath, metavar="PATH",
                            default=os.environ.get(name.upper(), str(target / "release" / file)),
                            help=f"default: ${name.upper()}, or target/release/{file}")
    # The scenario, the system and the directory, for the child process.
    parser.add_argument("--child", nargs=3, help=argparse.SUPPRESS)

    arguments = parser.parse_args()
    if unknown := set(arguments.scenarios) - set(BY_NAME):
        parser.error(f"unknown scenarios {sorted(unknown)}; --help lists them")
    if arguments.runs < 1:
        parser.error(f"--runs must be at least 1, not {arguments.runs}")
    return arguments


def require_systems(names):
    if "zookeeper" in names and not (shutil.which("java") and os.path.exists(ZOOKEEPER_JAR)):
        sys.exit("missing: ZooKeeper\ninstall: apt-get install zookeeper")
    if "etcd" in names and not shutil.which("etcd"):
        sys.exit("missing: etcd\ninstall: apt-get install etcd-server")
    if {"zookeeper", "serve"} & set(names) and not importlib.util.find_spec("kazoo"):
        sys.exit("missing: kazoo\ninstall: pip install kazoo")


def measure_all(arguments):
    """Runs each scenario and system in its own namespaces. Returns whether all have completed."""
    require_tools()
    selected = [
        (scenario, system)
        for scenario in arguments.scenarios or BY_NAME
        for system in SCENARIOS[BY_NAME[scenario]] if system in arguments.systems
    ]
    require_systems({system for _, system in selected})
    samples = collections.defaultdict(lambda: collections.defaultdict(list))
    is_complete = True
    for scenario, system in selected:
        directory = Path(tempfile.mkdtemp(prefix=f"quorate-failover-{scenario}-{system}-"))
        results = directory / "results.jsonl"
        results.touch()
        command = [*ISOLATE, sys.executable, *sys.argv, "--child", scenario, system, directory]
        has_failed = subprocess.run(command).returncode != 0
        for row, writer, value in map(json.loads, results.read_text().splitlines()):
            samples[row][writer].append(value)
        if has_failed or arguments.keep:
            print(f"{scenario}, {system}: {'FAILED, ' * has_failed}logs in {directory}", flush=True)
        else:
            shutil.rmtree(directory)
        is_complete &= not has_failed
    print_table(samples)
    if arguments.json:
        arguments.json.write_text(json.dumps(samples, indent=2) + "\n")
    return is_complete


def measure_one(arguments, scenario, system, directory):
    """Runs one scenario and system in the current namespaces. Returns whether it has completed."""
    if os.getpid() != 1:
        sys.exit("--child must run in the namespaces that failover.py creates")
    # kazoo logs every lost connection.
    logging.disable(logging.CRITICAL)
    programs = {program: getattr(arguments, program) for program in PROGRAMS}
    world = World(directory, programs, round(PACE_SECONDS * 1000), print)
    try:
        runs = itertools.islice(BY_NAME[scenario](world, system), arguments.runs)
        with open(directory / "results.jsonl", "a") as results:
            for row, writer, value in itertools.chain.from_iterable(runs):
                print(f"{row}, {writer}: {value:.3f}", flush=True)
                print(json.dumps([row, writer, value]), file=results, flush=True)
    except Failure as failure:
        print(f"{scenario}, {system}: {failure}", flush=True)
        return False
    finally:
        world.close()
    return True


def print_table(samples):
    """Prints a Markdown table with the median and the range of each pause, in seconds."""
    def cell(values):
        if not values:
            return ""
        if isinstance(values[0], bool):
            return f"{sum(values)} of {len(values)}"
        return f"{statistics.median(values):.2f} ({min(values):.2f} to {max(values):.2f})"

    columns = [it for it in [*SYSTEMS, "remote"] if any(it in row for row in samples.values())]
    print(f"\n| pause in seconds | {' | '.join(columns)} |\n|{'---|' * (len(columns) + 1)}")
    for name, row in samples.items():
        print(f"| {name} | {' | '.join(cell(row.get(it)) for it in columns)} |")


def main():
    arguments = parse_arguments()
    if arguments.child:
        scenario, system, directory = arguments.child
        return measure_one(arguments, scenario, system, Path(directory))
    return measure_all(arguments)


if __name__ == "__main__":
    sys.exit(0 if main() else 1)
