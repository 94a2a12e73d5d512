#!/usr/bin/env python3
"""Runs real processes under faults, and checks their history.

    run.py --seed 1 --seconds 600       random faults for ten minutes
    run.py --seed 1 2 3 --seconds 600   three seeds at the same time
    run.py --faults wipe isolate        these faults, once each
    run.py --round-trip-ms 250          every fault once, with distant machines
    run.py --scenarios                  all scenarios
    run.py --scenarios deploying slow_dns

A seed determines the faults, their durations and the roles of their victims, but not the timing of
the processes. Each run has its own network, mount and PID namespaces, so runs do not interfere, and
no process outlives its run. A run that fails keeps its logs and data directories.

Needs root, Linux, iproute2, nftables, util-linux, curl, a C compiler, vde-switch and vde-wirefilter
for latency, and the programs that this command builds:

    cargo build --profile checked --workspace --all-features \\
        --example chaos_worker --example readme_cluster --bin service --bin quorate

The scenario complete_service needs this one:

    cargo build --manifest-path anchors/Cargo.toml --all-features --example orders-founders \\
        --target-dir target/anchors
"""

import sys

# Keeps __pycache__ out of the source tree.
sys.dont_write_bytecode = True

import argparse
import os
import random
import resource
import shutil
import subprocess
import tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from time import monotonic as now

import deploying
import faults
import regressions
from common import Failure, require
from link import require_link_tools
from world import World

GROUPS = {"deploying": deploying.SCENARIOS, "regressions": regressions.SCENARIOS}
SCENARIOS = {it.__name__: it for group in GROUPS.values() for it in group}
PROGRAMS = {
    "worker": "checked/examples/chaos_worker",
    "service": "checked/service",
    "quorate": "checked/quorate",
    "readme": "checked/examples/readme_cluster",
    "orders": "anchors/debug/examples/orders-founders",
}
TOOLS = {
    "ip": "iproute2",
    "nft": "nftables",
    "unshare": "util-linux",
    "nsenter": "util-linux",
    "setpriv": "util-linux",
    "curl": "curl",
    "cc": "gcc",
}
# The child is PID 1 of the new namespaces, and is killed when this process ends in any way.
ISOLATE = [
    "setpriv", "--pdeathsig", "KILL",
    "unshare", "--net", "--mount", "--pid", "--mount-proc", "--kill-child",
]


def parse_arguments():
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)

    group = parser.add_argument_group("random faults")
    group.add_argument("--seed", type=int, nargs="+", default=[1], metavar="N")
    group.add_argument("--seconds", type=int, metavar="S",
                       help="start new faults for this long (default: each kind once)")
    group.add_argument("--faults", nargs="+", choices=faults.KINDS, default=faults.KINDS,
                       metavar="KIND", help="default: all of %(choices)s")
    group.add_argument("--longest", type=int, default=max(faults.DURATIONS_SECONDS), metavar="S",
                       help="limit the duration of each fault (default: %(default)s)")
    group.add_argument("--founders", type=int, choices=[3, 5], default=3)
    group.add_argument("--learners", type=int, default=1, metavar="N")
    group.add_argument("--clients", type=int, default=2, metavar="N")
    group.add_argument("--addresses", action="store_true",
                       help="list the founders by IP address instead of by name")
    group.add_argument("--round-trip-ms", type=int, default=0, metavar="MS",
                       help="the round trip between any two machines, on links of 100 Mbit/s")

    group = parser.add_argument_group("scenarios")
    group.add_argument("--scenarios", nargs="*", metavar="NAME",
                       help=f"default: all of {', '.join([*GROUPS, *SCENARIOS])}")

    group = parser.add_argument_group("all runs")
    group.add_argument("--jobs", type=int, metavar="N",
                       help="simultaneous runs (default: all seeds, or one scenario)")
    group.add_argument("--pace-ms", type=int, default=500, metavar="MS",
                       help="the pause between two writes of a workload (default: %(default)s)")
    group.add_argument("--keep", action="store_true", help="also keep the logs of runs that pass")
    target = Path(os.environ.get("CARGO_TARGET_DIR", Path(__file__).parents[2] / "target"))
    for name, file in PROGRAMS.items():
        group.add_argument(f"--{name}", type=os.path.abspath, metavar="PATH",
                           default=os.environ.get(name.upper(), str(target / file)),
                           help=f"default: ${name.upper()}, or target/{file}")
    # The name and the directory of a run, for the child process.
    parser.add_argument("--child", nargs=2, help=argparse.SUPPRESS)

    arguments = parser.parse_args()
    if unknown := set(arguments.scenarios or []) - {*GROUPS, *SCENARIOS}:
        parser.error(f"unknown scenarios {sorted(unknown)}; --help lists them")
    if arguments.round_trip_ms < 0:
        parser.error(f"--round-trip-ms must be at least 0, not {arguments.round_trip_ms}")
    if arguments.round_trip_ms and arguments.scenarios is not None:
        parser.error("--round-trip-ms applies only to random faults, not to --scenarios")
    return arguments


def selected_runs(arguments):
    """Returns the names of the runs: scenarios, or `seed-N`."""
    if arguments.scenarios is None:
        return [f"seed-{seed}" for seed in arguments.seed]
    names = []
    for name in arguments.scenarios or GROUPS:
        names += [it.__name__ for it in GROUPS[name]] if name in GROUPS else [name]
    return names


def require_tools():
    """Exits unless this process can create a `World`."""
    if os.geteuid() != 0:
        sys.exit("creating network namespaces requires root")
    for tool, package in TOOLS.items():
        if not shutil.which(tool):
            sys.exit(f"missing: {tool}\ninstall: apt-get install {package}")


def run_all(arguments):
    """Starts each run in its own namespaces, and returns whether all have passed."""
    require_tools()
    if arguments.round_trip_ms:
        require_link_tools()

    def run_isolated(name):
        directory = tempfile.mkdtemp(prefix=f"quorate-chaos-{name}-")
        command = [*ISOLATE, sys.executable, *sys.argv, "--child", name, directory]
        if subprocess.run(command).returncode != 0:
            return False, f"{name}: FAILED, logs in {directory}"
        if arguments.keep:
            return True, f"{name}: ok, logs in {directory}"
        shutil.rmtree(directory)
        return True, f"{name}: ok"

    names = selected_runs(arguments)
    jobs = arguments.jobs or (len(names) if arguments.scenarios is None else 1)
    with ThreadPoolExecutor(jobs) as pool:
        results = list(pool.map(run_isolated, names))
    print(*(summary for _, summary in results), sep="\n")
    return all(passed for passed, _ in results)


def run_one(arguments, name, directory):
    """Runs one seed or scenario in the current namespaces, and returns whether it has passed."""
    if os.getpid() != 1:
        sys.exit("--child must run in the namespaces that run.py creates")

    def log(text):
        # The same clock as in the logs of the machines.
        line = f"{now():.2f} {name}: {text}\n"
        print(line, end="", flush=True)
        with open(directory / "run.log", "a") as file:
            file.write(line)

    began = now()
    log(f"logs in {directory}")
    programs = {program: getattr(arguments, program) for program in PROGRAMS}
    world = World(directory, programs, arguments.pace_ms, log, arguments.round_trip_ms)
    failures = []
    try:
        if name in SCENARIOS:
            SCENARIOS[name](world)
        else:
            run_seed(world, arguments, int(name.removeprefix("seed-")))
    except Failure as failure:
        failures.append(str(failure))
        for machine in world.members:
            log(f"  {machine.name} at {machine.ip}: {machine.describe()}")
    finally:
        world.close()

    failures += world.check_history()
    for failure in failures[:20]:
        log(f"FAILED: {failure}")
    log(f"took {now() - began:.0f} s; CPU time: {cpu_seconds(resource.RUSAGE_CHILDREN):.1f} s in "
        f"the machines, {cpu_seconds(resource.RUSAGE_SELF):.1f} s in this script")
    return not failures


def run_seed(world, arguments, seed):
    world.uses_dns = not arguments.addresses
    world.start_cluster(
        founders=arguments.founders, learners=arguments.learners, clients=arguments.clients)
    if world.round_trip:
        measured = world.founders[0].round_trip_to(world.founders[1])
        world.log(f"round trip: {measured * 1000:.0f} ms")
        require(measured > 0.95 * world.round_trip, "the links do not delay packets")
    rng = random.Random(seed)
    faults.inject(world, rng, arguments.faults, arguments.seconds, arguments.longest)


def cpu_seconds(who):
    usage = resource.getrusage(who)
    return usage.ru_utime + usage.ru_stime


def main():
    arguments = parse_arguments()
    if arguments.child:
        name, directory = arguments.child
        return run_one(arguments, name, Path(directory))
    return run_all(arguments)


if __name__ == "__main__":
    sys.exit(0 if main() else 1)
