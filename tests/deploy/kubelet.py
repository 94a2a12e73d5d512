"""Takes the place of the scheduler and the kubelets for the pods of one namespace.

It follows a pod's variables, user, service account, volumes, probes, stop hook and grace period.
Resources, the spread constraint and network policies are ignored.
"""

import base64
import math
import re
import signal
import subprocess
import threading
import time
import traceback
import uuid
from collections.abc import Callable, Iterator
from contextlib import closing
from datetime import datetime, timezone
from http.client import HTTPConnection, HTTPException
from pathlib import Path
from urllib.error import HTTPError

from control_plane import WAIT_SECONDS_MAX, ControlPlane, Object
from sandbox import PATH, Sandbox

NODES = ("node-a", "node-b", "node-c")
ACCOUNT = "/var/run/secrets/kubernetes.io/serviceaccount"
RESTART_SECONDS = 2
BACK_OFF_SECONDS_MAX = 300
# A kubelet waits at least this long between SIGTERM and SIGKILL.
GRACE_SECONDS_MIN = 2
HTTP_PORT = 8000
PROBE_PORT = 8080
MEMBER_PORT = 7001
PORT_NAMES = {HTTP_PORT: "http", PROBE_PORT: "probes", MEMBER_PORT: "members"}
RELEASED_IMAGE = "orders:released"
EXAMPLE_IMAGE = "orders:example"
MANUAL_IMAGE = "orders:manual"
# The programs of build_images.sh. Every other image is the program `service`.
IMAGES = {
    RELEASED_IMAGE: "orders-released",
    EXAMPLE_IMAGE: "orders",
    MANUAL_IMAGE: "orders-manual",
}


class Kubelet:
    def __init__(self, plane: ControlPlane, namespace: str, logs: Path) -> None:
        self.plane = plane
        self.namespace = namespace
        self.path = f"/api/v1/namespaces/{namespace}"
        self.logs = logs
        # All pods that have ever started.
        self.pods: list[Pod] = []
        # Events that no scenario expects, such as a process that exits by itself.
        self.failures: list[str] = []
        # New pods cannot reach these ports.
        self.blocked_ports: list[int] = []
        self.nodes: tuple[str, ...] = NODES
        self.uses_ipv6 = False
        # Further files of new pods, by their paths.
        self.files: dict[str, str] = {}
        # The back-off of a container that has ended.
        self.restart_seconds: float = RESTART_SECONDS
        # Whether a process may exit with an error, or outlast its grace period.
        self.allows_failures = False
        self.closed = threading.Event()
        self.thread = self.spawn(self.follow_pods)

    def close(self) -> None:
        self.closed.set()
        self.thread.join()
        for pod in self.pods:
            pod.thread.join()

    def running(self) -> list["Pod"]:
        return [pod for pod in self.pods if pod.thread.is_alive()]

    def spawn(self, work: Callable[[], None]) -> threading.Thread:
        def run() -> None:
            try:
                work()
            except Exception:
                self.failures.append(traceback.format_exc())

        thread = threading.Thread(target=run, daemon=True)
        thread.start()
        return thread

    def follow_pods(self) -> None:
        while not self.closed.is_set():
            for item in self.watch_pods():
                # A StatefulSet gives a new pod the name of the old one.
                known = {pod.uid: pod for pod in self.pods}
                uid = item["metadata"]["uid"]
                if uid not in known:
                    self.pods.append(Pod(self, item, self.bind(item["metadata"]["name"])))
                    self.publish_names()
                elif "deletionTimestamp" in item["metadata"]:
                    known[uid].mark_terminating()

    def publish_names(self) -> None:
        """Takes the place of the DNS of a headless Service."""
        pods = [pod for pod in self.running() if "subdomain" in pod.spec]
        names = {f"{pod.name}.{pod.spec['subdomain']}": pod.ip for pod in pods}
        for pod in self.running() if names else []:
            pod.sandbox.set_hosts(names)

    def watch_pods(self) -> Iterator[Object]:
        """Ends early during an outage of the API server, which leaves the pods running."""
        if self.plane.is_down:
            self.closed.wait(0.2)
            return
        try:
            yield from self.plane.watch(f"{self.path}/pods")
        except (OSError, HTTPException) as error:
            # After its start, the API server refuses watches until it has filled its cache.
            is_starting = isinstance(error, HTTPError) and error.code == 429
            if not (self.plane.is_down or is_starting):
                raise
            self.closed.wait(0.2)

    def bind(self, name: str) -> str:
        taken = [pod.node for pod in self.running() if not pod.is_terminating]
        node = min(self.nodes, key=taken.count)
        binding = {"metadata": {"name": name}, "target": {"name": node}}
        self.plane.request("POST", f"{self.path}/pods/{name}/binding", binding)
        return node


class Pod:
    """A sandbox, and a thread that runs, probes and stops the process in it."""

    def __init__(self, kubelet: Kubelet, item: Object, node: str) -> None:
        self.kubelet = kubelet
        self.plane = kubelet.plane
        self.node = node
        self.name: str = item["metadata"]["name"]
        self.uid: str = item["metadata"]["uid"]
        self.path = f"{kubelet.path}/pods/{self.name}"
        self.spec: Object = item["spec"]
        [self.container] = self.spec["containers"]
        self.log = kubelet.logs / f"{self.name}.log"
        self.is_ready = False
        self.is_terminating = False
        self.terminating_since = math.inf
        self.is_lost = False
        self.starts = 0
        self.exit_codes: list[int] = []
        # The delays of the next restarts. After these, `Kubelet.restart_seconds` applies.
        self.back_offs: Iterator[int] = iter(())

        scratch = {volume["name"] for volume in self.spec["volumes"] if "emptyDir" in volume}
        mounts = self.container["volumeMounts"]
        claims = {
            volume["name"]: f"{kubelet.namespace}-{volume['persistentVolumeClaim']['claimName']}"
            for volume in self.spec["volumes"]
            if "persistentVolumeClaim" in volume
        }
        self.sandbox = Sandbox(
            self.name,
            boot_id=str(uuid.uuid5(uuid.NAMESPACE_DNS, node)),
            user=self.spec["securityContext"]["runAsUser"],
            files=self.account_files() | self.secret_files() | kubelet.files,
            volumes=[mount["mountPath"] for mount in mounts if mount["name"] in scratch],
        )
        for mount in mounts:
            if mount["name"] in claims:
                self.sandbox.attach(claims[mount["name"]], mount["mountPath"])
        self.ip = self.sandbox.ipv6 if kubelet.uses_ipv6 else self.sandbox.ip
        host = f"[{self.ip}]" if kubelet.uses_ipv6 else self.ip
        self.address = f"{host}:{self.port(MEMBER_PORT)}"
        self.sandbox.block(ports=kubelet.blocked_ports)
        self.start_process()
        self.thread = kubelet.spawn(self.supervise)

    def mark_terminating(self) -> None:
        self.terminating_since = min(self.terminating_since, time.monotonic())
        self.is_terminating = True

    def crash(self) -> None:
        """Kills the process, which then restarts with the same address and directory."""
        self.note("SIGKILL")
        self.was_killed = True
        self.is_ready = False
        self.process.kill()

    def lose(self) -> None:
        """Ends the pod as the loss of its machine would, without closing any connection."""
        self.was_killed = True
        self.sandbox.unplug()
        self.is_lost = True
        self.crash()

    def is_running(self) -> bool:
        return not self.was_killed and not self.is_terminating and self.process.poll() is None

    def http(self, method: str, path: str, port: int = PROBE_PORT) -> tuple[int, str]:
        return fetch(HTTPConnection(self.ip, self.port(port), timeout=10), method, path)

    def port(self, port: int | str) -> int:
        """Resolves the name or the default number of a port, as a Service does its target."""
        named = {entry.get("name"): entry["containerPort"] for entry in self.container["ports"]}
        if isinstance(port, str):
            return named[port]
        return named.get(PORT_NAMES[port], port)

    def execute(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        """Acts as `kubectl exec`."""
        return subprocess.run(
            self.sandbox.command(*arguments),
            env=self.environment(),
            capture_output=True,
            text=True,
            timeout=2 * WAIT_SECONDS_MAX,
        )

    def account_files(self) -> dict[str, str]:
        path = f"{self.kubelet.path}/serviceaccounts/{self.spec['serviceAccountName']}/token"
        # Such a token is valid only for as long as the pod exists.
        owner = {"apiVersion": "v1", "kind": "Pod", "name": self.name}
        response = self.plane.request("POST", path, {"spec": {"boundObjectRef": owner}})
        return {
            f"{ACCOUNT}/token": response["status"]["token"],
            f"{ACCOUNT}/ca.crt": self.plane.certificate.read_text(),
            f"{ACCOUNT}/namespace": self.kubelet.namespace,
        }

    def secret_files(self) -> dict[str, str]:
        mounts = {mount["name"]: mount["mountPath"] for mount in self.container["volumeMounts"]}
        files = {}
        for volume in self.spec["volumes"]:
            if "secret" in volume:
                path = f"{self.kubelet.path}/secrets/{volume['secret']['secretName']}"
                for key, value in self.plane.request("GET", path)["data"].items():
                    files[f"{mounts[volume['name']]}/{key}"] = base64.b64decode(value).decode()
        return files

    def environment(self) -> dict[str, str]:
        fields = {"status.podIP": self.ip}
        variables = {
            "PATH": PATH,
            "KUBERNETES_SERVICE_HOST": self.plane.host,
            "KUBERNETES_SERVICE_PORT": str(self.plane.port),
        }
        for entry in self.container["env"]:
            if "valueFrom" in entry:
                variables[entry["name"]] = fields[entry["valueFrom"]["fieldRef"]["fieldPath"]]
            else:
                variables[entry["name"]] = expand(entry["value"], variables)
        return variables

    def start_process(self) -> None:
        self.note(f"starting {self.container['image']} at {self.ip} on {self.node}")
        self.readiness = Probe(self, self.container["readinessProbe"], passes=False)
        self.liveness = Probe(self, self.container["livenessProbe"], passes=True)
        # A scenario sets this in place of a minute of failed liveness probes.
        self.is_unhealthy = False
        self.was_killed = False
        self.is_backing_off = False
        arguments = [expand(word, self.environment()) for word in self.container.get("args", [])]
        program = IMAGES.get(self.container["image"], "service")
        command = self.sandbox.command(program, *arguments)
        with self.log.open("a") as log:
            self.process = subprocess.Popen(command, env=self.environment(), stdout=log, stderr=log)
        self.starts += 1

    def supervise(self) -> None:
        try:
            self.report(is_ready=False)
            while not self.is_terminating and not self.is_lost:
                if self.process.poll() is not None:
                    self.restart()
                elif self.is_unhealthy:
                    self.stop_unhealthy()
                else:
                    self.probe()
                if self.kubelet.closed.wait(0.2):
                    return
            if not self.was_killed and not self.is_backing_off:
                self.terminate()
            self.plane.request("DELETE", self.path, {"gracePeriodSeconds": 0})
        finally:
            self.process.kill()
            self.process.wait()
            self.sandbox.close()

    def probe(self) -> None:
        assert self.liveness.poll(), f"{self.name} is not alive: {self.liveness.answer}"
        previous = self.readiness.answer
        is_ready = self.readiness.poll() and not self.was_killed
        if self.readiness.answer != previous:
            self.note(f"ready? {self.readiness.answer}")
        if is_ready != self.is_ready:
            self.report(is_ready)

    def restart(self) -> None:
        code = self.process.returncode
        is_expected = self.was_killed or self.kubelet.allows_failures
        assert is_expected, f"{self.name} has exited with {code}"
        self.exit_codes.append(code)
        self.is_backing_off = True
        self.report(is_ready=False)
        since = time.monotonic()
        back_off = next(self.back_offs, None)
        while not (self.kubelet.closed.wait(0.2) or self.is_lost or self.is_terminating):
            delay = self.kubelet.restart_seconds if back_off is None else back_off
            if time.monotonic() >= since + delay:
                self.start_process()
                return

    def stop_unhealthy(self) -> None:
        """Ends the container as after a failed liveness probe. It then restarts."""
        key = "terminationGracePeriodSeconds"
        self.report(is_ready=False)
        self.stop(self.container["livenessProbe"].get(key, self.spec[key]))
        self.was_killed = True

    def terminate(self) -> None:
        code = self.stop(self.spec["terminationGracePeriodSeconds"])
        self.exit_codes.append(code)
        is_expected = code == 0 or self.kubelet.allows_failures
        assert is_expected, f"{self.name} has exited with {code} after SIGTERM"

    def stop(self, grace: int) -> int:
        """Runs the stop hook, sends SIGTERM and perhaps SIGKILL, and returns the exit code."""
        if hook := self.container.get("lifecycle", {}).get("preStop"):
            delay = min(grace, hook["sleep"]["seconds"])
            time.sleep(delay)
            grace -= delay
        self.note("SIGTERM")
        self.process.terminate()
        # A stalled process does most harm if it goes on now.
        self.process.send_signal(signal.SIGCONT)
        try:
            self.process.wait(max(grace, GRACE_SECONDS_MIN))
        except subprocess.TimeoutExpired:
            self.crash()
        code = self.process.wait()
        self.note(f"exited with {code}")
        return code

    def report(self, is_ready: bool) -> None:
        now = f"{datetime.now(timezone.utc):%FT%TZ}"
        condition = {"type": "Ready", "status": str(is_ready), "lastTransitionTime": now}
        status = {"phase": "Running", "podIP": self.ip, "conditions": [condition]}
        self.plane.request("PATCH", f"{self.path}/status", {"status": status})
        self.is_ready = is_ready

    def note(self, text: str) -> None:
        with self.log.open("a") as log:
            log.write(f"{datetime.now(timezone.utc):%FT%T.%fZ} kubelet: {text}\n")


class Probe:
    def __init__(self, pod: Pod, spec: Object, passes: bool) -> None:
        self.ip = pod.ip
        self.port = pod.port(spec["httpGet"]["port"])
        self.spec = spec
        self.passes = passes
        self.answer = ""
        self.failures = 0
        self.due = time.monotonic()

    def poll(self) -> bool:
        """Sends a request if one is due, and returns the state of the probe."""
        if time.monotonic() >= self.due:
            self.due = time.monotonic() + self.spec["periodSeconds"]
            if self.request():
                self.failures = 0
                self.passes = True
            else:
                self.failures += 1
                if self.failures >= self.spec["failureThreshold"]:
                    self.passes = False
        return self.passes

    def request(self) -> bool:
        connection = HTTPConnection(self.ip, self.port, self.spec["timeoutSeconds"])
        status, self.answer = fetch(connection, "GET", self.spec["httpGet"]["path"])
        return status == 200


def expand(text: str, variables: dict[str, str]) -> str:
    """Replaces each $(NAME), as the kubelet does."""
    return re.sub(r"\$\((\w+)\)", lambda match: variables.get(match[1], match[0]), text)


def real_back_offs(stage: int) -> Iterator[int]:
    """Yields the delays of a real kubelet: none, and then 10 s, which double up to five minutes.

    It skips the delays between the first and `stage`.
    """
    yield 0
    while True:
        yield stage
        stage = min(2 * stage, BACK_OFF_SECONDS_MAX)


def fetch(connection: HTTPConnection, method: str, path: str) -> tuple[int, str]:
    """Returns the status and the body, or 0 and the error."""
    try:
        with closing(connection):
            connection.request(method, path)
            response = connection.getresponse()
            return response.status, response.read().decode().strip()
    except (OSError, HTTPException) as error:
        return 0, str(error)
