"""Installations with Helm, and the steps of the manual."""

import re
import secrets
import shlex
from collections import Counter
from collections.abc import Callable
from functools import partial

from anchored_scenarios import lose, no_failed_request
from deployment import MANIFEST, SECRET, Deployment
from kubelet import EXAMPLE_IMAGE, MANUAL_IMAGE, RESTART_SECONDS, Pod
from recovery_scenarios import has_quorum, recovery

ROOT = MANIFEST.parents[2]
JOB_START = re.compile(r"^(dispatching|shipping partition=\d) token=(\d+)\n", re.MULTILINE)


def reinstall(service: Deployment, recovers: bool = True, keeps_account: bool = True) -> None:
    if recovers:
        service.start_traffic()
    else:
        service.disable_recovery()
    if not keeps_account:
        # A stop that is not recorded looks like the loss of all voters.
        service.load(service.render())
        service.edit(r".*resource-policy: keep.*\n", "")
        service.kubelet.allows_failures = True
    service.helm_install()
    service.settle(founded="empty")
    service.run("helm", "uninstall", "orders")
    service.until("the end of all pods", lambda: not service.pods())
    assert ("state closed" in service.record()) == keeps_account, service.record()
    service.helm_install()
    service.settle(founded="empty")


def manual_chart(service: Deployment) -> None:
    """The chart of docs/service.md runs one and then three replicas, whose jobs outlast kills."""
    install, scale = helm_commands("service.md")
    service.start_traffic()
    for command, replicas, founded in (install, 1, "empty"), (scale, 3, None):
        service.run(*command)
        service.settle(founded)
        assert len(service.pods()) == replicas
        await_jobs(service)
    service.expect_no_warning()
    lose(service, service.pods()[:1])
    service.settle()
    await_jobs(service)
    with recovery(service, "survivor"):
        lose(service, service.pods()[:2])
    await_jobs(service)


def example_chart(service: Deployment) -> None:
    """The unchanged example runs under another name, with a secret from the chart's values.

    No request fails in the update of one replica, or in an update of two that moves every port.
    """
    service.set_image(EXAMPLE_IMAGE)
    service.set_value("fullnameOverride", "billing")
    service.set_value("secret.value", secrets.token_hex(32))
    service.expect_name("billing")
    service.start_traffic()

    def install(replicas: int) -> None:
        service.helm_install(replicas)
        service.until("the rollout", service.is_rolled_out)
        await_jobs(service)

    install(1)
    service.ask(service.pods()[0], "set", "/example", "")
    with no_failed_request(service):
        service.set_value("podAnnotations", {"revision": "2"})
        install(1)
        install(2)
        service.set_value("ports", {"http": 9000, "probes": 9080, "members": 9001})
        install(2)
    [pod, _] = service.pods()
    assert pod.address.endswith(":9001"), pod.address
    assert "example" in service.ask(pod, "ls", "/"), "the updates have lost the tree"
    assert service.record(), "the Lease has no record"
    service.expect_no_warning()

    stranger = pod.execute("quorate", "get", "/example", "--connect", pod.address)
    assert stranger.returncode != 0, "a client without the secret has read the tree"
    service.set_value("secret.value", secrets.token_hex(32))
    upgrade = "helm", "--namespace", service.namespace, "upgrade", *service.chart_arguments(2)
    assert "immutable" in service.plane.run(*upgrade).stderr, "the secret can be replaced"


def other_account_and_lease(service: Deployment) -> None:
    """An upgrade can change the service account, and cannot change the Lease."""
    service.start_traffic()
    service.helm_install(1)
    service.settle(founded="empty")
    service.set_value("serviceAccount.name", "renamed")
    service.helm_install(1)
    service.settle()

    service.set_value("cluster.lease", "other")
    upgrade = "helm", "--namespace", service.namespace, "upgrade", *service.chart_arguments(1)
    refusal = service.plane.run(*upgrade).stderr
    assert "would form a second cluster" in refusal, refusal
    service.settle()


def secret_rotation(service: Deployment) -> None:
    """The chart's documented steps replace the members' secret, and add the other credentials."""
    service.start_traffic()
    service.helm_install(2)
    service.settle(founded="empty")
    keys = {key: secrets.token_hex(32) for key in ("new", "clients", "admin")} | {"secret": SECRET}
    secret = {"metadata": {"name": "rotated"}, "stringData": keys}
    service.plane.request("POST", f"/api/v1/namespaces/{service.namespace}/secrets", secret)
    service.set_value("secret.name", "rotated")
    for members, accepted in ("secret", "new"), ("new", "secret"), ("new", ""):
        others = {"clients": "clients", "adminPassword": "admin"}
        service.set_value("secret.keys", {"members": members, "accepted": accepted} | others)
        service.helm_install(2)
        service.settle()

    pod = service.pods()[0]

    def succeeds(key: str, command: str) -> bool:
        options = "--connect", pod.address, "--secret-file", f"/secret/{key}"
        return pod.execute("quorate", *command.split(), *options).returncode == 0

    assert not succeeds("secret", "get /marker"), "the old secret is still accepted"
    assert succeeds("clients", "get /marker")
    assert not succeeds("clients", "backup /data/refused")
    assert succeeds("clients", "backup /data/backup --user admin --password-file /secret/admin")


def helm_commands(page: str) -> list[list[str]]:
    """Returns each `helm upgrade` of a page of the manual, for this checkout and these images."""
    text = (ROOT / "docs" / page).read_text().replace("\\\n", "")
    text = text.replace("../quorate", shlex.quote(str(ROOT))).replace("registry.example/", "")
    return [shlex.split(line) for line in re.findall(r"^helm upgrade .*", text, re.MULTILINE)]


def await_jobs(service: Deployment) -> None:
    """Waits until a running pod has the dispatcher, and each has its share of six partitions."""

    def are_placed() -> bool:
        owners = job_owners(service)
        pods = service.pods()
        dispatcher = owners.pop("dispatching", None)
        return dispatcher in pods and Counter(owners.values()) == dict.fromkeys(
            pods, 6 // len(pods)
        )

    service.until("the jobs of the service", are_placed)


def job_owners(service: Deployment) -> dict[str, Pod]:
    """Returns the pod that has started each job with the highest token."""
    starts = {
        (int(token), job): pod
        for pod in service.kubelet.pods
        for job, token in JOB_START.findall(pod.log.read_text())
    }
    return {job: starts[token, job] for token, job in sorted(starts)}


def manual_program(service: Deployment) -> None:
    """It runs on IPv6 pods, and keeps the tree while its job fails on one pod after another."""
    service.kubelet.uses_ipv6 = True
    service.start()
    service.kubectl("set", "image", "deployment/orders", f"orders={MANUAL_IMAGE}")
    service.until("the rollout", service.is_rolled_out)
    service.expect_no_warning()
    pods = service.pods()
    service.kubelet.allows_failures = True
    service.kubelet.restart_seconds = float("inf")
    fail_dispatcher(service)
    fail_dispatcher(service)
    # The last pod goes on alone or recovers, depending on the time between the failures.
    [last] = [pod for pod in pods if pod.is_running()]
    service.until("its next job", lambda: job_owners(service)["dispatching"] is last)
    service.until("its quorum", lambda: has_quorum(last))
    fail_dispatcher(service)
    for pod in pods:
        (pod.sandbox.root / "broken").unlink()
    service.kubelet.restart_seconds = RESTART_SECONDS
    service.until("the restarts", service.is_rolled_out)
    service.kubelet.allows_failures = False
    has_recovered = any("recovering automatically" in line for line in service.warnings())
    # Only the program `orders-testbed` prints a history.
    service.update()
    service.settle(founded="survivor" if has_recovered else None)


def fail_dispatcher(service: Deployment) -> None:
    service.until("a dispatcher", lambda: job_owners(service)["dispatching"].is_running())
    pod = job_owners(service)["dispatching"]
    (pod.sandbox.root / "broken").touch()
    service.until("its job to fail", lambda: pod.exit_codes == [1])


SCENARIOS: dict[str, Callable[[Deployment], None]] = {
    "example_chart": example_chart,
    "other_account_and_lease": other_account_and_lease,
    "secret_rotation": secret_rotation,
    "manual_chart": manual_chart,
    "manual_program": manual_program,
    "reinstall": reinstall,
    "reinstall_without_account": partial(reinstall, keeps_account=False),
    "reinstall_without_recovery": partial(reinstall, recovers=False),
}
