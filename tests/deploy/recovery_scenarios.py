"""The events of docs/anchors.md, with `recover_after` and under HTTP traffic.

No scenario calls a rescue. Each uses the chart's defaults, unless a value is its subject.

The times of a tie-break, of the loss of all voters and of a crash loop are checked. Other pauses
are only reported, because they depend on the load of the machine. The simulator checks their
bounds.
"""

import math
import re
import select
import signal
import socket
import statistics
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager
from functools import partial
from itertools import chain, pairwise

import anchored_scenarios
from anchored_scenarios import (
    PATIENCE_SECONDS,
    await_replacement,
    copy_lease,
    lose,
    restart,
    uninterrupted,
)
from deployment import MANIFEST, Deployment
from kubelet import HTTP_PORT, NODES, Pod, real_back_offs
from postgres import Postgres
from sandbox import HOST, HOST_IPV6

# The chart's defaults, and the wait of a new pod that follows from them.
RECOVER_AFTER_SECONDS = 20
OUTLAST_SECONDS = 60
LONGER_WAIT_SECONDS = 90
# The limits of the manual.
TIE_BREAK_SECONDS = 3
ALL_LOST_SECONDS = 105
CRASH_LOOP_SECONDS = 120
# A bad image crashes once it has had a quorum for long enough to renew the record. Without a
# quorum, it crashes at the end of its life.
BRIEF_QUORUM_SECONDS = 3
BRIEF_LIFE_SECONDS = 10
# A pod that takes orders for this long does not depend on such a brief return.
STEADY_SECONDS = 12


def kills(service: Deployment) -> None:
    service.start()
    with measured(service, "the holder"):
        lose(service, [service.job_leader()])
        service.settle()
    with measured(service, "a majority"), recovery(service, "survivor"):
        lose(service, service.pods()[1:])
    with measured(service, "all"), recovery(service, "empty"):
        lose(service, service.pods())


def all_voters_lost(service: Deployment, replicas: int) -> None:
    """The new pods must wait for as long as the old ones could go on without the anchor."""
    service.start(replicas)
    await_renewal(service)
    old = service.pods()
    lost = time.time()
    with measured(service), recovery(service, "empty"):
        lose(service, old)
        served = await_service(service, old, replicas) - lost
    names = {pod.name for pod in old}
    holdings = chain(*service.history().claims.values())
    waited = min(held.at for held in holdings if held.pod not in names) - lost
    assert waited >= OUTLAST_SECONDS, f"a new pod held a claim after only {waited:.1f} s"
    expect_service_within(service, served, ALL_LOST_SECONDS)


def await_service(service: Deployment, old: list[Pod], count: int = 1) -> float:
    """Returns the time from which `count` new pods have been ready, and have kept taking orders."""
    since: dict[Pod, float] = {}

    def steady() -> list[float]:
        return sorted(start for start in since.values() if start + STEADY_SECONDS <= time.time())

    def have_served() -> bool:
        for pod in set(service.pods()).difference(old):
            if pod.is_ready and takes_order(pod):
                since.setdefault(pod, time.time())
            else:
                since.pop(pod, None)
        return len(steady()) >= count

    service.until("new pods to serve", have_served)
    return steady()[count - 1]


def expect_service_within(service: Deployment, seconds: float, limit: int) -> None:
    service.figures.append(f"new pods served after {seconds:.1f} s")
    assert seconds <= limit, f"new pods served only after {seconds:.1f} s"


def takes_order(pod: Pod) -> bool:
    """Places an order of a new customer, whose lock is free."""
    return pod.http("POST", f"/orders/{time.time_ns()}", HTTP_PORT)[0] == 200


def node_with_two_voters(service: Deployment) -> None:
    service.kubelet.nodes = NODES[:2]
    service.start()
    pods = [pod for pod in service.pods() if pod.node == NODES[0]]
    assert len(pods) == 2
    service.kubelet.nodes = NODES[1:2]
    with measured(service), recovery(service, "survivor"):
        lose(service, pods)


def one_of_two(service: Deployment, is_holder: bool) -> None:
    """The lost pod is the Raft leader once, and the follower once."""
    service.start(2)
    for loses_raft_leader in True, False:
        holder = service.job_leader()
        [leader] = [
            pod for pod in service.pods() if (pod is holder) == (is_holder == loses_raft_leader)
        ]
        transfer_leadership(service, leader)
        lose_one_of_two(service, is_holder)


def lose_one_of_two(service: Deployment, is_holder: bool) -> None:
    """Checks that the other pod goes on with its cluster, its orders and any job that it has."""
    holder = service.job_leader()
    [lost] = [pod for pod in service.pods() if (pod is holder) == is_holder]
    [survivor] = [pod for pod in service.pods() if pod is not lost]
    earlier = metric(survivor, "quorate_tie_breaks_total")
    # The replacement must not join until the status has shown that the survivor is alone.
    service.kubelet.blocked_ports = [service.plane.port]

    with ExitStack() as checks:
        checks.enter_context(measured(service, "the job") if is_holder else uninterrupted(service))
        lost.lose()
        pause = longest_pause_of_orders(survivor)
        assert service.status(survivor)["depends_on_one_voter"]
        assert "depends on one voter" in service.ask(survivor, "status")
        await_replacement(service, [lost])
        service.set_anchor_reachable(True)
        service.settle()

    service.figures.append(f"orders paused for {pause:.1f} s")
    assert pause <= TIE_BREAK_SECONDS, f"the survivor took no order for {pause:.1f} s"
    assert metric(survivor, "quorate_tie_breaks_total") == earlier + 1
    assert "going on without the other of two voters" in survivor.log.read_text()
    assert not service.status(survivor)["depends_on_one_voter"]
    service.history().check_no_write_lost()


def longest_pause_of_orders(pod: Pod) -> float:
    """Places orders of new customers for over a TTL. Returns the longest time without one."""
    times = [time.monotonic()]
    while time.monotonic() < times[0] + 12:
        if takes_order(pod):
            times.append(time.monotonic())
        time.sleep(0.05)
    return max(later - earlier for earlier, later in pairwise([*times, time.monotonic()]))


def transfer_leadership(service: Deployment, pod: Pod) -> None:
    """Makes `pod` the Raft leader of two, by taking the anchor from the other for a while."""
    leader = service.raft_leader()
    if leader is not pod:
        leader.sandbox.block(ports=[service.plane.port])
        service.until("the handover", lambda: service.raft_leader() is pod)
        leader.sandbox.block()
        # A call that hangs is given up only after 5 s.
        time.sleep(10)
        service.settle()


def only_replica(service: Deployment) -> None:
    service.start(1)
    with measured(service), recovery(service, "empty"):
        lose(service, service.pods())


def killed_in_shutdown(service: Deployment, grace: int, hook: int = 0) -> None:
    """The only replica is killed while it waits for a successor, for which there is no node."""
    service.set_value("terminationGracePeriodSeconds", grace)
    if hook:
        service.set_value("shutdownDelaySeconds", hook)
    service.start(1)
    [pod] = service.pods()
    service.kubelet.allows_failures = True
    service.change(replicas=0)
    service.until("the end of the pod", lambda: not service.pods())
    assert pod.exit_codes == [-signal.SIGKILL], pod.exit_codes
    service.kubelet.allows_failures = False
    with measured(service, "the shutdown and the start"):
        service.change(replicas=1)
        service.settle(founded="empty")
    # The old pod has said in the record that it is idle, so the new one needs no recovery.
    assert not any("recovering automatically" in line for line in service.warnings())


def crash_loop_fixed(service: Deployment, replicas: int) -> None:
    """A bad image fails only after its rollout, and the fix arrives during a long back-off."""
    service.start(replicas)
    service.update()
    service.settle()
    await_renewal(service)
    old = service.pods()
    service.kubelet.restart_seconds = math.inf
    with measured(service), recovery(service, "empty"):
        for pod in old:
            pod.crash()
        fixed = time.time()
        service.update()
        served = await_service(service, old) - fixed
    expect_service_within(service, served, CRASH_LOOP_SECONDS)


def crash_loop_with_returns(service: Deployment, replicas: int, back_off: int) -> None:
    """The old pods regain a quorum at each restart. The fix arrives as a `back_off` begins."""
    service.start(replicas)
    await_renewal(service)
    old = service.pods()
    with crashing(service, old, back_off) as returns:
        service.until("the back-off", lambda: all(len(pod.exit_codes) >= 2 for pod in old))
        assert returns, "the old pods have not regained a quorum"
        fixed = time.time()
        service.update()
        served = await_service(service, old) - fixed
        service.until("the rollout", service.is_rolled_out)
    later_returns = sum(at > fixed for at in returns)
    service.figures.append(f"{later_returns} restarts regained a quorum after the fix")
    service.figures.append(f"rolled out after {time.time() - fixed:.0f} s")
    expect_service_within(service, served, CRASH_LOOP_SECONDS)
    assert all(pod.starts == 1 for pod in service.pods()), "a fixed pod has restarted"
    service.await_work(service.pods())
    # Whether the tree is kept depends on whether a fixed pod has joined during a return.
    service.origins = service.history().origins()


@contextmanager
def crashing(service: Deployment, pods: list[Pod], back_off: int) -> Iterator[list[float]]:
    """Crashes `pods` now, and soon after each restart. Collects the times of their quorums."""
    returns: list[float] = []
    ended = threading.Event()

    def crash_after_each_start(pod: Pod) -> None:
        pod.crash()
        while not ended.wait(0.2):
            if pod.was_killed:
                continue
            end = time.monotonic() + BRIEF_LIFE_SECONDS
            while time.monotonic() < end and not ended.wait(0.2):
                if has_quorum(pod):
                    returns.append(time.time())
                    ended.wait(BRIEF_QUORUM_SECONDS)
                    break
            pod.crash()

    # A pod may crash while it terminates.
    service.kubelet.allows_failures = True
    for pod in pods:
        pod.back_offs = real_back_offs(back_off)
    threads = [service.kubelet.spawn(partial(crash_after_each_start, pod)) for pod in pods]
    try:
        yield returns
    finally:
        ended.set()
        for thread in threads:
            thread.join()
    service.kubelet.allows_failures = False


def majority_cut_off(service: Deployment) -> None:
    """The holder is in the majority, which keeps running and getting orders."""
    service.start()
    leaders = service.job_leader(), service.raft_leader()
    alone = next(pod for pod in service.pods() if pod not in leaders)
    majority = [pod for pod in service.pods() if pod is not alone]
    with measured(service), recovery(service, "survivor"):
        for pod in majority:
            pod.sandbox.block(peers=[alone.ip], ports=[service.plane.port])
        service.await_work([alone])
        service.throughout(10, "the majority waits", lambda: not any(map(has_quorum, majority)))
        for pod in majority:
            pod.sandbox.block()


def leader_without_anchor(service: Deployment) -> None:
    service.start()
    leader = service.raft_leader()
    with uninterrupted(service):
        leader.sandbox.block(ports=[service.plane.port])
        time.sleep(LONGER_WAIT_SECONDS)
        assert service.raft_leader() is not leader
        service.settle()


def anchor_down(service: Deployment, outlasts: bool) -> None:
    if not outlasts:
        service.set_value("cluster.outlastOutageSeconds", 0)
    service.start()
    with uninterrupted(service):
        service.set_anchor_reachable(False)
        time.sleep(7)
        service.set_anchor_reachable(True)
        time.sleep(RECOVER_AFTER_SECONDS)
        service.settle()
    service.set_anchor_reachable(False)
    wait = LONGER_WAIT_SECONDS if outlasts else RECOVER_AFTER_SECONDS
    expect_wait_for_anchor(service, service.pods(), wait)
    service.set_anchor_reachable(True)
    service.settle()
    service.until("the end of the alert", lambda: not any(map(waits_for_anchor, service.pods())))


def api_server_stopped(service: Deployment, replicas: int) -> None:
    """No order fails and no job moves, during the outage or after it."""
    service.start(replicas)
    await_renewal(service)
    traffic = service.traffic
    earlier_failures = len(traffic.failed_orders)

    def has_no_failure() -> bool:
        failures = traffic.failed_orders[earlier_failures:]
        assert not failures, f"orders have failed: {failures}"
        return True

    with uninterrupted(service):
        stopped = time.monotonic()
        with service.plane.outage():
            earlier_orders = len(traffic.tokens)
            service.throughout(2 * RECOVER_AFTER_SECONDS, "no order fails", has_no_failure)
            service.await_work(service.pods())
            remaining = max(map(outage_remaining, service.pods()))
            assert 0 < remaining < OUTLAST_SECONDS, f"the cluster claims {remaining} s more"
            time.sleep(max(0, stopped + OUTLAST_SECONDS - time.monotonic()))
            orders = len(traffic.tokens) - earlier_orders
        # The start of the API server adds to the outage.
        outage = time.monotonic() - stopped
        service.note(f"the API server is ready after {outage:.0f} s")
        await_renewal(service)
        service.throughout(RECOVER_AFTER_SECONDS, "no order fails", has_no_failure)
        service.settle()
    assert has_no_failure()
    assert orders, "no order was placed during the outage"
    assert any("runs without its anchor" in line for line in service.warnings())
    assert not any(map(outage_remaining, service.pods()))
    service.history().check_no_write_lost()
    service.figures.append(f"{orders} orders without the API server, back after {outage:.0f} s")


def anchor_only_for_new_pods(service: Deployment) -> None:
    """The new pod must not start an empty tree while the old ones answer."""
    service.start()
    old = service.pods()
    for pod in old:
        pod.sandbox.block(ports=[service.plane.port])
    service.update()
    expect_wait_for_anchor(service, old)
    # The old pods cannot record their stop.
    service.kubelet.allows_failures = True
    service.kubectl("delete", "pod", "--wait=false", *(pod.name for pod in old))
    service.settle(founded="empty")


def cloned_namespace(service: Deployment) -> None:
    service.start()
    clone = Deployment(service.plane, "recovering-clone", service.logs)
    with closing(clone), uninterrupted(service):
        copy_lease(service, clone)
        clone.apply(replicas=1)
        clone.until("a pod", clone.pods)
        [pod] = clone.pods()
        patience = LONGER_WAIT_SECONDS + PATIENCE_SECONDS
        clone.throughout(patience, "the clone waits", lambda: not pod.is_ready)
        pod.sandbox.block(peers=[original.ip for original in service.pods()])
        clone.settle(founded="empty")
        pod.sandbox.block()
        clone.settle()
        service.settle()
        assert service.status(service.pods()[0])["members"] == 3


def option_changed(service: Deployment) -> None:
    service.start(1)
    for change, seconds in ("=60", 60), ("=off", None), ("=20", 20):
        service.kubectl("set", "env", "deployment/orders", f"RECOVER_AFTER_SECONDS{change}")
        service.settle()
        await_setting(service, seconds)


def postgres_kills(service: Deployment) -> None:
    with database(service):
        kills(service)


def postgres_restarts(service: Deployment) -> None:
    with database(service) as server:
        service.start()
        with uninterrupted(service):
            server.crash()
            server.start()
            time.sleep(RECOVER_AFTER_SECONDS)
            service.settle()
        server.crash()
        expect_wait_for_anchor(service, service.pods())
        server.start()
        service.settle()


def postgres_address_hangs(service: Deployment) -> None:
    """The first address of the database's name accepts connections, and never responds."""
    hosts = f"{HOST_IPV6} database\n{HOST} database\n"
    service.kubelet.files = {"/etc/hosts": hosts, "/etc/host.conf": "multi on\n"}
    with (
        database(service, "database") as server,
        socket.create_server((HOST_IPV6, server.port), family=socket.AF_INET6) as frozen,
    ):
        service.start(1)
        assert select.select([frozen], [], [], 0)[0], "the first address was not tried"


def fast_takeover(service: Deployment) -> None:
    """Measures the time from a kill of the holder to the next holder, by the holder's Raft role."""
    service.add_variable("TAKEOVER_SECONDS", 0.5)
    # A busy machine causes warnings about this TTL.
    service.apply()
    service.settle(founded="empty")
    times: dict[str, list[float]] = {"leader": [], "follower": []}
    # The job goes round the pods, so it reaches the Raft leader at least every third time.
    for _ in range(15):
        holder = service.job_leader()
        role = "leader" if service.raft_leader() is holder else "follower"
        killed = time.time()
        restart(service, [holder])
        service.settle()
        holdings = service.history().claims["leader"]
        taken = next(held for held in holdings if held.at > killed and held.pod != holder.name)
        times[role].append(taken.at - killed)
    assert times["leader"], "no Raft leader was killed"
    for role, seconds in times.items():
        if seconds:
            median = statistics.median(seconds)
            spread = f"{min(seconds):.2f} to {max(seconds):.2f} s, median {median:.2f} s"
            service.figures.append(f"{len(seconds)} takeovers from a {role} in {spread}")


@contextmanager
def database(service: Deployment, host: str = HOST) -> Iterator[Postgres]:
    """Makes a new PostgreSQL server the anchor, with the table of the manual."""
    with ExitStack() as cleanup:
        server = Postgres(cleanup, HOST)
        manual = (MANIFEST.parents[1] / "anchors.md").read_text()
        [setup] = re.findall(r"```sql\n(.*?)```", manual, re.DOTALL)
        server.execute(f"CREATE USER orders; {setup}")
        service.add_variable("DATABASE_URL", f"postgres://orders@{host}:{server.port}/postgres")
        service.kubelet.blocked_ports = [service.plane.port]
        yield server


@contextmanager
def measured(service: Deployment, event: str = "the event") -> Iterator[None]:
    since = time.time()
    yield
    service.figures.append(f"a pause of {service.history().longest_pause(since):.1f} s for {event}")


@contextmanager
def recovery(service: Deployment, origin: str) -> Iterator[None]:
    """Checks that the block causes one recovery, which is logged and counted."""

    def counted() -> float:
        label = f'origin="{origin}"'
        return sum(metric(pod, "quorate_recoveries_total", label) for pod in service.pods())

    def logged() -> int:
        return sum("recovering automatically" in line for line in service.warnings())

    earlier = logged()
    assert counted() == 0
    yield
    service.settle(founded=origin)
    assert (logged() - earlier, counted()) == (1, 1), (service.warnings(), counted())


def expect_wait_for_anchor(
    service: Deployment, pods: list[Pod], wait: int = LONGER_WAIT_SECONDS
) -> None:
    """Checks an outage that has just begun, until its alert fires. Claims must end by `wait`."""
    stopped = time.time() + wait
    service.until("the metric of the alert", lambda: all(map(waits_for_anchor, pods)))
    service.throughout(PATIENCE_SECONDS, "it stays", lambda: all(map(waits_for_anchor, pods)))
    history = service.history()
    for claim in history.claims:
        assert not history.holders_since(claim, stopped), f"the {claim} was held without a permit"
    for pod in pods:
        status, reason = pod.http("GET", "/quorum")
        assert status == 503 and "anchor" in reason, reason
    assert any("anchor" in line for line in service.warnings())


def await_renewal(service: Deployment) -> None:
    """Waits for a write that began after this call, and so lists the present voters."""
    records = {service.record()}

    def has_changed_twice() -> bool:
        records.add(service.record())
        return len(records) > 2

    service.until("a renewal", has_changed_twice)


def await_setting(service: Deployment, seconds: int | None) -> None:
    pod = service.pods()[0]
    service.until("the setting", lambda: service.status(pod)["recover_after_seconds"] == seconds)


def has_quorum(pod: Pod) -> bool:
    return pod.http("GET", "/quorum")[0] == 200


def waits_for_anchor(pod: Pod) -> bool:
    return metric(pod, "quorate_waiting_for_anchor") == 1


def outage_remaining(pod: Pod) -> float:
    return metric(pod, "quorate_anchor_outage_remaining_seconds")


def metric(pod: Pod, name: str, label: str = "") -> float:
    """Returns the sum of the series with this label, of a metric that the manual lists."""
    pages = [MANIFEST.parents[1] / page for page in ("observing.md", "anchors.md")]
    assert any(name in page.read_text() for page in pages)
    status, text = pod.http("GET", "/metrics")
    assert status == 200, text
    lines = [line for line in text.splitlines() if line.startswith(name + "{") and label in line]
    return sum(float(line.split()[-1]) for line in lines)


EVENTS: dict[str, Callable[[Deployment], None]] = {
    "holder_of_two": partial(one_of_two, is_holder=True),
    "standby_of_two": partial(one_of_two, is_holder=False),
    "kills": kills,
    **{f"all_voters_lost_{count}": partial(all_voters_lost, replicas=count) for count in (3, 2)},
    "postgres_kills": postgres_kills,
    "postgres_restarts": postgres_restarts,
    "postgres_address_hangs": postgres_address_hangs,
    "node_with_two_voters": node_with_two_voters,
    "only_replica": only_replica,
    "bad_image": anchored_scenarios.bad_image,
    "spot_notice": partial(killed_in_shutdown, grace=15),
    "stop_hook": partial(killed_in_shutdown, grace=30, hook=15),
    **{f"crash_loop_{count}": partial(crash_loop_fixed, replicas=count) for count in (3, 1)},
    **{
        f"crash_loop_{count}_back_off_{seconds}": partial(
            crash_loop_with_returns, replicas=count, back_off=seconds
        )
        for count, stages in [(3, (10, 20, 40, 80, 160, 300)), (2, (10,)), (1, (10,))]
        for seconds in stages
    },
    "majority_cut_off": majority_cut_off,
    "leader_without_anchor": leader_without_anchor,
    "anchor_down": partial(anchor_down, outlasts=True),
    "anchor_down_without_outlasting": partial(anchor_down, outlasts=False),
    **{
        f"api_server_stopped_{count}": partial(api_server_stopped, replicas=count)
        for count in (3, 2)
    },
    "anchor_only_for_new_pods": anchor_only_for_new_pods,
    "lease_deleted": anchored_scenarios.lease_deleted,
    "cloned_namespace": cloned_namespace,
    "recreate": anchored_scenarios.recreate,
    **{
        f"updates_{count}": partial(anchored_scenarios.updates, replicas=count)
        for count in (3, 2, 1)
    },
    "scaling": partial(anchored_scenarios.scaling, sizes=[1, 5, 2, 1, 3]),
    "option_changed": option_changed,
    "fast_takeover": fast_takeover,
}
SCENARIOS = {f"recovery_{name}": event for name, event in EVENTS.items()}
# These stop the API server, which all scenarios share.
EXCLUSIVE = {name for name in SCENARIOS if "api_server_stopped" in name}
