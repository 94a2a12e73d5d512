"""Replaces three Apache servers by `quorate serve`, as cli/docs/zookeeper.md describes.

Prints `ok NAME` or `FAILED NAME: why`. Env: INTEROP_DIR, INTEROP_SERVER, INTEROP_PORT.
"""

import logging
import os
import socket
import subprocess
import sys
import time
from pathlib import Path

from kazoo.client import KazooClient
from kazoo.security import make_digest_acl

QUORATE = os.environ["INTEROP_SERVER"]
FOLDER = Path(os.environ["INTEROP_DIR"]) / "migration"
PORT = int(os.environ.get("INTEROP_PORT", 25300)) + 60
SERVERS = (1, 2, 3)
JARS = ":".join(f"/usr/share/java/{it}.jar" for it in ("zookeeper", "slf4j-simple", "snappy-java"))
APACHE = ["java", "-Xmx96m", "-XX:TieredStopAtLevel=1", "-cp", JARS,
          "org.apache.zookeeper.server.quorum.QuorumPeerMain"]
processes = {}


def config(n):
    return FOLDER / f"{n}/zoo.cfg"


def configure(n):
    data = FOLDER / str(n)
    data.mkdir(parents=True)
    (data / "myid").write_text(f"{n}\n")
    lines = [f"dataDir={data}", f"dataLogDir={data}/log", f"clientPort={PORT + n}",
             "clientPortAddress=127.0.0.1", "tickTime=2000", "initLimit=10", "syncLimit=5",
             "admin.enableServer=false"]
    lines += [f"server.{it}=127.0.0.1:{PORT + 10 + it}:{PORT + 20 + it}" for it in SERVERS]
    config(n).write_text("\n".join(lines))


def start(n, *command):
    with open(FOLDER / f"{n}/output", "w") as log:
        processes[n] = subprocess.Popen([*command, config(n)], stdout=log, stderr=log)


def stop(n):
    processes[n].terminate()
    processes.pop(n).wait()


def srvr(n):
    try:
        with socket.create_connection(("127.0.0.1", PORT + n), 5) as connection:
            connection.sendall(b"srvr")
            return connection.makefile().read()
    except OSError:
        return ""


def until(what, condition):
    deadline = time.monotonic() + 120
    while not condition():
        assert time.monotonic() < deadline, f"timed out waiting for {what}"
        time.sleep(0.2)


def migrate():
    for n in SERVERS:
        configure(n)
        start(n, *APACHE)
    until("Apache's ensemble", lambda: all("Mode:" in srvr(n) for n in SERVERS))
    client = KazooClient(",".join(f"127.0.0.1:{PORT + n}" for n in SERVERS),
                         auth_data=[("digest", "ann:word")])
    client.start(60)
    for number in range(30):
        client.create("/orders/n-", str(number).encode(), sequence=True, makepath=True)
    client.create("/private", b"secret", acl=[make_digest_acl("ann", "word", all=True)])
    client.create("/session", ephemeral=True)
    old_zxid = client.exists("/session").czxid

    leader = next(n for n in SERVERS if "Mode: leader" in srvr(n))
    others = [n for n in SERVERS if n != leader]
    for n in [*others, leader]:
        stop(n)
    for n in others:
        start(n, QUORATE, "serve", "--config")
    for n in others:
        until("the advice to import", lambda: "quorate import" in (FOLDER / f"{n}/output").read_text())
        assert "Mode:" not in srvr(n), "it serves an empty tree"
    subprocess.run([QUORATE, "import", "--config", config(leader)], check=True, stdout=subprocess.DEVNULL)
    start(leader, QUORATE, "serve", "--config")
    until("three voters", lambda: all(
        "Mode: leader" in it or "Mode: follower" in it for it in map(srvr, SERVERS)))

    until("the old client", lambda: client.connected)
    assert len(client.get_children("/orders")) == 30
    assert client.get("/private")[0] == b"secret" and not client.exists("/session")
    path = client.create("/orders/n-", sequence=True)
    assert path == "/orders/n-0000000030" and client.exists(path).czxid > old_zxid, path
    client.stop()


logging.disable(logging.CRITICAL)
NAME = "an Apache ensemble is replaced in place"
try:
    migrate()
    print(f"ok {NAME}")
except Exception as error:
    print(f"FAILED {NAME}: {error!r}")
    sys.exit(1)
finally:
    for number in list(processes):
        stop(number)
