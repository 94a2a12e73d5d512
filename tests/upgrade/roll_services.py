"""Upgrades a running cluster of `Member`s one by one, rolls it back, and uses remote clients of both releases.

roll_services.py OLD_RULES NEW_RULES OLD_DIR NEW_DIR

Each directory is the output of a Cargo build, with `quorate`, `service` and `examples/upgrade_client`.
OLD_RULES and NEW_RULES are the newest rules of each build, such as 0.9. Exits with 0 if:

- the leader's job keeps counting, and no count is acknowledged twice;
- both clients pass their checks on old members, on every mix, and under the new rules;
- a lock, a watch and a follower of each client survive the upgrade, the rollback and the end of the upgrade;
- the old rules stay in force until `quorate finish-upgrade`, which names the old members while there are any;
- in every mix, the other two members serve while one is killed, also if it was the Raft leader;
- a member that is rolled back too late refuses to run, and keeps its id when it is upgraded again;
- a new cluster starts with the new rules.
"""
import itertools
import os
import select
import socket
import subprocess
import sys
import tempfile
import threading
import time
import urllib.request

from command import Command

TIMEOUT = 60
MEMBERS = range(3)
ROOTS = (f"/checks/{number}" for number in itertools.count())


def wait_until(what, condition):
    deadline = time.monotonic() + TIMEOUT
    while not condition():
        if time.monotonic() > deadline:
            raise SystemExit(f"timed out after {TIMEOUT} s waiting for {what}")
        time.sleep(0.1)


def free_addresses(count):
    sockets = [socket.create_server(("127.0.0.1", 0)) for _ in range(count)]
    addresses = [f"127.0.0.1:{listener.getsockname()[1]}" for listener in sockets]
    for listener in sockets:
        listener.close()
    return addresses


class Cluster:
    """Three processes of tests/programs/service. The `with` block ends by checking their health and killing them."""

    def __init__(self, build):
        self.first_build = build
        self.data = tempfile.TemporaryDirectory()
        addresses = free_addresses(2 * len(MEMBERS))
        self.addresses = addresses[: len(MEMBERS)]
        self.probes = addresses[len(MEMBERS) :]
        self.members = {}
        self.processes = []
        self.counts = []
        self.other_lines = []
        self.password = f"{self.data.name}/password"
        with open(self.password, "w") as file:
            file.write("the password of the superuser")

    def command(self, build, addresses):
        return Command(build, addresses, "--user", "admin", "--password-file", self.password)

    def __enter__(self):
        for index in MEMBERS:
            self.start(index, self.first_build)
        return self

    def __exit__(self, failure: type[BaseException] | None, *_: object) -> None:
        try:
            if failure is None:
                # A remote client fails over, so its checks can pass although a member has crashed.
                self.wait_healthy()
        finally:
            for process in self.processes:
                process.kill()
                process.wait()
            self.data.cleanup()

    def spawn(self, command, **options):
        process = subprocess.Popen(command, stdout=subprocess.PIPE, text=True, **options)
        self.processes.append(process)
        return process

    def start(self, index, build):
        command = [f"{build}/service", self.addresses[index], f"{self.data.name}/{index}", ",".join(self.addresses)]
        environment = {**os.environ, "PROBES": self.probes[index], "ADMIN_PASSWORD_FILE": self.password}
        environment.pop("SECRET_FILE", None)
        self.members[index] = self.spawn(command, env=environment)
        threading.Thread(target=self.read_counts, args=(self.members[index],), daemon=True).start()

    def read_counts(self, process):
        for line in process.stdout:
            if line.startswith("counted "):
                self.counts.append(int(line.split()[1]))
            else:
                self.other_lines.append(line)

    def replace(self, index, build):
        self.members[index].terminate()
        if self.members[index].wait(TIMEOUT) != 0:
            raise SystemExit(f"member {index} did not stop cleanly")
        self.start(index, build)

    def fail_over(self, index, build):
        """Kills a member, checks that the others serve a client, and starts it again."""
        self.members[index].kill()
        self.members[index].wait()
        self.client(build, (index + 1) % len(MEMBERS), "check", next(ROOTS))
        self.start(index, build)

    def probe(self, index, name):
        if self.members[index].poll() is not None:
            raise SystemExit(f"member {index} exited with {self.members[index].returncode}")
        without_proxy = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        try:
            with without_proxy.open(f"http://{self.probes[index]}/{name}", timeout=5):
                return True
        except OSError:
            return False

    def wait_healthy(self):
        """Waits until every member is ready and votes, and the job has made progress."""
        for index in MEMBERS:
            wait_until(f"member {index} to be ready", lambda: self.probe(index, "ready"))
            wait_until(f"member {index} to vote", lambda: self.probe(index, "votes"))
        before = len(self.counts)
        wait_until("the job to count", lambda: len(self.counts) >= before + 3)
        counts = list(self.counts)
        if len(set(counts)) != len(counts):
            raise SystemExit(f"a count was acknowledged twice: {counts}")

    def client(self, build, index, *arguments):
        command = [f"{build}/examples/upgrade_client", self.addresses[index], *arguments]
        return subprocess.run(command, stdout=subprocess.PIPE, text=True, timeout=2 * TIMEOUT, check=True).stdout

    def rules(self):
        return self.client(self.first_build, 0, "rules").strip()

    def check_clients(self, builds):
        for build, index in itertools.product(builds, MEMBERS):
            self.client(build, index, "check", next(ROOTS))

    def hold(self, build):
        command = [f"{build}/examples/upgrade_client", self.addresses[0], "hold", next(ROOTS)]
        holder = self.spawn(command, stdin=subprocess.PIPE)
        has_output = select.select([holder.stdout], [], [], 2 * TIMEOUT)[0]
        if not has_output or holder.stdout.readline() != "holding\n":
            raise SystemExit(f"the client in {build} did not get its lock")
        return holder


def release(holders):
    for holder in holders:
        holder.stdin.close()
        if holder.wait(TIMEOUT) != 0:
            raise SystemExit(f"{holder.args[0]} lost its lock, its watch or its follower")


def finish(cluster: Cluster, old_rules: str, new_rules: str, old: str, new: str) -> None:
    """Finishes the upgrade of a cluster in which only the last member is old."""
    last = MEMBERS[-1]
    commands = [cluster.command(new, [address]) for address in cluster.addresses]
    has_new_rules = new_rules != old_rules
    cluster.wait_healthy()
    if has_new_rules:
        # The old member itself has nothing to finish, and would accept the request.
        for command in commands:
            command.expect_refusal(f"the rules of {old_rules} stay in force", cluster.addresses[last])

    holders = [cluster.hold(old), cluster.hold(new)]
    cluster.replace(last, new)
    cluster.wait_healthy()
    commands[last].expect_finish(old_rules, new_rules)
    commands[0].expect_finish(new_rules, new_rules)
    cluster.check_clients([old, new])
    print(f"both clients work after the upgrade to {new_rules} is finished", flush=True)

    member = commands[last].result("status")["member"]
    if has_new_rules:
        cluster.replace(last, old)
        # The program keeps running, and prints why its member has stopped. If the member replays the new rules
        # only after the program's first call, that call fails instead, and ends the program.
        remedy = f"start this member with release {new_rules}"
        wait_until("the refusal of a late rollback",
                   lambda: cluster.members[last].poll() == 1 or any(remedy in line for line in cluster.other_lines))
        cluster.members[last].kill()
        cluster.members[last].wait()
        cluster.start(last, new)
    else:
        cluster.replace(last, old)
    cluster.wait_healthy()
    # A member that has discarded its data joins under a new id.
    if commands[last].result("status")["member"] != member:
        raise SystemExit("the member has lost its data in the rollback")
    cluster.check_clients([old, new])
    release(holders)


def main(old_rules: str, new_rules: str, old: str, new: str) -> None:
    with Cluster(old) as cluster:
        cluster.wait_healthy()
        wait_until(f"the rules of {old_rules}", lambda: cluster.rules() == old_rules)
        cluster.check_clients([old, new])
        print("both clients work with old members", flush=True)

        holders = [cluster.hold(old), cluster.hold(new)]
        for name, build in (("new", new), ("old", old)):
            for index in MEMBERS:
                cluster.replace(index, build)
                cluster.wait_healthy()
                cluster.check_clients([old, new])
                Command(old, cluster.addresses).expect_rules(old_rules)
                print(f"member {index} runs the {name} release; counted to {max(cluster.counts)}", flush=True)
        release(holders)
        cluster.command(new, cluster.addresses).expect_finish(old_rules, old_rules)

    with Cluster(old) as cluster:
        builds = [old for _ in MEMBERS]
        for upgraded in MEMBERS[:-1]:
            cluster.wait_healthy()
            builds[upgraded] = new
            cluster.replace(upgraded, new)
            # The leader changes only when it is killed, so one of these is the leader.
            for index in MEMBERS:
                cluster.wait_healthy()
                cluster.fail_over(index, builds[index])
            print(f"a cluster with {upgraded + 1} new members fails over", flush=True)
        finish(cluster, old_rules, new_rules, old, new)

    with Cluster(new) as cluster:
        cluster.wait_healthy()
        wait_until(f"the rules of {new_rules}", lambda: cluster.rules() == new_rules)
        cluster.check_clients([old, new])
        print(f"both clients work with a new cluster under the rules of {new_rules}", flush=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
