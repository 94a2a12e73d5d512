"""kazoo's side of the tests in tests/zookeeper/interop.rs.

contend.py HOSTS lock PATH COUNT ROUNDS   adds 1 to the node COUNT, ROUNDS times, under the lock PATH
contend.py HOSTS elect PATH UNTIL         stands for election once, and leads until UNTIL is there
contend.py HOSTS commands LIMIT           runs the commands on its input, and prints true or false

The commands are `acquire CLAIM PATH MILLISECONDS` and `release CLAIM PATH`. A claim is `Read`,
`Write`, a `Plain` lock, a `Leader`, or a `Permit` of a semaphore with LIMIT permits. As in an
application, the object of a recipe is used again.
"""
import sys
import threading

from kazoo.client import KazooClient
from kazoo.exceptions import LockTimeout


def run_commands(zk, limit):
    recipes = {
        "Read": zk.ReadLock,
        "Write": zk.WriteLock,
        "Plain": zk.Lock,
        "Leader": lambda path: zk.Election(path).lock,
        "Permit": lambda path: zk.Semaphore(path, max_leases=limit),
    }
    held = {}
    for line in sys.stdin:
        command, claim, path, *milliseconds = line.split()
        if command == "acquire":
            held.setdefault((claim, path), recipes[claim](path))
            try:
                result = held[claim, path].acquire(timeout=int(milliseconds[0]) / 1000)
            except LockTimeout:
                result = False
        else:
            result = held[claim, path].release()
        print("true" if result else "false", flush=True)


def main():
    hosts, what, path = sys.argv[1:4]
    zk = KazooClient(hosts, timeout=10)
    zk.start(30)
    if what == "lock":
        count, rounds = sys.argv[4], int(sys.argv[5])
        for _ in range(rounds):
            with zk.Lock(path, "kazoo", extra_lock_patterns=("-lock-",)):
                zk.sync(count)
                data, stat = zk.get(count)
                zk.set(count, b"%d" % (int(data) + 1), version=stat.version)
    elif what == "commands":
        run_commands(zk, int(sys.argv[3]))
    else:
        until = sys.argv[4]

        def lead():
            over = threading.Event()
            zk.DataWatch(until, lambda data, stat: stat and over.set())
            assert over.wait(30)

        zk.Election(path, "kazoo").run(lead)
    zk.stop()


main()
