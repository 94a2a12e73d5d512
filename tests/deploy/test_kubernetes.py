"""The files in docs/deploy against the real API server and controllers of Kubernetes.

No container runs. The tests take the place of the scheduler and the kubelet, and fail whenever a
founder is terminated while another one is unavailable.
"""

import os
import signal
import subprocess
import time
import unittest
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from urllib.error import HTTPError

from control_plane import ControlPlane, Object, until

DEPLOY = Path(__file__).resolve().parents[2] / "docs/deploy"
VALUES = "image.repository=orders,image.tag=v1,persistence.enabled=true"
FOUNDERS = ["orders-0", "orders-1", "orders-2"]
# Pods with these images never become ready.
CRASHING = "orders:crashing"
MISSING = "orders:missing"
# A pod takes this long to start and to stop, so that an update that does not wait is noticed.
TRANSITION_SECONDS = 1.0


def image(pod: Object) -> str:
    return pod["spec"]["containers"][0]["image"]


def is_ready(pod: Object) -> bool:
    conditions = {entry["type"]: entry["status"] for entry in pod["status"].get("conditions", [])}
    return conditions.get("Ready") == "True"


def is_terminating(pod: Object) -> bool:
    return "deletionTimestamp" in pod["metadata"]


class Kubernetes(unittest.TestCase):
    plane: ControlPlane

    @classmethod
    def setUpClass(cls) -> None:
        cleanup = ExitStack()
        cls.addClassCleanup(cleanup.close)
        cls.plane = ControlPlane(cleanup)

    def setUp(self) -> None:
        self.namespace = self.id().split(".test_")[-1].replace("_", "-")[:63].rstrip("-")
        self.pods_path = f"/api/v1/namespaces/{self.namespace}/pods"
        self.log = self.plane.directory / f"{self.namespace}.log"
        # The names of the founders that have been terminated, in that order.
        self.terminated: list[str] = []
        # No pod with one of these names becomes ready.
        self.down: set[str] = set()
        # The UIDs of the pods that have stopped being ready.
        self.failed: set[str] = set()
        self.started_at: dict[str, float] = {}
        self.stopped_at: dict[str, float] = {}
        self.kubectl("create", "namespace", self.namespace)

    def test_all_pods_are_admitted_at_the_restricted_level(self) -> None:
        label = "pod-security.kubernetes.io"
        levels = [f"{label}/enforce=restricted", f"{label}/warn=restricted"]
        self.kubectl("label", "namespace", self.namespace, *levels)
        self.apply(self.render("persistence.learners=4"))
        # This has a Service `orders` too, which stays headless, and the other mode.
        self.kubectl("delete", "configmap", "orders-mode")
        self.apply(DEPLOY / "anchored.yaml")
        until("three founders, four learners and three anchored", lambda: len(self.pods()) == 10)
        plain = self.plane.kubectl("-n", self.namespace, "run", "plain", "--image=orders:1")
        self.assertIn('violates PodSecurity "restricted', plain.stderr)

    def test_a_change_stops_no_founder_while_another_is_down(self) -> None:
        self.deploy()
        self.fail_pods("orders-0")
        self.set_image("orders:2")
        self.assertEqual(self.terminated, [])

    def test_a_release_does_not_change_its_mode(self) -> None:
        for name, is_durable in ("durable", "true"), ("anchored", "false"):
            other = "false" if is_durable == "true" else "true"
            values = f"--set={VALUES},fullnameOverride={name},persistence.enabled="
            self.assertEqual(self.helm(values + is_durable, release=name).returncode, 0)
            self.assertIn("empty", self.helm(values + other, release=name).stderr)
            # Argo CD renders without the cluster, and applies the ConfigMap first.
            manifest = self.render(f"fullnameOverride={name},persistence.enabled={other}")
            apply = ["apply", "--dry-run=server", "-f", str(manifest)]
            refusal = self.plane.kubectl("-n", self.namespace, *apply).stderr
            self.assertIn(f'ConfigMap "{name}-mode" is invalid', refusal)

    def test_an_update_replaces_each_founder_once_and_no_learner(self) -> None:
        self.deploy()
        self.apply(self.render("persistence.learners=4"))
        until("the learners", lambda: len(self.pods()) == 7)
        others = self.pods().keys() - FOUNDERS
        self.set_image("orders:2")
        self.update_succeeds("orders:2")
        self.assertCountEqual(self.terminated, FOUNDERS)
        self.assertEqual(self.pods().keys() - FOUNDERS, others)

    def test_an_update_waits_for_a_founder_that_is_down(self) -> None:
        self.deploy()
        self.down.add("orders-0")
        self.fail_pods("orders-0")
        self.set_image("orders:2")
        update = self.start_update()
        self.run_until("a new pod", lambda: self.images().get("orders-0") == "orders:2")
        self.assertIn("2 of 3 pods are ready", self.update_fails())
        self.assertEqual(self.terminated, ["orders-0"])
        self.down.clear()
        self.assertEqual(self.finish(update), 0, self.log.read_text())
        self.assertEqual(self.images(), dict.fromkeys(FOUNDERS, "orders:2"))

    def test_an_update_starts_with_a_founder_that_is_not_ready(self) -> None:
        self.deploy()
        self.fail_pods("orders-1")
        self.set_image("orders:2")
        self.update_succeeds("orders:2")
        self.assertEqual(self.terminated, ["orders-1", "orders-2", "orders-0"])

    def test_an_update_stops_neither_of_two_founders_that_are_not_ready(self) -> None:
        # They may still vote: no member is ready during an election, for example.
        self.deploy()
        self.fail_pods("orders-0", "orders-1")
        self.set_image("orders:2")
        self.assertIn("1 of 3 pods are ready", self.update_fails())
        self.assertEqual(self.terminated, [])

    def test_the_budget_refuses_to_evict_a_second_founder(self) -> None:
        self.deploy()
        self.fail_pods("orders-0")
        self.assert_eviction_is_refused("orders-1")
        self.fail_pods("orders-0", "orders-1")
        self.assert_eviction_is_refused("orders-1")

    def test_an_interrupted_update_can_be_repeated(self) -> None:
        self.deploy()
        self.set_image("orders:2")
        for count in 1, 2:
            update = self.start_update()
            self.run_until("an eviction", lambda count=count: len(self.terminated) >= count)
            self.interrupt(update)
        self.update_succeeds("orders:2")
        self.update_succeeds("orders:2")
        self.assertCountEqual(self.terminated, FOUNDERS)

    def test_concurrent_updates_take_turns(self) -> None:
        self.deploy()
        self.set_image("orders:2")
        for update in [self.start_update(), self.start_update()]:
            self.assertEqual(self.finish(update), 0, self.log.read_text())
        self.assertCountEqual(self.terminated, FOUNDERS)

    def test_a_bad_image_reaches_one_founder_and_is_rolled_back(self) -> None:
        self.deploy()
        for bad in CRASHING, MISSING:
            self.terminated.clear()
            self.set_image(bad)
            update = self.start_update()
            self.run_until("the bad image", lambda bad=bad: bad in self.images().values())
            self.interrupt(update)
            self.assertIn("2 of 3 pods are ready", self.update_fails())
            self.kubectl("rollout", "undo", "statefulset/orders")
            self.update_succeeds("orders:v1")
            self.assertEqual(self.terminated, ["orders-2", "orders-2"])

    def test_an_update_obeys_the_budget_and_needs_one(self) -> None:
        self.deploy()
        self.set_image("orders:2")
        self.kubectl("patch", "pdb", "orders", "--patch", '{"spec": {"maxUnavailable": 0}}')
        self.kubectl("wait", "pdb/orders", "--for=jsonpath={.status.desiredHealthy}=3")
        self.assertIn("disruption budget", self.update_fails())
        self.kubectl("delete", "pdb", "orders")
        self.assertIn('"orders" not found', self.update_fails())
        self.assertEqual(self.terminated, [])

    def kubectl(self, *arguments: str) -> str:
        result = self.plane.kubectl("--namespace", self.namespace, *arguments)
        self.assertEqual(result.returncode, 0, result.stderr)
        return result.stdout

    def apply(self, manifest: Path) -> None:
        self.kubectl("apply", "--validate=strict", "--warnings-as-errors", "-f", str(manifest))

    def helm(self, *options: str, release: str = "orders") -> subprocess.CompletedProcess[str]:
        upgrade = ["upgrade", "--install", release, str(DEPLOY / "chart")]
        return self.plane.run("helm", *upgrade, "-n", self.namespace, *options)

    def render(self, values: str = "") -> Path:
        manifest = self.plane.directory / f"{self.namespace}.yaml"
        template = ["helm", "template", "orders", DEPLOY / "chart", f"--set={VALUES},{values}"]
        manifest.write_bytes(subprocess.check_output(template))
        return manifest

    def deploy(self, manifest: Path | None = None) -> None:
        manifest = manifest or self.render()
        self.apply(manifest)
        self.await_healthy(3)

    def set_image(self, name: str) -> None:
        self.kubectl("set", "image", "statefulset/orders", f"orders={name}")
        self.await_controller()

    def fail_pods(self, *names: str) -> None:
        pods = self.pods()
        self.failed.update(pods[name]["metadata"]["uid"] for name in names)
        self.await_healthy(3 - len(names))

    def assert_eviction_is_refused(self, name: str) -> None:
        eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": name}}
        with self.assertRaisesRegex(HTTPError, "429"):
            self.plane.request("POST", f"{self.pods_path}/{name}/eviction", eviction)

    def await_healthy(self, count: int) -> None:
        path = f"/apis/policy/v1/namespaces/{self.namespace}/poddisruptionbudgets/orders"
        self.run_until(
            f"{count} healthy founders",
            lambda: self.plane.request("GET", path)["status"]["currentHealthy"] == count,
        )

    def await_controller(self) -> None:
        """Waits until the controller has acted on the StatefulSet, which its status shows last."""

        def is_observed() -> bool:
            path = f"/apis/apps/v1/namespaces/{self.namespace}/statefulsets/orders"
            state = self.plane.request("GET", path)
            return state["status"].get("observedGeneration") == state["metadata"]["generation"]

        self.run_until("the controller", is_observed)

    def pods(self) -> dict[str, Object]:
        items = self.plane.request("GET", self.pods_path)["items"]
        return {pod["metadata"]["name"]: pod for pod in items}

    def founders(self) -> dict[str, Object]:
        return {name: pod for name, pod in self.pods().items() if name in FOUNDERS}

    def images(self) -> dict[str, str]:
        return {name: image(pod) for name, pod in self.founders().items()}

    def start_update(self, timeout_seconds: int = 600) -> subprocess.Popen[bytes]:
        with self.log.open("a") as log:
            update = subprocess.Popen(
                [DEPLOY / "update-founders.sh", "orders", "--namespace", self.namespace],
                env=self.plane.environment | {"TIMEOUT_SECONDS": str(timeout_seconds)},
                stdout=log,
                stderr=log,
                start_new_session=True,
            )
        self.addCleanup(self.interrupt, update)
        return update

    def interrupt(self, update: subprocess.Popen[bytes]) -> None:
        if update.poll() is None:
            os.killpg(update.pid, signal.SIGKILL)
            update.wait()

    def finish(self, update: subprocess.Popen[bytes]) -> int:
        self.run_until("the end of the update", lambda: update.poll() is not None)
        return update.returncode

    def update_succeeds(self, expected_image: str) -> None:
        self.assertEqual(self.finish(self.start_update()), 0, self.log.read_text())
        self.assertEqual(self.images(), dict.fromkeys(FOUNDERS, expected_image))
        for name, pod in self.founders().items():
            self.assertTrue(is_ready(pod) and not is_terminating(pod), name)

    def update_fails(self) -> str:
        """Returns the output of an update that must fail."""
        self.log.write_text("")
        self.assertEqual(self.finish(self.start_update(timeout_seconds=3)), 1, self.log.read_text())
        return self.log.read_text()

    def run_until(self, what: str, condition: Callable[[], bool]) -> None:
        def step() -> bool:
            is_met = condition()
            self.run_kubelet()
            return is_met

        until(what, step)

    def run_kubelet(self) -> None:
        """Starts and stops the pods of the founders, and checks each termination."""
        pods = self.founders()
        available = {
            name for name, pod in pods.items() if is_ready(pod) and not is_terminating(pod)
        }
        now = time.monotonic()
        for name, pod in pods.items():
            uid = pod["metadata"]["uid"]
            path = f"{self.pods_path}/{name}"
            if is_terminating(pod):
                if uid not in self.stopped_at:
                    self.stopped_at[uid] = now
                    self.terminated.append(name)
                    self.assertEqual(len(available), 2, f"terminating {name} leaves {available}")
                if now - self.stopped_at[uid] >= TRANSITION_SECONDS:
                    self.plane.request("DELETE", path, {"gracePeriodSeconds": 0})
            elif uid not in self.started_at:
                # A pod without a node would be deleted at once, and its termination go unnoticed.
                binding = {"metadata": {"name": name}, "target": {"name": name}}
                self.plane.request("POST", f"{path}/binding", binding)
                self.started_at[uid] = now
            elif image(pod) != MISSING:
                is_healthy = name not in self.down and uid not in self.failed
                has_started = now - self.started_at[uid] >= TRANSITION_SECONDS
                ready = is_healthy and has_started and image(pod) != CRASHING
                if pod["status"]["phase"] != "Running" or ready != is_ready(pod):
                    conditions = [{"type": "Ready", "status": str(ready)}]
                    status = {"phase": "Running", "conditions": conditions}
                    self.plane.request("PATCH", f"{path}/status", {"status": status})


if __name__ == "__main__":
    unittest.main()
