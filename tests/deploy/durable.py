"""durable.py SERVICE QUORATE LOGS

Installs the chart with persistence on a real control plane, with a process of `orders-founders` for
each pod. It then updates and scales the release under writes, with the commands that its notes
print, and checks that no acknowledged write is lost. It needs root.
"""

import os
import shlex
import shutil
import subprocess
import sys
import threading
import time
from contextlib import ExitStack
from pathlib import Path

import sandbox
from control_plane import ControlPlane, until
from kubelet import Kubelet, Pod

DEPLOY = Path(__file__).resolve().parents[2] / "docs/deploy"
ISOLATE = "setpriv --pdeathsig KILL unshare --net --mount --pid --mount-proc --kill-child"
NAMESPACE = "durable"
SECRET = "0123456789abcdef" * 2


class Release:
    def __init__(self, plane: ControlPlane, logs: Path) -> None:
        self.plane = plane
        self.notes = ""
        self.run("kubectl", "create", "namespace", NAMESPACE)
        self.kubelet = Kubelet(plane, NAMESPACE, logs)
        self.secret = plane.directory / "secret"
        self.secret.write_text(SECRET)
        # The time at which each write was acknowledged.
        self.acknowledged = {}
        self.is_writing = True

    def run(self, *command: str) -> str:
        result = self.plane.run(*command)
        assert result.returncode == 0, f"{command}: {result.stderr}"
        return result.stdout

    def helm(self, founders: int, tag: str, learners: int = 1) -> None:
        values = f"replicaCount={founders},persistence.enabled=true,persistence.learners={learners}"
        values += f",image.repository=orders,secret.value={SECRET},shutdownDelaySeconds=1"
        options = [f"--set={values}", f"--set-string=image.tag={tag}", "-n", NAMESPACE]
        self.notes = self.run("helm", "upgrade", "--install", "orders", DEPLOY / "chart", *options)

    def pod(self, name: str) -> Pod:
        return next((pod for pod in self.kubelet.running() if pod.name == name), None)

    def await_ready(self, count: int) -> None:
        def is_complete() -> bool:
            assert not self.kubelet.failures, "\n".join(self.kubelet.failures)
            pods = self.kubelet.running()
            return len(pods) == count and all(pod.is_ready for pod in pods)

        until(f"{count} pods are ready", is_complete)

    def follow_note(self, word: str, drop: str = "") -> None:
        """Runs the `kubectl exec` of the notes that has `word`, without the text `drop`."""
        [line] = [line for line in self.notes.splitlines() if word in line and "exec" in line]
        words = shlex.split(line.replace(drop, ""))
        end = words.index("--")
        result = self.pod(words[end - 1]).execute(*words[end + 1 :])
        assert result.returncode == 0, f"{line}: {result.stderr}"

    def update(self, seconds: int = 120) -> bool:
        """Returns whether the script has replaced all outdated founders."""
        script = [DEPLOY / "update-founders.sh", "orders", "--namespace", NAMESPACE]
        return self.plane.run("env", f"TIMEOUT_SECONDS={seconds}", *script).returncode == 0

    def quorate(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        addresses = ",".join(pod.address for pod in self.kubelet.running()) or "127.0.0.1:1"
        command = [sandbox.PROGRAMS / "quorate", "--connect", addresses]
        command += ["--secret-file", self.secret, *arguments]
        return subprocess.run(command, capture_output=True, text=True)

    def write(self) -> None:
        number = 0
        while self.is_writing:
            number += 1
            if self.quorate("set", f"/writes/{number}", "x").returncode == 0:
                self.acknowledged[str(number)] = time.monotonic()
            time.sleep(0.1)

    def check(self, step: str, voters: int) -> None:
        """Checks the voters and the writes, and prints the longest pause since the last check."""
        written = len(self.acknowledged)
        until("a further write", lambda: len(self.acknowledged) > written + 1)
        acknowledged = dict(self.acknowledged)
        lost = set(acknowledged) - set(self.quorate("ls", "/writes").stdout.split())
        assert not lost, f"{step}: the writes {sorted(lost)} are lost"
        status = self.quorate("status").stdout
        assert f"of which {voters} vote" in status, f"{step}: {status}"
        times = [at for at in acknowledged.values() if at >= self.checked_at]
        pause = max(later - earlier for earlier, later in zip(times, times[1:], strict=False))
        self.checked_at = times[-1]
        print(f"ok {step}: {len(acknowledged)} writes, longest pause {pause:.1f} s", flush=True)


def operate(release: Release) -> None:
    release.helm(3, "1")
    until("three founders and a learner run", lambda: len(release.kubelet.running()) == 4)
    time.sleep(8)
    assert not any(pod.is_ready for pod in release.kubelet.running()), "it has founded itself"
    release.follow_note("init")
    release.await_ready(4)
    release.checked_at = time.monotonic()
    threading.Thread(target=release.write, daemon=True).start()
    release.check("install", voters=3)

    # The founder that is down has the new image, so the script cannot begin with it.
    release.helm(3, "2")
    release.run("kubectl", "-n", NAMESPACE, "delete", "pod", "orders-0")
    release.await_ready(4)
    release.kubelet.restart_seconds = 3_600
    release.pod("orders-0").crash()
    until("the founder is down", lambda: release.pod("orders-0").is_backing_off)
    assert not release.update(seconds=5), "the update has gone on without a founder"
    release.check("update with a founder down", voters=3)
    release.kubelet.restart_seconds = 0
    assert release.update()
    release.await_ready(4)
    assert {pod.container["image"] for pod in release.kubelet.running()} == {"orders:2"}
    release.check("update", voters=3)

    release.helm(5, "2")
    release.await_ready(6)
    release.follow_note("set-voters")
    release.check("scale to five", voters=5)

    # A learner that stops after the founders could not leave, and would exit with an error.
    release.helm(5, "2", learners=0)
    release.await_ready(5)
    release.helm(0, "2", learners=0)
    release.await_ready(0)
    release.helm(5, "2")
    release.await_ready(6)
    release.check("scale to zero and back", voters=5)

    release.follow_note("set-voters", drop=",orders-3.orders:7001,orders-4.orders:7001")
    release.helm(3, "2")
    release.await_ready(4)
    release.check("scale to three", voters=3)
    release.is_writing = False


def main() -> None:
    if "--isolated" not in sys.argv:
        command = [*ISOLATE.split(), sys.executable, "-B", *sys.argv, "--isolated"]
        os.execvp(command[0], command)
    service, quorate, logs = map(Path, sys.argv[1:4])
    shutil.rmtree(logs, ignore_errors=True)
    logs.mkdir(parents=True)
    os.umask(0o022)
    sandbox.prepare_host({"service": service, "quorate": quorate})
    os.environ |= {"TMPDIR": "/run", "no_proxy": "*", "NO_PROXY": "*"}
    with ExitStack() as cleanup:
        release = Release(ControlPlane(cleanup, sandbox.HOST), logs)
        cleanup.callback(release.kubelet.close)
        operate(release)


if __name__ == "__main__":
    main()
