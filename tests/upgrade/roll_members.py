"""Replaces the members of a running cluster with a secret one by one, and back, while clients write and hold locks.

roll_members.py OLD_RULES NEW_RULES OLD_DIR NEW_DIR, with the arguments of roll_services.py. After the rollback, it
upgrades the members again, and finishes the upgrade. Ends with 0 if each write that was acknowledged took effect once
and in order, no lock had two holders, a member that is rolled back too late refuses to run and can be upgraded again,
and all members have the same state in the end.

It then repeats that for a cluster on loopback without a secret.
"""
import re
import socket
import subprocess
import sys
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor

from command import Command

PATIENCE = 60


def addresses():
    sockets = [socket.create_server(("127.0.0.1", 0)) for _ in range(3)]
    found = [f"127.0.0.1:{it.getsockname()[1]}" for it in sockets]
    [it.close() for it in sockets]
    return found


class Member:
    """One process; `ask` waits for the answer to a line."""

    def __init__(self, build, number, places, folder, security, stderr=None):
        peers = ",".join(f"{n}={place}" for n, place in enumerate(places, 1))
        options = ["--id", str(number), "--listen", places[number - 1], "--peers", peers]
        options += ["--data", f"{folder}/{number}", *security]
        command = [f"{build}/examples/member", *options]
        self.process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=stderr, text=True)
        self.answers, self.last, self.changed = {}, 0, threading.Condition()
        threading.Thread(target=self.read, daemon=True).start()

    def read(self):
        for line in self.process.stdout:
            number, kind, text = (line.rstrip("\n") + "  ").split(" ", 2)
            with self.changed:
                self.answers[number] = (kind, text.strip())
                self.changed.notify_all()

    def ask(self, line):
        with self.changed:
            self.last += 1
            number = f"#{self.last}"
            self.process.stdin.write(f"{number} {line}\n")
            self.process.stdin.flush()
            if not self.changed.wait_for(lambda: number in self.answers, PATIENCE):
                raise SystemExit(f"no answer in {PATIENCE} s: {line}")
            return self.answers.pop(number)

    def until_ok(self, line):
        """Asks again as long as the session is being opened, or nothing has happened.

        A lock whose outcome is unknown is given back.
        """
        again = ("retryable", "unknown") if line.startswith("lock") else "retryable"
        end = time.monotonic() + PATIENCE
        while True:
            kind, text = self.ask(line)
            if kind == "ok":
                return text
            if not text.startswith(again) or time.monotonic() > end:
                raise SystemExit(f"{line}: {kind} {text}")
            time.sleep(0.1)

    def stop(self):
        self.process.stdin.write("quit\n")
        self.process.stdin.close()
        if self.process.wait(PATIENCE) != 0:
            raise SystemExit("a member did not end well")


def work(member, name, rounds):
    """Numbered writes, each under a lock that all clients want; tells what was acknowledged."""
    done = []
    for number in range(rounds):
        token = int(re.search(r"token=\D*(\d+)", member.until_ok("lock /lock")).group(1))
        path = member.until_ok(f"create /log/n- {name}:{number}:{token} sequential").split()[0]
        member.until_ok("unlock /lock")
        done.append((path, token, f"{name}:{number}:{token}"))
    return done


def check(member, done):
    """The log has each acknowledged write once, in the order of the locks' tokens."""
    count, *names = member.until_ok("ls /log").split()
    if int(count) != len(done):
        raise SystemExit(f"{len(done)} writes were acknowledged, and {count} are there")
    tokens = []
    for name in sorted(names):
        data = member.until_ok(f"get /log/{name}").split()[0]
        if (f"/log/{name}", int(data.split(":")[2]), data) not in done:
            raise SystemExit(f"nobody wrote {data} to {name}")
        tokens.append(int(data.split(":")[2]))
    if tokens != sorted(set(tokens)):
        raise SystemExit("two held one lock, or a token went back")


def main(old_rules: str, new_rules: str, old: str, new: str, folder: str, has_secret: bool) -> None:
    places = addresses()
    with open(f"{folder}/secret", "w") as file:
        file.write("the secret of the members")
    secret = ["--secret-file", f"{folder}/secret"] if has_secret else []
    command = Command(new, places, *secret)
    members = {n: Member(old, n, places, folder, secret) for n in (1, 2, 3)}
    done = []
    try:
        members[1].until_ok("create /log x")
        for build, name in (new, "upgraded"), (old, "restored"), (new, "final"):
            for number in (1, 2, 3):
                others = [members[n] for n in members if n != number]
                with ThreadPoolExecutor(len(others)) as pool:
                    workers = [pool.submit(work, other, f"{name}{number}{n}", 15) for n, other in enumerate(others)]
                    members[number].stop()
                    members[number] = Member(build, number, places, folder, secret)
                    for worker in workers:
                        done += worker.result()
                done += work(members[number], f"{name}{number}own", 3)
                check(members[number], done)
                command.expect_rules(old_rules)
                print(f"member {number} runs the {name} release; {len(done)} writes", flush=True)

        # These members have no superuser, so only the secret permits the next step.
        if not has_secret:
            return
        command.expect_finish(old_rules, new_rules)
        done += work(members[3], "finished", 3)
        if new_rules != old_rules:
            members[3].stop()
            members[3] = Member(old, 3, places, folder, secret, stderr=subprocess.PIPE)
            code = members[3].process.wait(PATIENCE)
            error = members[3].process.stderr.read()
            if code == 0 or new_rules not in error:
                raise SystemExit(f"a late rollback was not refused for the rules: {code}: {error}")
            members[3] = Member(new, 3, places, folder, secret)
            done += work(members[3], "returned", 3)
        check(members[3], done)
        print(f"the upgrade to {new_rules} is finished; {len(done)} writes", flush=True)

        end = time.monotonic() + PATIENCE
        while len({it.until_ok("checksum") for it in members.values()}) > 1:
            if time.monotonic() > end:
                raise SystemExit("the members' states differ")
            time.sleep(0.1)
    finally:
        for member in members.values():
            member.process.kill()
            member.process.wait()


if __name__ == "__main__":
    for has_secret in True, False:
        with tempfile.TemporaryDirectory() as data:
            main(*sys.argv[1:], folder=data, has_secret=has_secret)
