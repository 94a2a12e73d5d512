"""The events of docs/anchors.md, without `recover_after`.

Each scenario begins with a first start. `Deployment.settle` checks the history of holders, and
that the tree was kept unless the scenario expects a new one.
"""

import math
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, nullcontext
from copy import deepcopy
from functools import partial

from deployment import ANNOTATION, Deployment
from kubelet import Pod
from sandbox import ALL_PODS

# Longer than any wait after which an instance may found a cluster.
PATIENCE_SECONDS = 35


def updates(service: Deployment, replicas: int) -> None:
    service.start(replicas)
    with no_failed_request(service) if service.traffic else nullcontext():
        service.update()
        service.settle()
    service.change(strategy={"rollingUpdate": {"maxSurge": 0, "maxUnavailable": 1}})
    service.update()
    service.settle()
    expect_no_late_warning(service)


def scaling(service: Deployment, sizes: list[int]) -> None:
    service.start(sizes[0])
    for replicas in sizes[1:]:
        service.change(replicas=replicas)
        service.settle()
    expect_no_late_warning(service)


def scale_to_zero(service: Deployment, replicas: int) -> None:
    service.start(replicas)
    service.change(replicas=0)
    service.until("the end of all pods", lambda: not service.pods())
    # Applying the file again must keep the record, or the tokens would start again.
    service.apply(replicas)
    service.settle(founded="empty")


def recreate(service: Deployment) -> None:
    service.start()
    service.change(strategy={"type": "Recreate", "rollingUpdate": None})
    service.update()
    service.settle(founded="empty")


def short_grace_period(service: Deployment) -> None:
    """The last instance records its stop within 15 s, with a shorter `leave_on_stop`."""
    service.set_value("terminationGracePeriodSeconds", 15)
    service.set_value("shutdownDelaySeconds", 0)
    service.add_variable("LEAVE_SECONDS", 10)
    scale_to_zero(service, 3)


def bad_image(service: Deployment) -> None:
    """The successor of the only replica joins, and then fails before it passes its probe."""
    service.start(1)
    [old] = service.pods()
    good = deepcopy(service.values)
    with uninterrupted(service):
        service.set_value("readinessProbe.httpGet.path", "/missing")
        service.apply(1)
        service.until("a new pod", lambda: len(service.pods()) == 2)
        new = service.pods()[1]
        service.until("it to join", lambda: new.http("GET", "/quorum")[0] == 200)
        service.kubelet.restart_seconds = math.inf
        new.crash()
        service.throughout(PATIENCE_SECONDS, "the old pod serves", lambda: old.is_ready)
        service.values = good
        service.apply(1)
        service.settle()


def drain(service: Deployment) -> None:
    service.start()
    pods = service.pods()
    for pod in pods:
        service.until("an eviction", partial(service.evict, pod))
    await_replacement(service, pods)
    service.settle()
    # A deletion ignores the budget, so a majority stops at once.
    pods = service.pods()[:2]
    service.kubectl("delete", "pod", "--wait=false", *(pod.name for pod in pods))
    await_replacement(service, pods)
    service.settle()


def container_restarts(service: Deployment) -> None:
    service.start()
    for choose in service.raft_leader, service.job_leader:
        restart(service, [choose()])
        service.settle()


def crash_loop(service: Deployment) -> None:
    service.start()
    for seconds in 0, 1, 3, 6:
        time.sleep(seconds)
        restart(service, service.pods())
    service.settle()


def minority_killed(service: Deployment) -> None:
    service.start()
    # The second loss ends the quorum unless the first vote has moved.
    for choose in service.job_leader, service.raft_leader:
        lose(service, [choose()])
        service.settle()


def majority_killed(service: Deployment) -> None:
    service.start()
    survivor, *others = service.pods()
    lose(service, others)
    expect_wait_for_rescue(service)
    # The command must find the survivor from an empty instance.
    empty = next(pod for pod in service.pods() if pod is not survivor)
    expect_rescue(service, empty)
    service.settle(founded="survivor")


def all_killed(service: Deployment) -> None:
    service.start()
    lose(service, service.pods())
    expect_wait_for_rescue(service)
    pod = service.pods()[0]
    refused = service.rescue(pod)
    assert refused.returncode != 0 and "--allow-empty" in refused.stderr, refused
    expect_rescue(service, pod, "--allow-empty")
    service.settle(founded="empty")


def restart_after_rescue(service: Deployment) -> None:
    """A container that has missed a rescue joins its cluster's successor."""
    service.start()
    absent, *others = service.pods()
    absent.sandbox.block(peers=[ALL_PODS], ports=[service.plane.port])
    lose(service, others)
    await_unready(service)
    replacements = [pod for pod in service.pods() if pod is not absent]
    expect_rescue(service, replacements[0], "--allow-empty")
    service.await_work(replacements)
    restart(service, [absent])
    absent.sandbox.block()
    service.settle(founded="empty")


def anchor_down(service: Deployment) -> None:
    service.start()
    old = service.pods()
    service.set_anchor_reachable(False)
    service.update()
    service.until("a new pod", lambda: len(service.pods()) == 4)
    new = service.pods()[-1]
    restart(service, [service.raft_leader()])
    service.throughout(
        PATIENCE_SECONDS,
        "the rollout waits",
        lambda: not new.is_ready and not any(pod.is_terminating for pod in old),
    )
    service.until("the reason", lambda: "anchor" in new.readiness.answer)
    service.await_work(old)
    service.set_anchor_reachable(True)
    service.settle()


def majority_cut_off(service: Deployment) -> None:
    service.start()
    alone = service.job_leader()
    majority = [pod for pod in service.pods() if pod is not alone]
    for pod in majority:
        pod.sandbox.block(peers=[alone.ip], ports=[service.plane.port])
    service.until("the minority to notice", lambda: not alone.is_ready)
    service.throughout(PATIENCE_SECONDS, "the minority waits", lambda: not alone.is_ready)
    service.await_work(majority)
    for pod in majority:
        pod.sandbox.block()
    service.settle()


def lease_deleted(service: Deployment) -> None:
    service.start()
    with uninterrupted(service):
        service.kubectl("annotate", "lease", "orders", f"{ANNOTATION}-")
        service.until("a new record", service.record)
        service.kubectl("delete", "lease", "orders")
        service.change(replicas=4)
        service.settle()


def live_cluster_rescued(service: Deployment) -> None:
    service.start()
    alone, *majority = service.pods()
    assert service.rescue(alone, "--allow-empty").returncode != 0, "a leader answers"
    alone.sandbox.block(peers=[pod.ip for pod in majority])
    service.until("the minority to notice", lambda: not alone.is_ready)
    assert service.rescue(alone, "--allow-empty").returncode != 0, "the record is being renewed"
    alone.sandbox.block()
    service.settle()


def cloned_namespace(service: Deployment) -> None:
    """Pods with a copy of the record can reach the original cluster, and must leave it alone."""
    service.start()
    with closing(Deployment(service.plane, "clone", service.logs)) as clone:
        clone.values = service.values
        clone.apply(replicas=0)
        copy_lease(service, clone)
        clone.change(replicas=3)
        await_unready(clone)
        clone.throughout(
            PATIENCE_SECONDS,
            "the clone waits",
            lambda: not any(pod.is_ready for pod in clone.pods()),
        )
        clone.kubectl("annotate", "lease", "orders", f"{ANNOTATION}-")
        clone.settle(founded="empty")
        service.settle()
        assert service.status(service.pods()[0])["members"] == 3


def copy_lease(original: Deployment, clone: Deployment) -> None:
    metadata = {"name": "orders", "annotations": {ANNOTATION: original.record()}}
    clone.plane.request("PUT", clone.lease, {"metadata": metadata})


@contextmanager
def uninterrupted(service: Deployment) -> Iterator[None]:
    """Checks that the leader's job keeps its term. The block must end with `settle`."""
    before = service.history().claims["leader"][-1]
    yield
    after = service.history().claims["leader"][-1]
    assert before.token == after.token, f"the job was interrupted: {before}, then {after}"


@contextmanager
def no_failed_request(service: Deployment, replaces_pods: bool = True) -> Iterator[None]:
    """Checks that every request succeeds, also at the pods that the block terminates."""
    traffic = service.traffic

    def await_responses() -> None:
        # A request to a pod that is gone fails only after its timeout.
        prices, orders = traffic.answers, len(traffic.tokens)
        service.until("prices", lambda: traffic.answers > prices)
        service.until("an order", lambda: len(traffic.tokens) > orders)

    await_responses()
    traffic.failed_orders.clear()
    traffic.failed_prices.clear()
    traffic.late_answers = 0
    yield
    await_responses()
    assert not traffic.failures(), f"requests have failed: {traffic.failures()}"
    assert traffic.late_answers or not replaces_pods, "no request has reached a terminating pod"
    service.figures.append(f"{traffic.late_answers} prices from terminating pods")


def restart(service: Deployment, pods: list[Pod]) -> None:
    starts = {pod: pod.starts for pod in pods}
    for pod in pods:
        pod.crash()
    service.until("the restart", lambda: all(pod.starts > starts[pod] for pod in pods))


def lose(service: Deployment, pods: list[Pod]) -> None:
    for pod in pods:
        pod.lose()
    await_replacement(service, pods)


def await_replacement(service: Deployment, pods: list[Pod]) -> None:
    service.until("the end of the pods", lambda: set(pods).isdisjoint(service.pods()))
    replicas = service.plane.request("GET", service.path)["spec"]["replicas"]
    service.until("their replacements", lambda: len(service.pods()) == replicas)


def await_unready(service: Deployment) -> None:
    service.until(
        "three unready pods", lambda: [pod.is_ready for pod in service.pods()] == [False] * 3
    )


def expect_no_late_warning(service: Deployment) -> None:
    # A member reports an unreachable peer only after half a minute.
    time.sleep(PATIENCE_SECONDS)
    service.expect_no_warning()


def expect_wait_for_rescue(service: Deployment) -> None:
    # A survivor may hold its claims until its TTL has passed.
    expired = time.time() + 10

    def is_idle() -> bool:
        history = service.history()
        return not any(history.holders_since(claim, expired) for claim in history.claims)

    service.throughout(PATIENCE_SECONDS, "no job runs", is_idle)
    service.until(
        "every pod to name the remedy",
        lambda: all("rescue" in answer for answer in service.answers().values()),
    )


def expect_rescue(service: Deployment, pod: Pod, *flags: str) -> None:
    result = service.rescue(pod, *flags)
    assert result.returncode == 0, result


# The longest come first, so that concurrent scenarios end at about the same time.
SCENARIOS: dict[str, Callable[[Deployment], None]] = {
    **{f"updates_{count}": partial(updates, replicas=count) for count in (5, 3, 1)},
    "majority_killed": majority_killed,
    "all_killed": all_killed,
    "restart_after_rescue": restart_after_rescue,
    "anchor_down": anchor_down,
    "cloned_namespace": cloned_namespace,
    "scaling": partial(scaling, sizes=[3, 5, 1, 5, 3, 1, 2, 3]),
    "majority_cut_off": majority_cut_off,
    "minority_killed": minority_killed,
    "drain": drain,
    **{f"scale_to_zero_{count}": partial(scale_to_zero, replicas=count) for count in (5, 3, 1)},
    "recreate": recreate,
    "bad_image": bad_image,
    "short_grace_period": short_grace_period,
    "crash_loop": crash_loop,
    "container_restarts": container_restarts,
    "live_cluster_rescued": live_cluster_rescued,
    "lease_deleted": lease_deleted,
    # It needs as much CPU time as six others.
    "scaling_20": partial(scaling, sizes=[1, 20, 1]),
}
