"""The systems that failover.py compares, each with its default settings.

A system starts on a machine, reports the machine's role, and writes through it every 20 ms. Its
clients retry promptly, so that the servers are measured and not the backoff of a client library.
"""

import contextlib
import http.client
import json
import socket
import threading
from time import monotonic as now, sleep

from common import wait_for

PACE_SECONDS = 0.02
ZOOKEEPER_JAR = "/usr/share/java/zookeeper.jar"


class ZooKeeper:
    """Apache ZooKeeper, with the timeouts of its sample configuration, and kazoo as the client."""

    def command(self, world, config):
        main = "org.apache.zookeeper.server.quorum.QuorumPeerMain"
        return ["java", "-cp", ZOOKEEPER_JAR, main, config]

    def start(self, machine):
        founders = machine.world.founders
        if not machine.data.exists():
            machine.data.mkdir()
            (machine.data / "initialize").touch()
        (machine.data / "myid").write_text(str(founders.index(machine) + 1))
        lines = ["tickTime=2000", "initLimit=10", "syncLimit=5", f"dataDir={machine.data}",
                 "clientPort=2181", "admin.enableServer=false"]
        lines += [f"server.{number}={it.ip}:2888:3888" for number, it in enumerate(founders, 1)]
        config = machine.data.with_suffix(".cfg")
        config.write_text("\n".join(lines) + "\n")
        machine.spawn(*self.command(machine.world, config))

    def role(self, machine):
        """Returns `leader`, `follower`, or None if the machine is not serving."""
        with contextlib.suppress(OSError), socket.create_connection((machine.ip, 2181), 1) as peer:
            peer.sendall(b"srvr")
            mode = peer.makefile().read().partition("Mode: ")[2].split("\n")[0]
            return mode if mode in ("leader", "follower") else None

    def write(self, machine, writes, ended):
        """Appends the start and end time of each acknowledged write, until `ended` is set."""
        from kazoo.client import KazooClient
        from kazoo.exceptions import KazooException

        retry = {"max_tries": -1, "delay": 0.05, "backoff": 1}
        client = KazooClient(f"{machine.ip}:2181", connection_retry=retry)
        client.start(60)
        client.retry(client.ensure_path, "/gap")
        while not ended.wait(PACE_SECONDS):
            with contextlib.suppress(KazooException):
                began = now()
                client.set("/gap", b"x")
                writes.append((began, now()))
        client.stop()
        client.close()


class Serve(ZooKeeper):
    """`quorate serve`, with the same configuration file and client as ZooKeeper."""

    def command(self, world, config):
        return [world.program("quorate"), "serve", "--allow-anonymous-clients", "--config", config]


class Etcd:
    """etcd through its HTTP gateway. A write is repeated when it is 200 ms late."""

    def start(self, machine):
        peer_url = f"http://{machine.ip}:2380"
        client_url = f"http://{machine.ip}:2379"
        cluster = ",".join(f"{it.name}=http://{it.ip}:2380" for it in machine.world.founders)
        machine.spawn(
            "etcd", "--name", machine.name, "--data-dir", machine.data,
            "--initial-cluster", cluster,
            "--listen-peer-urls", peer_url, "--initial-advertise-peer-urls", peer_url,
            "--listen-client-urls", client_url, "--advertise-client-urls", client_url)

    def role(self, machine):
        status = self._request(machine, "maintenance/status", {})
        if status and "leader" in status:
            return "leader" if status["leader"] == status["header"]["member_id"] else "follower"

    def write(self, machine, writes, ended):
        while not ended.wait(PACE_SECONDS):
            began = now()
            if self._request(machine, "kv/put", {"key": "eA==", "value": "eA=="}):
                writes.append((began, now()))

    def _request(self, machine, path, body):
        timeout = 0.2 + 2 * machine.world.round_trip
        connection = http.client.HTTPConnection(machine.ip, 2379, timeout=timeout)
        with contextlib.suppress(OSError, http.client.HTTPException):
            with contextlib.closing(connection):
                connection.request("POST", f"/v3/{path}", json.dumps(body))
                response = connection.getresponse()
                return response.status == 200 and json.load(response)


class Member:
    """The worker, which writes with `Service::put` in its own process."""

    def start(self, machine):
        machine.start()

    def role(self, machine):
        return machine.is_ready() and machine.status().get("role", "").lower()

    def write(self, machine, writes, ended):
        seen = len(machine.events())
        while not ended.wait(0.1):
            events = machine.events()[seen:]
            seen += len(events)
            writes += [(float(it.words[0]), it.time) for it in events if it.kind == "put"]


SYSTEMS = {"zookeeper": ZooKeeper(), "etcd": Etcd(), "serve": Serve(), "member": Member()}


class Writers:
    """Writes through some machines for the duration of a `with` block.

    `writes` has the start and end times of the acknowledged writes, under the keys of `machines`.
    """

    def __init__(self, system, machines: dict) -> None:
        self.writes: dict[str, list[tuple[float, float]]] = {key: [] for key in machines}
        self._ended = threading.Event()
        self._threads = [
            threading.Thread(
                target=system.write, args=(machine, self.writes[key], self._ended), daemon=True)
            for key, machine in machines.items()
        ]

    def __enter__(self) -> "Writers":
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._ended.set()
        for thread in self._threads:
            thread.join(30)

    def await_count(self, count: int) -> None:
        wait_for("writes", lambda: all(len(writes) >= count for writes in self.writes.values()))

    def await_write_after(self, time: float) -> None:
        """Waits until every writer has completed a write that began after `time`."""
        wait_for("later writes", lambda: all(writes[-1][0] > time for writes in self.writes.values()))


def settled_leader(world, system):
    """Waits until all voters are serving, also after a pause, and returns their leader."""
    def find():
        roles = [system.role(it) for it in world.founders]
        return all(roles) and roles.count("leader") == 1 and world.founders[roles.index("leader")]

    wait_for("a leader", find)
    sleep(2)
    return wait_for("a leader", find)
