#!/usr/bin/env python3
"""Checks the model of the anchor's protocols with Rumur. See README.md."""

import argparse
import re
import resource
import subprocess
import tempfile
from dataclasses import dataclass
from pathlib import Path

MODEL = Path(__file__).with_name("anchor.m")

# The values that replace those of the model's constants.
Settings = dict[str, str | int | bool]


@dataclass(frozen=True)
class Case:
    name: str
    settings: Settings
    # The property that must be violated, or `None` if all must hold.
    violates: str | None = None


@dataclass(frozen=True)
class Result:
    violated: str | None
    states: int
    cpu_seconds: float
    output: str


def mutant(name: str, settings: Settings, violates: str) -> Case:
    return Case(name, {**settings, "MUTANT": name}, violates)


LEASES = "no lease outlasts its cluster"
ONE_LEADER = "one process commits"
NO_LOSS = "no committed entry is lost"
HEALS = "the cluster can heal"

IDLING: Settings = {"IDLES": True, "ELECTIONS": 2, "FORMER_LEADER": True}
OUTAGE: Settings = {"RECOVER": True, "OUTLAST": True, "ELECTIONS": 2}
TOGETHER: Settings = {"RECOVER": True, "OUTLAST": True, "IDLES": True, "ELECTIONS": 1}
OLD_COPY: Settings = {"COPY": "OldCopy", "ELECTIONS": 2}
PROGRESS: Settings = {"PROGRESS": True, "ELECTIONS": 3}

CASES = [
    Case("idling", IDLING),
    Case("outage", OUTAGE),
    Case("together", TOGETHER),
    Case("old-copy", {**OLD_COPY, "ELECTIONS": 3}),
    Case("progress", PROGRESS),
    # The rules do not cover these two. They show that `old-copy` needs its assumptions.
    Case("recent-copy", {**OLD_COPY, "COPY": "RecentCopy"}, ONE_LEADER),
    Case("unnamed-voter", {**OLD_COPY, "UNNAMED_MEETS_COPY": True}, ONE_LEADER),
    mutant("AnyReportOfLeaderSuffices", {**IDLING, "FORMER_LEADER": False}, LEASES),
    mutant("OnlySoleVoterWritesFirst", IDLING, LEASES),
    mutant("QuorumSetsNoFloor", OLD_COPY, ONE_LEADER),
    mutant("RestartKeepsWonOffer", PROGRESS, HEALS),
    mutant("RestartKeepsFloor", OLD_COPY, NO_LOSS),
    mutant("DistrustsOnlyWhileOpen", OLD_COPY, ONE_LEADER),
    mutant("EarlierRecordEndsDistrust", OLD_COPY, ONE_LEADER),
    mutant("LoserReplacesWonOffer", OLD_COPY, ONE_LEADER),
    mutant("ReplacesOfferBeforeDemotion", OLD_COPY, ONE_LEADER),
    mutant("KeepsUnusedWin", PROGRESS, HEALS),
    mutant("IgnoresFloor", OLD_COPY, ONE_LEADER),
    mutant("EndedPermitRevives", OUTAGE, LEASES),
    mutant("SentRenewalDoesNotBind", OUTAGE, LEASES),
    mutant("ClaimKeepsIdleLine", IDLING, LEASES),
    mutant("ResumesWithoutWrite", IDLING, LEASES),
    mutant("ServesUnderShortWait", IDLING, LEASES),
    mutant("ShortPermitCountsFromReply", IDLING, LEASES),
]

# With one thread, the search is breadth-first, so it always finds the same shortest violation.
# A state without a next step is no error, because the number of elections is bounded.
RUMUR = ["rumur", "--threads", "1", "--deadlock-detection", "off", "--colour", "off"]
# The checker spends most of its time on accesses to bit fields, unless the compiler inlines them.
COMPILER = [
    "cc",
    "-std=c11",
    "-O3",
    "-fwhole-program",
    "--param=max-inline-insns-auto=200",
    "--param=inline-unit-growth=400",
    "--param=large-function-growth=1000",
]
CPU_SECONDS_MAX = 600


def main() -> None:
    options = parse_options()
    require_all_mutants()
    failed = []
    for case in CASES:
        if options.names and case.name not in options.names:
            continue
        result = check(case)
        is_expected = result.violated == case.violates
        if result.violated and (options.trace or not is_expected):
            print(result.output)
        print(
            f"{case.name:<28} {result.states:>11,} states {result.cpu_seconds:>4.0f} s  "
            f"{describe(result.violated)}",
            flush=True,
        )
        if not is_expected:
            failed.append(f"error: {case.name}: expected {describe(case.violates)}")
    if failed:
        raise SystemExit("\n".join(failed))


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("names", nargs="*", help="configurations and mutants; by default, all")
    parser.add_argument("--trace", action="store_true", help="print expected violations too")
    options = parser.parse_args()
    known = [case.name for case in CASES]
    for name in options.names:
        if name not in known:
            parser.error(f"`{name}` is none of: {', '.join(known)}")
    return options


def require_all_mutants() -> None:
    """Fails if the model declares a mutant that no case runs."""
    declaration = MODEL.read_text().partition("Mutant: enum {")[2].partition("}")[0]
    declared = set(re.findall(r"\w+", re.sub(r"--.*", "", declaration)))
    checked = {str(case.settings.get("MUTANT", "NoMutant")) for case in CASES}
    if declared != checked:
        names = ", ".join(sorted(declared ^ checked))
        raise SystemExit(f"error: only one of the model and `CASES` has the mutants {names}")


def check(case: Case) -> Result:
    with tempfile.TemporaryDirectory() as directory:
        checker = build(configure(case.settings), Path(directory))
        before = cpu_seconds_of_children()
        run = subprocess.run([checker], capture_output=True, text=True, preexec_fn=limit_cpu)
        cpu_seconds = cpu_seconds_of_children() - before

    output = "\n".join(line for line in run.stdout.splitlines() if "states explored" not in line)
    states = re.search(r"(\d+) states, \d+ rules fired", output)
    violation = re.search(r'(?:invariant|liveness property) "(.+)" (?:failed|violated)', output)
    # Any other error, such as a value out of range, must not count as the detection of a mutant.
    if states is None or (run.returncode != 0 and violation is None):
        raise SystemExit(
            f"{output}\n{run.stderr}error: {case.name}: the checker has failed with the status "
            f"{run.returncode} after {cpu_seconds:.0f} s; its limit is {CPU_SECONDS_MAX} s"
        )
    return Result(violation[1] if violation else None, int(states[1]), cpu_seconds, output)


def configure(settings: Settings) -> str:
    """Returns the text of the model with these settings."""
    text = MODEL.read_text()
    for name, value in settings.items():
        literal = str(value).lower() if isinstance(value, bool) else value
        text, count = re.subn(rf"(?m)^  {name}: \w+;", f"  {name}: {literal};", text)
        if count != 1:
            raise SystemExit(f"error: the model sets {name} {count} times, instead of once")
    if not settings.get("PROGRESS"):
        text = re.sub(r"(?m)^liveness [^;]+;", "", text)
    return text


def build(text: str, directory: Path) -> Path:
    """Returns the program that checks the model `text`."""
    model = directory / MODEL.name
    source = directory / "checker.c"
    checker = directory / "checker"
    model.write_text(text)
    subprocess.run([*RUMUR, "--output", source, model], check=True)
    subprocess.run([*COMPILER, "-o", checker, source, "-lpthread"], check=True)
    return checker


def limit_cpu() -> None:
    resource.setrlimit(resource.RLIMIT_CPU, (CPU_SECONDS_MAX, CPU_SECONDS_MAX))


def cpu_seconds_of_children() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


def describe(violated: str | None) -> str:
    return f'a violation of "{violated}"' if violated else "no violation"


if __name__ == "__main__":
    main()
