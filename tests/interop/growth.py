"""ZooKeeper's procedures for growing an ensemble, on Apache's servers and on `quorate serve`.

Prints `ok NAME` or `FAILED NAME: why`. Env: INTEROP_DIR, INTEROP_SERVER, INTEROP_PORT.
"""

import logging
import os
import socket
import subprocess
import time
from collections.abc import Callable
from pathlib import Path

from kazoo.client import KazooClient
from kazoo.exceptions import ConnectionLoss, NewConfigNoQuorumError, ReconfigInProcessError

PORT = int(os.environ.get("INTEROP_PORT", 25300)) + 100
JARS = ":".join(f"/usr/share/java/{jar}.jar" for jar in ("zookeeper", "slf4j-nop", "snappy-java"))
MAIN = "org.apache.zookeeper.server.quorum.QuorumPeerMain"
SYSTEMS = {
    "Apache": ["java", "-Xmx96m", "-XX:TieredStopAtLevel=1", "-cp", JARS, MAIN],
    "quorate": [os.environ["INTEROP_SERVER"], "serve", "--config"],
}
SETTINGS = """tickTime=2000
initLimit=10
syncLimit=5
admin.enableServer=false
standaloneEnabled=false
reconfigEnabled=true
skipACL=yes
"""
FOUNDERS = (1, 2)
VOTES = ("leader", "follower")


def line(number: int, role: str) -> str:
    """Each server has its own host. They could not share a wildcard port on one machine."""
    host = f"127.0.0.{number}"
    return f"server.{number}={host}:{PORT + 1}:{PORT + 2}:{role};{host}:{PORT}"


def until(what: str, condition: Callable[[], bool]) -> None:
    deadline = time.monotonic() + 90
    while not condition():
        assert time.monotonic() < deadline, f"timed out waiting for {what}"
        time.sleep(0.2)


def has_mode(number: int, modes: tuple[str, ...]) -> bool:
    try:
        with socket.create_connection((f"127.0.0.{number}", PORT), 5) as connection:
            connection.sendall(b"srvr")
            report = connection.makefile().read()
    except OSError:
        return False
    return any(f"Mode: {mode}" in report for mode in modes)


class Ensemble:
    def __init__(self, system: str) -> None:
        self.system = system
        self.processes: dict[int, subprocess.Popen[bytes]] = {}
        self.client = KazooClient(f"127.0.0.1:{PORT}", timeout=30)

    def start(self, number: int, role: str) -> None:
        """Starts a server that lists the founders and itself."""
        data = Path(os.environ["INTEROP_DIR"], "growth", self.system, str(number))
        data.mkdir(parents=True)
        roles = dict.fromkeys(FOUNDERS, "participant") | {number: role}
        (data / "myid").write_text(str(number))
        if number in FOUNDERS:
            (data / "initialize").touch()
        (data / "servers").write_text("".join(line(*server) + "\n" for server in roles.items()))
        config = data / "zoo.cfg"
        config.write_text(f"{SETTINGS}dataDir={data}\ndynamicConfigFile={data}/servers\n")
        with open(data / "output", "w") as log:
            command = [*SYSTEMS[self.system], str(config)]
            self.processes[number] = subprocess.Popen(command, stdout=log, stderr=log)

    def stop(self, number: int) -> None:
        process = self.processes.pop(number)
        process.kill()
        process.wait()

    def reconfig(self, joining: str | None = None, leaving: str | None = None) -> None:
        def attempt() -> bool:
            try:
                self.client.reconfig(joining, leaving, None)
            except (ConnectionLoss, NewConfigNoQuorumError, ReconfigInProcessError):
                return False
            return True

        until(f"the reconfig of {joining or leaving}", attempt)

    def add(self, number: int, role: str) -> None:
        self.reconfig(joining=line(number, role))
        modes = VOTES if role == "participant" else ("observer",)
        until(f"server {number} as {role}", lambda: has_mode(number, modes))
        own = KazooClient(f"127.0.0.{number}:{PORT}", timeout=30)
        own.start(60)
        assert own.retry(own.exists, "/data"), "it lacks the data"
        own.stop()

    def remove(self, number: int) -> None:
        self.reconfig(leaving=str(number))
        config, _ = self.client.retry(self.client.get, "/zookeeper/config")
        assert f"127.0.0.{number}:" not in config.decode(), config


def as_participant(ensemble: Ensemble, number: int) -> None:
    """a joiner lists itself as a participant"""
    ensemble.start(number, "participant")
    ensemble.add(number, "participant")


def as_observer(ensemble: Ensemble, number: int) -> None:
    """a joiner lists itself as an observer"""
    ensemble.start(number, "observer")
    ensemble.add(number, "participant")


def again(ensemble: Ensemble, number: int) -> None:
    """an observer is removed and added as a voter"""
    ensemble.start(number, "observer")
    ensemble.add(number, "observer")
    ensemble.remove(number)
    ensemble.add(number, "participant")


def check(system: str) -> None:
    ensemble = Ensemble(system)
    name = "an ensemble starts"
    try:
        for number in FOUNDERS:
            ensemble.start(number, "participant")
        until("the founders", lambda: all(has_mode(number, VOTES) for number in FOUNDERS))
        ensemble.client.start(60)
        ensemble.client.create("/data")
        for number, procedure in enumerate((as_participant, as_observer, again), start=3):
            name = str(procedure.__doc__)
            procedure(ensemble, number)
            ensemble.remove(number)
            ensemble.stop(number)
            print(f"ok {system}, {name}", flush=True)
    except Exception as error:
        print(f"FAILED {system}, {name}: {error!r}", flush=True)
    finally:
        ensemble.client.stop()
        for number in list(ensemble.processes):
            ensemble.stop(number)


if __name__ == "__main__":
    logging.disable(logging.CRITICAL)
    for system in SYSTEMS:
        check(system)
