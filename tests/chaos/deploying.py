"""Scenarios that follow the procedures in docs/deploying.md and docs/operating.md.

They emulate Kubernetes: a pod has a new address at each start and a DNS record only while it runs,
all pods share a secret, and the orchestrator sees only the HTTP probes.
"""

import os
import subprocess
from time import monotonic as now

from common import Failure, require, stays, until
from machine import MEMBER_PORT, PROBE_PORT, Machine
from readme import readme_cluster
from world import World

# The preStop hook of the StatefulSet.
PRE_STOP = [
    "curl", "-sf", "--retry", "75", "--retry-delay", "1", "--retry-max-time", "75",
    "-X", "POST", f"http://127.0.0.1:{PROBE_PORT}/may_stop",
]


def first_start(world):
    """With `tests/programs/service` itself: founders wait for each other; a learner can leave."""
    def start_service(pod, *arguments):
        pod.in_dns = True
        listen = f"0.0.0.0:{MEMBER_PORT}"
        pod.spawn(world.program("service"), listen, pod.data, world.founder_list(), *arguments)

    world.create_cluster(learners=1)
    first, *others = world.founders
    for pod in others:
        pod.in_dns = False

    start_service(first)
    first.await_probe("/alive")

    def names_missing_founder():
        status, reason = first.probe("/ready")
        return status == 503 and f"{others[0].host}:{MEMBER_PORT}" in reason

    require(until(30, names_missing_founder), f"unexpected readiness: {first.probe('/ready')}")
    require(stays(2, lambda: first.probe("/alive")[0] == 200), "a waiting founder must be alive")

    for pod in others:
        start_service(pod)
    start_service(world.learners[0], "leave")
    for pod in world.members:
        pod.await_probe("/ready")
    await_voters(world)
    for pod in world.learners[0], first:
        pre_stop(pod)
        pod.stop()


def complete_service(world: World) -> None:
    """The service of docs/service.md takes orders through an update and the loss of a founder."""
    tokens = [0]

    def start_service(pod: Machine, *arguments: str) -> None:
        listen = f"0.0.0.0:{MEMBER_PORT}"
        command = [world.program("orders"), listen, pod.data, world.founder_list(), *arguments]
        pod.spawn(*command)

    def order(pod: Machine) -> None:
        pod.await_probe("/quorum")
        url = "http://127.0.0.1:8000/orders/acme"
        curl = ["curl", "-sf", "--retry", "30", "--retry-delay", "1", "--noproxy", "*"]
        tokens.append(int(subprocess.check_output([*pod.nsenter, *curl, "-X", "POST", url])))
        require(tokens[-1] > tokens[-2], f"the fencing tokens must grow: {tokens}")

    world.create_cluster(learners=1)
    [learner] = world.learners
    for pod in world.founders:
        start_service(pod)
    start_service(learner, "leave")
    world.founders[0].await_probe("/alive")
    subprocess.run([world.program("quorate"), "init", "--data", world.founders[0].data], check=True)
    for pod in world.members:
        order(pod)
    for pod in world.founders:
        pre_stop(pod)
        pod.stop()
        start_service(pod)
        order(pod)
    world.founders[0].kill()
    order(learner)
    learner.stop()


def rolling_update(world):
    """A Deployment scales up, the StatefulSet is updated, and the Deployment scales down."""
    deploy(world, learners=3)
    began = now()
    update_all(reversed(world.founders))
    # A permission to stop expires after 60 s, and no pod should have had to wait for that.
    require(now() - began < 60, f"the rolling update took {now() - began:.0f} s")
    await_voters(world)

    while world.learners:
        stop_pod(world.learners.pop())
    world.verify("scaling down")


def empty_disk(world):
    """A founder that restarts with an empty disk becomes a voter again."""
    deploy(world)
    pod = world.founders[1]
    kill_pod(pod)
    pod.wipe()
    start_pod(pod)
    await_voters(world)
    world.verify("a start with an empty disk")


def replace_founder(world):
    """A founder is replaced by one with another name, and leaves."""
    deploy(world, learners=1)
    change_voters(world, [*world.founders[:-1], add_pod(world)])
    world.verify("the old founder left")


def replace_dead_founder(world):
    """A founder that is permanently down is replaced by one with another name."""
    deploy(world, learners=1)
    *kept, old = world.founders
    kill_pod(old)
    change_voters(world, [*kept, add_pod(world)])
    world.verify("the new founder started")


def resize(world):
    """The cluster grows from three founders to five, and shrinks to three again."""
    deploy(world, learners=1)
    three = world.founders
    change_voters(world, [*three, add_pod(world), add_pod(world)])
    change_voters(world, three)
    world.verify("two founders left")


def restart_all(world):
    """All pods are killed, and restart at new addresses."""
    deploy(world)
    for pod in world.founders:
        kill_pod(pod)
    for pod in world.founders:
        start_pod(pod)
    world.verify("all pods restarted")


def lost_quorum(world):
    """Two of three disks are lost. No second cluster forms, and a rescue restores service."""
    deploy(world)
    # The leader has every acknowledged write, so the history must pass all checks afterwards.
    survivor = world.leader()
    lost = world.followers()
    for pod in lost:
        kill_pod(pod)
        pod.wipe()
    for pod in lost:
        start_pod(pod)

    def none_is_ready():
        return all(pod.probe("/ready")[0] == 503 for pod in world.founders)

    require(until(30, none_is_ready), "a pod is ready without a quorum, or does not answer")
    require(stays(15, none_is_ready), "a pod became ready without a rescue")

    addresses = " ".join(f"{pod.host}:{MEMBER_PORT}" for pod in lost)
    (survivor.data / "RESCUE").write_text(f"{addresses}\n")
    await_voters(world, seconds=90)
    world.verify("the rescue")


def deploy(world, learners=0):
    """Starts the StatefulSet, and then a Deployment of learners."""
    world.start_cluster()
    for _ in range(learners):
        pod = world.add_learner()
        pod.leaves_on_stop = True
        pod.start()
    for pod in world.learners:
        pod.await_probe("/ready")
    await_voters(world)


def add_pod(world):
    pod = world.add_machine("founder")
    pod.in_dns = False
    return pod


def start_pod(pod):
    pod.in_dns = True
    pod.start()


def stop_pod(pod):
    pod.stop()
    release_address(pod)


def kill_pod(pod):
    pod.kill()
    release_address(pod)


def release_address(pod):
    pod.in_dns = False
    pod.move()


def pre_stop(pod):
    """Runs the preStop hook, which must grant permission."""
    # A pod would not inherit the proxy settings of the machine that runs the test.
    hook = subprocess.run([*pod.nsenter, *PRE_STOP, "--noproxy", "*"], stdout=subprocess.DEVNULL)
    if hook.returncode != 0:
        raise Failure(f"{pod.name} was not allowed to stop: {pod.probe('/may_stop')}")


def update_all(pods):
    """Replaces one pod at a time, as a rolling update does."""
    for pod in pods:
        pre_stop(pod)
        stop_pod(pod)
        start_pod(pod)
        pod.await_probe("/ready")


def retire(pod):
    """Stops a former founder with `leave`, without which it would remain a learner for a while."""
    pod.leaves_on_stop = True
    update_all([pod])
    stop_pod(pod)


def change_voters(world, pods):
    """Follows the four steps of "Changing the voters" in docs/operating.md."""
    former, world.founders = world.founders, pods
    for pod in pods:
        if pod not in former:
            start_pod(pod)

    voters = world.founder_list()
    command = [world.program("quorate"), "--connect", voters, "members", "set-voters"]
    command += voters.split(",")
    environment = world.environment | {"PATH": os.environ["PATH"]}
    subprocess.run([*pods[0].nsenter, *command], env=environment, check=True, timeout=120)
    await_voters(world)

    for pod in former:
        if pod not in pods and pod.is_running():
            retire(pod)
    update_all(pod for pod in pods if pod in former)
    await_voters(world)


def await_voters(world, seconds=30):
    """Waits until all founders are voters, and no learner is."""
    for pod in world.founders:
        pod.await_probe("/votes", seconds)
    for pod in world.learners:
        is_learner = until(seconds, lambda: "not this one" in pod.probe("/votes")[1])
        require(is_learner, f"{pod.name} must be a learner: {pod.probe('/votes')}")


SCENARIOS = [
    readme_cluster,
    first_start,
    complete_service,
    rolling_update,
    empty_disk,
    replace_founder,
    replace_dead_founder,
    resize,
    restart_all,
    lost_quorum,
]
