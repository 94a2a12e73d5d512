"""Upgrades from the previous release, refused upgrades, and restarts by the liveness probe."""

import signal
from collections.abc import Callable
from functools import partial

from anchored_scenarios import no_failed_request
from deployment import CHART, Deployment, released_chart
from kubelet import RELEASED_IMAGE, Pod
from recovery_scenarios import RECOVER_AFTER_SECONDS


def upgrade_of_chart(service: Deployment, uses_helm: bool, lease: str = "") -> None:
    """The chart is upgraded, and then the program, which is also rolled back. No request fails."""
    deploy = service.helm_install if uses_helm else service.apply
    service.chart = released_chart(service.logs)
    service.set_image(RELEASED_IMAGE)
    if lease:
        use_lease(service, lease)
    service.start_traffic()
    deploy(3)
    service.settle(founded="empty")
    before = identities(service)

    service.chart = CHART
    # The chart alone need not replace the pods.
    with no_failed_request(service, replaces_pods=False):
        deploy(3)
        service.settle()
    rules = service.status(service.raft_leader())["release"]

    # The last rollout shows that the upgrade can be repeated after a rollback.
    for image in "orders:1", RELEASED_IMAGE, "orders:1":
        old = set(service.pods())
        service.set_image(image)
        with no_failed_request(service):
            deploy(3)
            service.until("a new pod", lambda old=old: set(service.pods()) - old)
            expect_all_selected(service)
            service.settle()
        assert old.isdisjoint(service.pods()), "the rollout has not replaced the pods"
        assert service.status(service.raft_leader())["release"] == rules
    assert before <= identities(service), f"replaced or deleted: {before - identities(service)}"
    service.expect_no_warning()


def refused_lease(service: Deployment, before: str, after: str) -> None:
    """`kubectl apply` changes all objects but the Deployment, and the only replica goes on."""
    use_lease(service, before)
    service.start_traffic()
    service.start(1)
    service.set_value("cluster.lease", after)
    manifest = service.logs / "refused.yaml"
    manifest.write_text(service.render(1))
    result = service.plane.kubectl("--namespace", service.namespace, "apply", "-f", str(manifest))
    assert "field is immutable" in result.stderr, result.stderr

    # Without its Lease, the replica would pause after 7 s.
    service.traffic.failed_orders.clear()
    service.throughout(
        RECOVER_AFTER_SECONDS, "no order fails", lambda: not service.traffic.failures()
    )
    expect_all_selected(service)
    service.update()
    service.settle()
    service.expect_no_warning()


def liveness_restarts(service: Deployment, replicas: int, recovers: bool = True) -> None:
    """The kubelet restarts one container, and then all at once. Each time, the tree stays."""
    if not recovers:
        service.disable_recovery()
    service.start(replicas)
    pods = service.pods()
    # A process that still works gets furthest with its shutdown.
    for victims in [service.raft_leader()], pods:
        fail_liveness(service, victims)
        service.settle()

    for pod in pods:
        pod.process.send_signal(signal.SIGSTOP)
    service.throughout(RECOVER_AFTER_SECONDS + 5, "the pods stall", lambda: service.pods() == pods)
    fail_liveness(service, pods)
    service.settle()
    assert service.pods() == pods


def fail_liveness(service: Deployment, pods: list[Pod]) -> None:
    starts = {pod: pod.starts for pod in pods}
    for pod in pods:
        pod.is_unhealthy = True
    service.until("the restart", lambda: all(pod.starts > starts[pod] for pod in pods))


def use_lease(service: Deployment, name: str) -> None:
    service.set_value("cluster.lease", name)
    service.lease = service.lease.removesuffix("orders") + (name or "orders")


def identities(service: Deployment) -> set[str]:
    """Returns the kind, the name and the uid of the Lease and of each object of the chart."""
    kinds = "lease,deployment,service,networkpolicy,pdb,serviceaccount,role,rolebinding"
    columns = "custom-columns=:.kind,:.metadata.name,:.metadata.uid"
    table = service.run("kubectl", "get", kinds, "--no-headers", "--output", columns)
    return {" ".join(line.split()) for line in table.splitlines()}


def expect_all_selected(service: Deployment) -> None:
    """The test's pods ignore the network policy and the Service, so this checks the selectors."""
    for name, selector in service.plane.selectors(service.namespace, "orders").items():
        others = service.plane.unselected_pods(service.namespace, selector)
        assert not others, f"the {name} does not select {others}"


SCENARIOS: dict[str, Callable[[Deployment], None]] = {
    "upgrade_of_chart_by_helm": partial(upgrade_of_chart, uses_helm=True),
    "upgrade_of_chart_by_kubectl": partial(upgrade_of_chart, uses_helm=False),
    "upgrade_of_chart_with_lease": partial(upgrade_of_chart, uses_helm=True, lease="former"),
    "refused_new_lease": partial(refused_lease, before="", after="other"),
    "refused_default_lease": partial(refused_lease, before="former", after=""),
    "liveness_1": partial(liveness_restarts, replicas=1),
    "liveness_2": partial(liveness_restarts, replicas=2),
    "liveness_3": partial(liveness_restarts, replicas=3),
    "liveness_3_without_recovery": partial(liveness_restarts, replicas=3, recovers=False),
}
