#!/usr/bin/env python3
"""Measures quorate beside the embedded stores d-engine and hiqlite. Linux only.

A NAME is PROGRAM:SETTING, and the first comment of each program lists its settings. The members
listen on ports 7001 to 7103 of 127.0.0.1. See benches/README.md, "Embedded stores".
"""

import argparse
import collections
import json
import os
import re
import shutil
import statistics
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path

HERE = Path(__file__).resolve().parent
PROGRAMS = ["quorate", "floor", "d-engine", "hiqlite"]
NAMES = [
    "quorate:member",
    "quorate:client",
    "floor:protocol",
    "floor:thread",
    "d-engine:default",
    "d-engine:batch-200",
    "d-engine:batch-500",
    "d-engine:lease",
    "hiqlite:table",
    "hiqlite:table-tuned",
    "hiqlite:table-synced",
    "hiqlite:cache",
]
PHASES = ["rest", "read-1", "read-512", "write-1", "write-512", "events"]
# The floor makes one call at a time.
FLOOR_PHASES = ["read-1", "write-1", "events"]
FIELDS = ["per_second", "p50_ms", "p99_ms", "cpu_us", "wakeups", "allocations"]
FIELDS += ["mib", "cpu_percent", "failed"]
SYNCS = "fsync,fdatasync,msync,sync_file_range"

Result = dict[str, str | float | None]


def rocksdb_variables() -> dict[str, str]:
    """Returns the variables with which d-engine links the RocksDB in ROCKSDB, if that is set."""
    if "ROCKSDB" not in os.environ:
        return {}
    lib = Path(os.environ["ROCKSDB"]) / "lib"
    return {
        "ROCKSDB_LIB_DIR": str(lib),
        "SNAPPY_LIB_DIR": str(lib),
        "ZSTD_SYS_USE_PKG_CONFIG": "1",
        "PKG_CONFIG_PATH": str(lib / "pkgconfig"),
    }


def rocksdb_launcher() -> list[str]:
    """Returns the command that starts a program with the RocksDB in ROCKSDB, if that is set."""
    if "ROCKSDB" not in os.environ:
        return []
    lib = Path(os.environ["ROCKSDB"]) / "lib"
    # A RocksDB that was built for jemalloc crashes unless the whole process uses it.
    preloads = [f"LD_PRELOAD={path}" for path in lib.glob("libjemalloc.so")]
    return ["env", f"LD_LIBRARY_PATH={lib}", *preloads]


def build(work: Path, program: str, checkout: Path, suffix: str, features: str) -> None:
    target = work / f"target-{program}"
    command = ["cargo", "build", "--release", "--target-dir", str(target), "--features", features]
    if program == "quorate":
        # The lock of an earlier build may name another version than the checkout has.
        (HERE / program / "Cargo.lock").unlink(missing_ok=True)
        command += ["--config", f'patch.crates-io.quorate.path="{checkout.resolve()}"']
    variables = rocksdb_variables() if program == "d-engine" else {}
    subprocess.run(command, cwd=HERE / program, env=os.environ | variables, check=True)
    shutil.copy(target / "release" / f"beside-{program}", work / (program + suffix))


def run(work: Path, name: str, phases: list[str], tracer: list[str]) -> Iterator[Result]:
    """Runs the phases on a new cluster."""
    program, setting = name.split(":")
    launcher = rocksdb_launcher() if program == "d-engine" else []
    limit = 60 + len(phases) * (float(os.environ.get("SECONDS_PER_PHASE", 5)) + 5)
    with tempfile.TemporaryDirectory(dir=work) as data:
        command = [*tracer, *launcher, str(work / program), setting, data, *phases]
        output = subprocess.check_output(command, cwd=data, text=True, timeout=limit)
    # The next program must not wait for this one's dirty pages.
    os.sync()
    return (json.loads(line) for line in output.splitlines() if line.startswith('{"phase"'))


def measure(work: Path, names: list[str], phases: list[str], rounds: int) -> None:
    """Lets the programs take turns, and prints the median and each round of every figure."""
    figures: dict[tuple[str, str], dict[str, list[float]]] = {}
    for name in names * rounds:
        is_floor = name.startswith("floor")
        own_phases = [phase for phase in phases if not is_floor or phase in FLOOR_PHASES]
        for result in run(work, name, own_phases, []):
            for field in FIELDS:
                if isinstance(value := result.get(field), int | float):
                    by_name = figures.setdefault((str(result["phase"]), field), {})
                    by_name.setdefault(name, []).append(value)

    for (phase, field), by_name in figures.items():
        if any(map(any, by_name.values())):
            print(f"\n{phase}, {field}")
            for name, values in by_name.items():
                row = [number(value) for value in [statistics.median(values), *values]]
                print(f"  {name:24} {row[0]:>10}   ({', '.join(row[1:])})")


def number(value: float) -> str:
    return f"{value:.0f}" if value >= 100 else f"{value:.3g}"


def trace(work: Path, name: str) -> None:
    """Prints the system calls of a lone call, and shows whether a write waits for a sync."""
    log = work / "trace"
    strace = ["strace", "--follow-forks", "-ttt", "-o", str(log)]
    for phase in ["read-1", "write-1"]:
        (result,) = run(work, name, [phase], strace)
        start, end, done = (float(result[key] or 0) for key in ["from", "until", "done"])
        calls = re.findall(r"^\d+ +([\d.]+) (\w+)\(", log.read_text(), re.MULTILINE)
        counts = collections.Counter(call for at, call in calls if start <= float(at) <= end)
        each = ", ".join(f"{call} {count / done:.1f}" for call, count in counts.most_common(8))
        print(f"{name}, {phase}: {counts.total() / done:.1f} system calls ({each})")

    delay = ["--seccomp-bpf", "-e", f"trace={SYNCS}", "-e", f"inject={SYNCS}:delay_exit=5000"]
    (result,) = run(work, name, ["write-1"], strace + delay)
    print(f"{name}: a write takes {result['p50_ms']} ms if each sync takes 5 ms longer")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    default_work = HERE.parents[1] / "target" / "peers"
    parser.add_argument("--work", type=Path, default=default_work, help="on a real disk")
    commands = parser.add_subparsers(dest="command", required=True)
    building = commands.add_parser("build", help="builds the programs")
    building.add_argument("programs", nargs="*", default=PROGRAMS, metavar="PROGRAM")
    building.add_argument("--checkout", type=Path, default=HERE.parents[1], help="of quorate")
    building.add_argument("--suffix", default="", help="for the programs' names")
    building.add_argument("--features", default="", help="load/allocations counts allocations")
    measuring = commands.add_parser("measure", help="prints rates and latencies")
    measuring.add_argument("names", nargs="*", default=NAMES, metavar="NAME")
    measuring.add_argument("--rounds", type=int, default=3)
    measuring.add_argument("--phases", default=",".join(PHASES))
    tracing = commands.add_parser("trace", help="counts system calls with strace")
    tracing.add_argument("names", nargs="*", default=NAMES, metavar="NAME")
    options = parser.parse_args()

    work = options.work.resolve()
    work.mkdir(parents=True, exist_ok=True)
    if options.command == "build":
        for program in options.programs:
            build(work, program, options.checkout, options.suffix, options.features)
    elif options.command == "measure":
        measure(work, options.names, options.phases.split(","), options.rounds)
    else:
        for name in options.names:
            trace(work, name)


if __name__ == "__main__":
    main()
