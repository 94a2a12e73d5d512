"""Runs Apache ZooKeeper (Debian's package) and `quorate serve` on the loopback."""

import contextlib
import os
import socket
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

JARS = [f"/usr/share/java/{name}.jar" for name in ("zookeeper", "slf4j-simple", "snappy-java")]
CLASS_PATH = os.environ.get("ZOOKEEPER_CLASSPATH", ":".join(JARS))
START_SECONDS_MAX = 300


class StartError(Exception):
    """A server has exited, or does not serve clients in time."""


def free_ports(count: int) -> list[int]:
    with contextlib.ExitStack() as stack:
        sockets = [
            stack.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(count)
        ]
        return [listener.getsockname()[1] for listener in sockets]


def write_config(directory: Path, port: int, settings: dict[str, object]) -> Path:
    """Writes the zoo.cfg of a server whose dataDir is `directory`, and returns its path."""
    settings = {
        "dataDir": directory,
        "clientPort": port,
        "clientPortAddress": "127.0.0.1",
        "tickTime": 2000,
        "admin.enableServer": "false",
        **settings,
    }
    config = directory / "zoo.cfg"
    config.write_text("".join(f"{key}={value}\n" for key, value in settings.items()))
    return config


def zookeeper_command(config: Path, *java_options: str) -> list[str]:
    main = "org.apache.zookeeper.server.quorum.QuorumPeerMain"
    return ["java", *java_options, "-cp", CLASS_PATH, main, str(config)]


def report(port: int) -> str:
    """Returns the response to `srvr`, which is empty if no server listens."""
    try:
        with socket.create_connection(("127.0.0.1", port), 1) as connection:
            connection.sendall(b"srvr")
            return connection.makefile().read()
    except OSError:
        return ""


@contextlib.contextmanager
def running(command: list[str], port: int, log: Path) -> Iterator[subprocess.Popen]:
    """Starts a server, waits until it serves clients, and kills it at the end."""
    with log.open("wb") as output:
        server = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=output, stderr=output)
    try:
        deadline = time.monotonic() + START_SECONDS_MAX
        while "Mode:" not in report(port):
            if server.poll() is not None or time.monotonic() > deadline:
                raise StartError(f"{command[0]} does not start:\n{log.read_text()[-2000:]}")
            time.sleep(0.02)
        yield server
    finally:
        server.kill()
        server.wait()
