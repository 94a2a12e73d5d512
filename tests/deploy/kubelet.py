"""Takes the place of the scheduler and the kubelets for the pods of one namespace.

It follows a pod's variables, user, service account, `emptyDir`, probes and grace period. Every
image is the program `service`. Resources, the spread constraint and network policies are ignored.
"""

import subprocess
import threading
import time
import traceback
import uuid
from collections.abc import Callable
from contextlib import closing
from datetime import datetime, timezone
from http.client import HTTPConnection, HTTPException
from pathlib import Path

from control_plane import WAIT_SECONDS_MAX, ControlPlane, Object
from sandbox import PATH, Sandbox

NODES = ("node-a", "node-b", "node-c")
ACCOUNT = "/var/run/secrets/kubernetes.io/serviceaccount"
RESTART_SECONDS = 2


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
            for item in self.plane.watch(f"{self.path}/pods"):
                known = {pod.name: pod for pod in self.pods}
                name = item["metadata"]["name"]
                if name not in known:
                    self.pods.append(Pod(self, item, self.bind(name)))
                elif "deletionTimestamp" in item["metadata"]:
                    known[name].is_terminating = True

    def bind(self, name: str) -> str:
        taken = [pod.node for pod in self.running() if not pod.is_terminating]
        node = min(NODES, key=taken.count)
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
        self.path = f"{kubelet.path}/pods/{self.name}"
        self.spec: Object = item["spec"]
        [self.container] = self.spec["containers"]
        self.log = kubelet.logs / f"{self.name}.log"
        self.is_ready = False
        self.is_terminating = False
        self.is_lost = False
        self.starts = 0

        scratch = {volume["name"] for volume in self.spec["volumes"] if "emptyDir" in volume}
        mounts = self.container["volumeMounts"]
        self.sandbox = Sandbox(
            self.name,
            boot_id=str(uuid.uuid5(uuid.NAMESPACE_DNS, node)),
            user=self.spec["securityContext"]["runAsUser"],
            files=self.account_files(),
            volumes=[mount["mountPath"] for mount in mounts if mount["name"] in scratch],
        )
        self.ip = self.sandbox.ip
        self.sandbox.block(ports=kubelet.blocked_ports)
        self.start_process()
        self.thread = kubelet.spawn(self.supervise)

    def crash(self) -> None:
        """Kills the process, which then restarts with the same address and directory."""
        self.note("SIGKILL")
        self.was_killed = True
        self.is_ready = False
        self.process.kill()

    def lose(self) -> None:
        """Ends the pod as the loss of its machine would, without closing any connection."""
        self.sandbox.unplug()
        self.is_lost = True
        self.crash()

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
                variables[entry["name"]] = entry["value"]
        return variables

    def start_process(self) -> None:
        self.note(f"starting {self.container['image']} at {self.ip} on {self.node}")
        self.readiness = Probe(self.ip, self.container["readinessProbe"], passes=False)
        self.liveness = Probe(self.ip, self.container["livenessProbe"], passes=True)
        self.was_killed = False
        command = self.sandbox.command("service", *self.container.get("args", []))
        with self.log.open("a") as log:
            self.process = subprocess.Popen(command, env=self.environment(), stdout=log, stderr=log)
        self.starts += 1

    def supervise(self) -> None:
        try:
            self.report(is_ready=False)
            while not self.is_terminating and not self.is_lost:
                if self.process.poll() is None:
                    self.probe()
                else:
                    self.restart()
                if self.kubelet.closed.wait(0.2):
                    return
            if not self.was_killed:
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
        assert self.was_killed, f"{self.name} has exited with {self.process.returncode}"
        self.report(is_ready=False)
        time.sleep(RESTART_SECONDS)
        if not self.is_lost:
            self.start_process()

    def terminate(self) -> None:
        self.note("SIGTERM")
        self.process.terminate()
        code = self.process.wait(self.spec["terminationGracePeriodSeconds"])
        self.note(f"exited with {code}")
        assert code == 0, f"{self.name} has exited with {code} after SIGTERM"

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
    def __init__(self, ip: str, spec: Object, passes: bool) -> None:
        self.ip = ip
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
        target = self.spec["httpGet"]
        connection = HTTPConnection(self.ip, target["port"], self.spec["timeoutSeconds"])
        try:
            with closing(connection):
                connection.request("GET", target["path"])
                response = connection.getresponse()
                self.answer = response.read().decode().strip()
                return response.status == 200
        except (OSError, HTTPException) as error:
            self.answer = str(error)
            return False
