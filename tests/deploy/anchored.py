#!/usr/bin/env python3
"""Runs the chart docs/deploy/chart on the real API server and controllers of Kubernetes.

Each pod is a real process, with a new address and an empty directory. The whole run has its own
network, mount and PID namespaces, so it changes nothing on the machine and leaves no process.

Needs root, iproute2, nftables, util-linux, Helm, PostgreSQL, SeaweedFS, the programs that
control_plane.py names, and those of build_images.sh.
"""

import argparse
import os
import shutil
import sys
import time
import traceback
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from functools import partial
from pathlib import Path

import anchored_scenarios
import bucket_scenarios
import chart_scenarios
import installation_scenarios
import recovery_scenarios
import sandbox
from control_plane import ControlPlane
from deployment import Deployment
from kubelet import IMAGES

ROOT = Path(__file__).resolve().parents[2]
TOOLS = (
    "ip nft nsenter setpriv unshare etcd kube-apiserver kube-controller-manager kubectl openssl "
    "helm weed"
)
# The child is PID 1 of the new namespaces, and is killed when this process ends in any way.
ISOLATE = "setpriv --pdeathsig KILL unshare --net --mount --pid --mount-proc --kill-child"
SCENARIOS = (
    installation_scenarios.SCENARIOS | recovery_scenarios.SCENARIOS | anchored_scenarios.SCENARIOS
)
SCENARIOS |= bucket_scenarios.SCENARIOS | chart_scenarios.SCENARIOS


def main() -> None:
    arguments = parse_arguments()
    if not arguments.isolated:
        command = [*ISOLATE.split(), sys.executable, "-B", *sys.argv, "--isolated"]
        os.execvp(command[0], command)

    # The user of the pods must be able to read their files.
    os.umask(0o022)
    sandbox.prepare_host(programs(arguments))
    os.environ |= {"TMPDIR": "/run", "no_proxy": "*", "NO_PROXY": "*"}
    with ExitStack() as cleanup, ThreadPoolExecutor(arguments.jobs) as pool:
        plane = ControlPlane(cleanup, sandbox.HOST)
        names = dict.fromkeys(arguments.scenarios or SCENARIOS)
        shared = [name for name in names if name not in recovery_scenarios.EXCLUSIVE]
        results = list(pool.map(partial(run, plane, arguments.logs), shared))
        results += [run(plane, arguments.logs, name) for name in names if name not in shared]
    print(f"{sum(results)} of {len(results)} scenarios passed; the logs are in {arguments.logs}")
    sys.exit(0 if all(results) else 1)


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("scenarios", nargs="*", help=f"by default all: {', '.join(SCENARIOS)}")
    parser.add_argument("--jobs", type=int, default=6, help="scenarios at the same time")
    for option, default in [
        ("--service", "target/anchors/debug/examples/orders-testbed"),
        ("--quorate", "target/debug/quorate"),
        ("--logs", "target/anchored"),
    ]:
        parser.add_argument(option, type=Path, default=ROOT / default, help=f"default: {default}")
    parser.add_argument("--isolated", action="store_true", help=argparse.SUPPRESS)
    arguments = parser.parse_args()
    for name in arguments.scenarios:
        if name not in SCENARIOS:
            parser.error(f"unknown scenario {name}: --help lists them")
    for program in *TOOLS.split(), *map(Path.absolute, programs(arguments).values()):
        if not shutil.which(program):
            parser.error(f'{program} is missing: see CONTRIBUTING.md, "The anchors"')
    if os.geteuid() != 0:
        parser.error("creating namespaces needs root")
    return arguments


def programs(arguments: argparse.Namespace) -> dict[str, Path]:
    others = {name: arguments.service.with_name(name) for name in IMAGES.values()}
    return others | {"service": arguments.service, "quorate": arguments.quorate}


def run(plane: ControlPlane, logs: Path, name: str) -> bool:
    start = time.monotonic()
    try:
        with closing(Deployment(plane, name.replace("_", "-"), logs)) as service:
            if name in anchored_scenarios.SCENARIOS:
                service.disable_recovery()
            if name in recovery_scenarios.SCENARIOS:
                service.start_traffic()
            SCENARIOS[name](service)
        assert not service.kubelet.failures, "\n".join(service.kubelet.failures)
        history = service.history()
        # The unchanged example prints no history, so its scenario never settles.
        if service.origins:
            history.check(service.origins)
        assert not service.unexpected_warnings, "\n".join(sorted(service.unexpected_warnings))
    except Exception:
        print(f"FAILED {name}\n{traceback.format_exc()}", flush=True)
        return False
    figures = f"{len(service.kubelet.pods)} pods, {len(history.bills)} turns at the lock"
    if service.traffic:
        figures += f", {service.traffic.answers} prices, {len(service.traffic.tokens)} orders"
    figures = "; ".join([figures, *service.figures])
    print(f"ok {name}: {time.monotonic() - start:.0f} s, {figures}", flush=True)
    return True


if __name__ == "__main__":
    main()
