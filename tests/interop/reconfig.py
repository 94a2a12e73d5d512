"""kazoo changes the members: one that nobody reaches, and, of three, one that joins, votes and leaves.

reconfig.py HOSTS CLUSTER: prints `ok NAME` or `FAILED NAME: why`, and fails if one did.
"""
import logging
import subprocess
import sys
import traceback

from kazoo.exceptions import BadArgumentsError, BadVersionError, NoAuthError
from kazoo.retry import KazooRetry
from timed_kazoo import TimedClient

HOSTS, CLUSTER = sys.argv[1], sys.argv[2]
PORT = int(HOSTS.split(",")[0].rsplit(":", 1)[1]) - 1


def client(hosts, **options):
    retry = {"max_tries": -1, "delay": 0.02, "max_delay": 0.3}
    zk = TimedClient(hosts, timeout=20, connection_retry=KazooRetry(**retry),
                     command_retry=KazooRetry(**retry), **options)
    zk.start(30)
    return zk


def change(zk, joining=None, leaving=None, version=-1):
    data, stat = zk.reconfig(joining, leaving, None, from_config=version)
    assert stat.dataLength == len(data), (data, stat)
    return data.decode()


def refused(error, zk, **what):
    try:
        change(zk, **what)
    except error:
        return
    raise AssertionError(f"{what} is no {error.__name__}")


def an_observer(zk):
    line = "server.100=127.0.0.1:9:10:observer;127.0.0.1:11"
    stranger = client(HOSTS)
    refused(NoAuthError, stranger, joining=line)
    stranger.stop()
    text = change(zk, joining=line)
    assert line in text, text
    version = int(text.rsplit("=", 1)[1], 16)
    refused(BadVersionError, zk, leaving="100", version=version + 1)
    assert line not in change(zk, leaving="100", version=version)
    refused(BadArgumentsError, zk, joining="some thing")


def a_voter(zk):
    run = lambda *what: subprocess.run([CLUSTER, *what], check=True)
    run("begin", "4")
    line = f"server.4=127.0.0.1:{PORT + 54}:{PORT + 94}:participant;127.0.0.1:{PORT + 4}"
    text = change(zk, joining=line)
    assert line in text, text
    fourth = client(f"127.0.0.1:{PORT + 4}")
    fourth.create("/by-the-fourth", b"1")
    # The first one finds it again, and three of four are enough.
    run("kill", "1")
    run("begin", "1")
    run("kill", "2")
    first = client(f"127.0.0.1:{PORT + 1}")
    first.retry(first.create, "/by-the-first", b"1")
    fourth.retry(fourth.sync, "/")
    assert fourth.retry(fourth.exists, "/by-the-first")
    run("begin", "2")
    [it.stop() for it in (first, fourth)]
    assert "server.4=" not in zk.retry(change, zk, leaving="4")


logging.disable(logging.CRITICAL)
failed = 0
zk = client(HOSTS, auth_data=[("digest", "super:test")])
checks = [("an observer joins and leaves", an_observer)]
if "," in HOSTS:
    checks.append(("a member joins, votes and leaves", a_voter))
for name, check in checks:
    try:
        check(zk)
        print(f"ok kazoo reconfig, {name}", flush=True)
    except Exception as error:
        traceback.print_exc()
        print(f"FAILED kazoo reconfig, {name}: {error!r}", flush=True)
        failed += 1
zk.stop()
sys.exit(1 if failed else 0)
