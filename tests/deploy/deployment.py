"""The chart docs/deploy/chart in a namespace of its own, with the actions of an operator."""

import json
import re
import secrets
import shutil
import subprocess
import time
from collections.abc import Callable
from datetime import datetime, timezone
from pathlib import Path
from urllib.error import HTTPError

from control_plane import ControlPlane, Object
from holders import History
from kubelet import Kubelet, Pod
from traffic import Traffic

MANIFEST = Path(__file__).resolve().parents[2] / "docs/deploy/anchored.yaml"
CHART = MANIFEST.with_name("chart")
ANNOTATION = "quorate/record"
# All namespaces share it, so that it does not protect a cluster from its clone.
SECRET = secrets.token_hex(32)
WARNING = re.compile(r"^\S+ +(?:WARN|ERROR) .*", re.MULTILINE)
WAIT_SECONDS_MAX = 180
# A rollout that makes progress gets more time, so that it also passes on a busy machine.
SECONDS_PER_POD = 60


class Deployment:
    def __init__(self, plane: ControlPlane, namespace: str, logs: Path) -> None:
        self.plane = plane
        self.namespace = namespace
        self.expect_name("orders")
        self.logs = logs / namespace
        shutil.rmtree(self.logs, ignore_errors=True)
        self.logs.mkdir(parents=True)
        self.version = 1
        self.use_chart()
        # What the scenario has measured, for its line of the report.
        self.figures: list[str] = []
        # Lines of the log that fail the scenario at its end.
        self.unexpected_warnings: set[str] = set()
        self.traffic: Traffic | None = None
        # How each cluster so far must have started.
        self.origins: list[str] = []
        labels = {
            f"pod-security.kubernetes.io/{mode}": "restricted" for mode in ("enforce", "warn")
        }
        metadata = {"name": namespace, "labels": labels}
        plane.request("POST", "/api/v1/namespaces", {"metadata": metadata})
        secret = {"metadata": {"name": "orders"}, "stringData": {"secret": SECRET}}
        plane.request("POST", f"/api/v1/namespaces/{namespace}/secrets", secret)
        self.kubelet = Kubelet(plane, namespace, self.logs)

    def close(self) -> None:
        if self.traffic:
            self.traffic.close()
        self.kubelet.close()

    def expect_name(self, name: str) -> None:
        """Sets the name of the Deployment and of its Lease."""
        self.path = f"/apis/apps/v1/namespaces/{self.namespace}/deployments/{name}"
        self.lease = f"/apis/coordination.k8s.io/v1/namespaces/{self.namespace}/leases/{name}"

    def use_chart(self) -> None:
        """Selects the chart, with its default values."""
        self.chart = CHART
        self.manifest: str | None = None
        self.values: Object = {"env": []}
        self.set_image("orders:1")

    def load(self, manifest: str) -> None:
        """Selects a fixed manifest in place of the chart."""
        self.manifest = manifest

    def edit(self, pattern: str, replacement: str) -> None:
        """Changes the fixed manifest, without applying it."""
        self.manifest, count = re.subn(pattern, replacement, self.manifest)
        assert count, f"the manifest has no {pattern}"

    def set_value(self, path: str, value: object) -> None:
        """Changes a value of the chart, such as `ports.http`, without applying it."""
        assert self.manifest is None, "a fixed manifest has no values"
        *parents, key = path.split(".")
        values = self.values
        for parent in parents:
            values = values.setdefault(parent, {})
        values[key] = value

    def set_image(self, image: str) -> None:
        repository, tag = image.split(":")
        self.set_value("image", {"repository": repository, "tag": tag})

    def add_variable(self, name: str, value: object) -> None:
        self.set_value("env", [*self.values["env"], {"name": name, "value": str(value)}])

    def disable_recovery(self) -> None:
        """Turns off `recover_after`, and makes the quorum the readiness."""
        self.set_value("cluster.recoverAfterSeconds", "off")
        self.set_value("readinessProbe.httpGet.path", "/quorum")

    def start_traffic(self) -> None:
        self.traffic = Traffic(self.kubelet)

    def start(self, replicas: int = 3) -> None:
        self.apply(replicas)
        self.settle(founded="empty")
        self.expect_no_warning()

    def helm_install(self, replicas: int = 3) -> None:
        """Installs the chart, or upgrades to it. A fixed manifest becomes a chart of its own."""
        if self.manifest is None:
            self.run("helm", "upgrade", "--install", *self.chart_arguments(replicas))
            return
        chart = self.logs / "chart"
        (chart / "templates").mkdir(parents=True, exist_ok=True)
        (chart / "Chart.yaml").write_text("apiVersion: v2\nname: orders\nversion: 1.0.0\n")
        (chart / "templates" / MANIFEST.name).write_text(self.render(replicas))
        self.run("helm", "upgrade", "--install", "orders", str(chart))

    def apply(self, replicas: int = 3) -> None:
        """Applies the rendered chart as Argo CD does, which also undoes any `change`."""
        manifest = self.logs / MANIFEST.name
        manifest.write_text(self.render(replicas))
        self.kubectl("apply", "--validate=strict", "--warnings-as-errors", "-f", str(manifest))

    def render(self, replicas: int = 3) -> str:
        if self.manifest is not None:
            return self.manifest.replace("replicas: 3", f"replicas: {replicas}")
        return self.run("helm", "template", *self.chart_arguments(replicas))

    def chart_arguments(self, replicas: int) -> list[str]:
        values = self.logs / "values.json"
        values.write_text(json.dumps(self.values | {"replicaCount": replicas}))
        return ["orders", str(self.chart), "--values", str(values)]

    def update(self) -> None:
        self.version += 1
        self.kubectl("set", "image", "deployment/orders", f"orders=orders:{self.version}")

    def change(self, **spec: object) -> None:
        self.note(f"changing {spec}")
        self.plane.request("PATCH", self.path, {"spec": spec})

    def evict(self, pod: Pod) -> bool:
        """Returns false if the disruption budget refuses."""
        eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": pod.name}}
        try:
            self.plane.request("POST", f"{pod.path}/eviction", eviction)
        except HTTPError as error:
            if error.code == 429:
                return False
            raise
        return True

    def rescue(self, pod: Pod, *flags: str) -> subprocess.CompletedProcess[str]:
        result = pod.execute("quorate", "rescue", "--data", "/data", *flags)
        self.note(f"rescue {flags} on {pod.name}: {result.stdout}{result.stderr}")
        return result

    def set_anchor_reachable(self, is_reachable: bool) -> None:
        self.kubelet.blocked_ports = [] if is_reachable else [self.plane.port]
        for pod in self.pods():
            pod.sandbox.block(ports=self.kubelet.blocked_ports)

    def settle(self, founded: str | None = None) -> None:
        """Waits until the rollout is complete and every pod works, and checks the history.

        `founded` is `empty` or `survivor` if a new cluster is expected. Otherwise, none may start.
        """
        self.until("the rollout", self.is_rolled_out)
        # A pod stays ready without a quorum, so only its work shows that it can be asked.
        self.await_work(self.pods())
        self.until("the votes", self.are_votes_placed)
        self.await_work(self.pods())
        if traffic := self.traffic:
            taken = len(traffic.tokens)
            self.until("an order", lambda: len(traffic.tokens) > taken)
        if founded:
            self.origins.append(founded)
        self.history().check(self.origins)

        # This is written once for each tree, so it shows whether a cluster has kept the data. It
        # is empty, because the guide's service lists no subtree for values.
        pod = self.pods()[0]
        markers = [name for name in self.ask(pod, "ls", "/").split() if "marker" in name]
        assert bool(markers) == (founded != "empty"), f"the tree has the markers {markers}"
        if not markers:
            self.ask(pod, "set", "/marker", "")

    def expect_no_warning(self) -> None:
        self.unexpected_warnings.update(self.warnings())

    def warnings(self) -> list[str]:
        """Returns the warnings and errors that all pods have logged so far."""
        logs = {pod.name: pod.log.read_text() for pod in self.kubelet.pods}
        return [f"{line} ({pod})" for pod, log in logs.items() for line in WARNING.findall(log)]

    def await_work(self, pods: list[Pod]) -> None:
        """Waits until one of `pods` leads, and each of them has had the lock."""
        names = {pod.name for pod in pods}
        since = time.time()

        def have_worked() -> bool:
            history = self.history()
            leaders = names & history.holders_since("leader", since)
            return bool(leaders) and names <= history.holders_since("lock", since)

        self.until("a leader, and a turn of each pod", have_worked)

    def until(self, what: str, condition: Callable[[], object]) -> None:
        self.note(f"waiting for {what}")
        start = time.monotonic()
        earlier_pods = len(self.kubelet.pods)
        while not condition():
            new_pods = len(self.kubelet.pods) - earlier_pods
            deadline = start + WAIT_SECONDS_MAX + new_pods * SECONDS_PER_POD
            assert time.monotonic() < deadline, f"timed out waiting for {what}: {self.answers()}"
            self.pause()

    def throughout(self, seconds: int, what: str, condition: Callable[[], object]) -> None:
        self.note(f"checking that {what}")
        for _ in range(seconds):
            self.pause()
            assert condition(), f"expected that {what}: {self.answers()}"

    def pause(self) -> None:
        time.sleep(1)
        assert not self.kubelet.failures, "\n".join(self.kubelet.failures)

    def pods(self) -> list[Pod]:
        return self.kubelet.running()

    def answers(self) -> dict[str, str]:
        return {pod.name: pod.readiness.answer for pod in self.pods()}

    def history(self) -> History:
        return History({pod.name: pod.log.read_text() for pod in self.kubelet.pods})

    def record(self) -> str | None:
        metadata = self.plane.request("GET", self.lease)["metadata"]
        return metadata.get("annotations", {}).get(ANNOTATION)

    def job_leader(self) -> Pod:
        name = self.history().claims["leader"][-1].pod
        return next(pod for pod in self.pods() if pod.name == name)

    def raft_leader(self) -> Pod:
        leaders: list[Pod] = []

        def is_found() -> bool:
            for pod in self.pods():
                if pod.is_ready and self.status(pod)["role"] == "leader":
                    leaders.append(pod)
            return bool(leaders)

        self.until("a Raft leader", is_found)
        return leaders[-1]

    def status(self, pod: Pod) -> Object:
        return json.loads(self.ask(pod, "status", "--json"))

    def is_rolled_out(self) -> bool:
        pods = self.pods()
        if not pods or any(pod.is_terminating or not pod.is_ready for pod in pods):
            return False
        state = self.plane.request("GET", self.path)
        status = state["status"]
        counts = {status.get(key, 0) for key in ("replicas", "updatedReplicas", "readyReplicas")}
        return (
            status.get("observedGeneration") == state["metadata"]["generation"]
            and counts | {len(pods)} == {state["spec"]["replicas"]}
            and pods == self.pods()
        )

    def are_votes_placed(self) -> bool:
        """Returns whether up to three running pods vote, on as many nodes as possible."""
        pods = self.pods()
        nodes = {pod.address: pod.node for pod in pods}
        members = map(json.loads, self.ask(pods[0], "members", "--json").splitlines())
        voting = [nodes.get(entry["address"]) for entry in members if entry["role"] != "learner"]
        return len(voting) == min(3, len(pods)) and set(voting) == set(nodes.values())

    def ask(self, pod: Pod, *arguments: str) -> str:
        options = "--connect", pod.address, "--secret-file", pod.environment()["SECRET_FILE"]
        result = pod.execute("quorate", *arguments, *options)
        assert result.returncode == 0, f"quorate {arguments} on {pod.name}: {result.stderr}"
        return result.stdout

    def kubectl(self, *arguments: str) -> None:
        self.run("kubectl", *arguments)

    def run(self, program: str, *arguments: str) -> str:
        self.note(f"{program} {' '.join(arguments)}")
        result = self.plane.run(program, "--namespace", self.namespace, *arguments)
        assert result.returncode == 0, result.stderr
        return result.stdout

    def note(self, text: str) -> None:
        with (self.logs / "scenario.log").open("a") as log:
            log.write(f"{datetime.now(timezone.utc):%FT%T.%fZ} {text}\n")


def released_chart(directory: Path) -> Path:
    """Unpacks the chart of the previous release in `directory`, and returns its path."""
    chart = directory / "released-chart"
    chart.mkdir(exist_ok=True)
    script = '. .ci/release.sh && git archive "$commit:docs/deploy/chart"'
    archive = subprocess.check_output(["bash", "-c", script], cwd=MANIFEST.parents[2])
    subprocess.run(["tar", "--extract", "--directory", chart], input=archive, check=True)
    return chart
