"""A Kubernetes control plane, by default on loopback, without nodes.

Needs etcd, kube-apiserver, kube-controller-manager, kubectl and openssl in PATH.
"""

import json
import os
import secrets
import socket
import ssl
import subprocess
import tempfile
import time
import urllib.parse
import urllib.request
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

Object = dict[str, Any]
WAIT_SECONDS_MAX = 120
CONTROLLERS = (
    "statefulset",
    "disruption",
    "deployment",
    "replicaset",
    "serviceaccount",
    "garbage-collector",
)


def until(what: str, condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + WAIT_SECONDS_MAX
    while not condition():
        assert time.monotonic() < deadline, f"timed out waiting for {what}"
        time.sleep(0.2)


def free_ports(count: int) -> list[int]:
    with ExitStack() as stack:
        address = ("127.0.0.1", 0)
        listeners = [stack.enter_context(socket.create_server(address)) for _ in range(count)]
        return [listener.getsockname()[1] for listener in listeners]


def selector_text(selector: Object) -> str:
    terms = [f"{key}={value}" for key, value in selector["matchLabels"].items()]
    for expression in selector.get("matchExpressions", []):
        assert expression["operator"] == "Exists", expression
        terms.append(expression["key"])
    return ",".join(terms)


class ControlPlane:
    """etcd, the API server and the controller manager, which run until `cleanup` is closed."""

    def __init__(self, cleanup: ExitStack, host: str = "127.0.0.1") -> None:
        self.cleanup = cleanup
        self.directory = Path(cleanup.enter_context(tempfile.TemporaryDirectory()))
        self.servers: dict[str, subprocess.Popen[bytes]] = {}
        # Whether the API server is stopped on purpose, or has not become ready since.
        self.is_down = False
        self.token = secrets.token_hex()
        self.certificate = self.directory / "certs/apiserver.crt"
        self.host = host
        self.port, etcd_port, peer_port = free_ports(3)
        self.url = f"https://{host}:{self.port}"
        config = self.write_config()
        # With these, kubectl cannot reach a cluster of the user.
        self.environment = os.environ | {"KUBECONFIG": str(config), "HOME": str(self.directory)}

        etcd = f"http://127.0.0.1:{etcd_port}"
        self.start(
            "etcd",
            f"--data-dir={self.directory}/etcd",
            f"--listen-client-urls={etcd}",
            f"--advertise-client-urls={etcd}",
            f"--listen-peer-urls=http://127.0.0.1:{peer_port}",
        )
        self.start_api_server(etcd)
        until("the API server", self.is_ready)
        self.tls = ssl.create_default_context(cafile=self.certificate)
        self.start(
            "kube-controller-manager",
            f"--kubeconfig={config}",
            "--leader-elect=false",
            "--secure-port=0",
            "--controllers=" + ",".join(f"{name}-controller" for name in CONTROLLERS),
        )

    @contextmanager
    def outage(self) -> Iterator[None]:
        """Kills the API server, and starts it again after the block."""
        self.is_down = True
        server = self.servers["kube-apiserver"]
        server.kill()
        server.wait()
        try:
            yield
        finally:
            self.start(*server.args)
            until("the API server", self.is_ready)
            self.is_down = False

    def kubectl(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        return self.run("kubectl", *arguments)

    def run(self, *command: str) -> subprocess.CompletedProcess[str]:
        """Runs a client of this control plane."""
        return subprocess.run(
            command,
            env=self.environment,
            capture_output=True,
            text=True,
            timeout=WAIT_SECONDS_MAX,
        )

    def request(self, method: str, path: str, body: Object | None = None) -> Object:
        self.check_servers()
        content = "application/merge-patch+json" if method == "PATCH" else "application/json"
        request = urllib.request.Request(
            self.url + path,
            method=method,
            data=None if body is None else json.dumps(body).encode(),
            headers={"Authorization": f"Bearer {self.token}", "Content-Type": content},
        )
        with urllib.request.urlopen(request, context=self.tls, timeout=WAIT_SECONDS_MAX) as reply:
            return json.load(reply)

    def watch(self, path: str) -> Iterator[Object]:
        """Yields the objects at `path`, and then each that changes. Ends after 5 s."""
        # Without a version, the API server waits until its cache has etcd's newest revision. With
        # an old etcd, that wait fails for as long as no object of this kind changes.
        url = f"{self.url}{path}?watch=true&resourceVersion=0&timeoutSeconds=5"
        request = urllib.request.Request(url, headers={"Authorization": f"Bearer {self.token}"})
        with urllib.request.urlopen(request, context=self.tls, timeout=WAIT_SECONDS_MAX) as reply:
            for event in map(json.loads, reply):
                assert event["type"] != "ERROR", f"the watch of {path} failed: {event['object']}"
                if event["type"] in ("ADDED", "MODIFIED"):
                    yield event["object"]

    def selectors(self, namespace: str, name: str) -> dict[str, str]:
        """Returns the selectors of the chart's objects with this name, in kubectl's syntax."""
        kinds = "service,networkpolicy,poddisruptionbudget"
        result = self.kubectl("--namespace", namespace, "get", kinds, name, "--output=json")
        assert result.returncode == 0, result.stderr
        service, policy, budget = (item["spec"] for item in json.loads(result.stdout)["items"])
        selectors = {
            "Service": {"matchLabels": service["selector"]},
            "policy": policy["podSelector"],
            "policy's rule for members": policy["ingress"][0]["from"][0]["podSelector"],
            "budget": budget["selector"],
        }
        return {name: selector_text(selector) for name, selector in selectors.items()}

    def pods(self, namespace: str, selector: str = "") -> set[str]:
        query = urllib.parse.urlencode({"labelSelector": selector})
        items = self.request("GET", f"/api/v1/namespaces/{namespace}/pods?{query}")["items"]
        return {item["metadata"]["name"] for item in items}

    def unselected_pods(self, namespace: str, selector: str) -> set[str]:
        # Pods may come and go between the requests.
        return (self.pods(namespace) - self.pods(namespace, selector)) & self.pods(namespace)

    def write_config(self) -> Path:
        cluster = {"server": self.url, "certificate-authority": str(self.certificate)}
        config = {
            "apiVersion": "v1",
            "kind": "Config",
            "current-context": "test",
            "clusters": [{"name": "test", "cluster": cluster}],
            "users": [{"name": "test", "user": {"token": self.token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
        }
        path = self.directory / "config"
        path.write_text(json.dumps(config))
        return path

    def start_api_server(self, etcd: str) -> None:
        key = self.directory / "key"
        subprocess.run(["openssl", "genrsa", "-out", key, "2048"], check=True, capture_output=True)
        tokens = self.directory / "tokens"
        tokens.write_text(f"{self.token},test,1,system:masters\n")
        self.start(
            "kube-apiserver",
            f"--etcd-servers={etcd}",
            f"--bind-address={self.host}",
            f"--secure-port={self.port}",
            f"--advertise-address={self.host}",
            "--authorization-mode=RBAC",
            "--endpoint-reconciler-type=none",
            f"--cert-dir={self.certificate.parent}",
            f"--token-auth-file={tokens}",
            f"--service-account-issuer={self.url}",
            f"--service-account-key-file={key}",
            f"--service-account-signing-key-file={key}",
            "--service-cluster-ip-range=10.96.0.0/24",
        )

    def start(self, program: str, *arguments: str) -> None:
        with (self.directory / f"{program}.log").open("a") as log:
            server = subprocess.Popen([program, *arguments], stdout=log, stderr=log)
        self.cleanup.callback(server.wait)
        self.cleanup.callback(server.kill)
        self.servers[program] = server

    def is_ready(self) -> bool:
        self.check_servers()
        return self.certificate.exists() and self.kubectl("get", "--raw=/readyz").returncode == 0

    def check_servers(self) -> None:
        for program, server in self.servers.items():
            log = self.directory / f"{program}.log"
            assert server.poll() is None, f"{program} has exited:\n{log.read_text()[-2000:]}"
