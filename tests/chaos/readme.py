"""Runs the cluster of the README as it is written there, on three machines."""

import os
import re
import subprocess
from pathlib import Path

from common import require, run, stays, until
from machine import Machine
from world import World

HERE = Path(__file__).parent
READY = "the cluster is ready"


def readme_cluster(world: World) -> None:
    """The README's cluster starts only when asked, admits no stranger, and keeps its data."""
    readme = (HERE.parents[1] / "README.md").read_text()
    program, script = re.findall(r"```rust,no_run\n(.*?)```.*?```sh\n(.*?)```", readme, re.S)[0]
    require((HERE / "readme.rs").read_text().endswith(program), "readme.rs must equal the README")
    create_secret, _, found = script.splitlines()

    world.create_cluster()
    machines = world.founders
    share_etc(world)
    hosts = [f"{machine.ip} orders-{number}\n" for number, machine in enumerate(machines)]
    Path("/etc/hosts").write_text("".join(hosts))
    path = f"{Path(world.program('quorate')).parent}:{os.environ['PATH']}"

    def shell(machine: Machine, line: str) -> subprocess.CompletedProcess[str]:
        command = [*machine.nsenter, *on_own_disk(machine, line)]
        return subprocess.run(command, env={"PATH": path}, capture_output=True, text=True)

    def succeed(machine: Machine, line: str) -> str:
        result = shell(machine, line)
        require(result.returncode == 0, f"{line}: {result.stderr}")
        return result.stdout

    def start_all() -> None:
        for machine in machines:
            machine.spawn(*on_own_disk(machine, f"exec {world.program('readme')}"))

    def kill_all() -> None:
        for machine in machines:
            machine.kill()

    def count_ready() -> int:
        logs = [(world.directory / f"{machine.name}.log").read_text() for machine in machines]
        return "".join(logs).count(READY)

    succeed(machines[0], create_secret)
    start_all()
    require(stays(8, lambda: count_ready() == 0), "the founders have started by themselves")
    succeed(machines[1], found)
    require(until(30, lambda: count_ready() == 3), "the cluster has not started")

    stranger = "quorate --connect orders-0:7001"
    owner = f"{stranger} --secret-file /etc/orders.secret"
    succeed(machines[2], f"{owner} set /value kept")
    succeed(machines[2], f"{owner} backup /var/lib/backup")
    require(shell(machines[2], f"{stranger} get /value").returncode != 0, "a stranger has read")

    kill_all()
    start_all()
    require(until(30, lambda: count_ready() == 6), "the cluster has not restarted")
    require(succeed(machines[2], f"{owner} get /value").strip() == "kept", "the value is lost")

    kill_all()
    for machine in machines:
        machine.wipe()
    start_all()
    require(stays(8, lambda: count_ready() == 6), "founders without their disks have started")


def share_etc(world: World) -> None:
    """Gives all machines one writable copy of /etc, which ends with the run's mount namespace."""
    layers = world.directory / "etc"
    layers.mkdir()
    run("mount", "-t", "tmpfs", "tmpfs", layers)
    for name in "upper", "work":
        (layers / name).mkdir()
    options = f"lowerdir=/etc,upperdir={layers}/upper,workdir={layers}/work"
    run("mount", "-t", "overlay", "overlay", "-o", options, "/etc")


def on_own_disk(machine: Machine, line: str) -> list[str]:
    """Returns the command that runs a line of shell with the machine's directory as /var/lib."""
    machine.data.mkdir(exist_ok=True)
    return ["unshare", "--mount", "sh", "-c", f"mount --bind {machine.data} /var/lib && {line}"]
