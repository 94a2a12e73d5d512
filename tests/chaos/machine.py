"""A machine: a network namespace with an address, a data directory and at most one process."""

import http.client
import os
import shutil
import subprocess
import sys
from pathlib import Path
from time import monotonic as now

from common import Failure, require, run, until
from history import Event
from link import INTERFACE, Link

MEMBER_PORT = 7001
PROBE_PORT = 8080

# Reserved for documentation (RFC 5737). The bridges have no route to any other network.
SUBNET = "192.0.2"
BRIDGE_IP = f"{SUBNET}.1"
MACHINE_IPS = [f"{SUBNET}.{number}" for number in range(2, 255)]


def mac_of(ip: str) -> str:
    """The MAC address follows from the IP address, so that no ARP cache becomes stale."""
    return f"02:00:00:00:00:{int(ip.split('.')[-1]):02x}"


class Machine:
    """One host of a `World`. The output of all its processes is appended to `NAME.log`."""

    def __init__(self, world, name):
        self.world = world
        self.name = name
        self.host = f"{name}.{world.domain}"
        self.data = world.directory / name
        self.process = None
        self.started = None

        # Whether DNS has a record for `host`.
        self.in_dns = True
        # Answers that this machine receives instead of the current ones, by host name.
        self.dns_cache = {}
        # Options for the next start.
        self.leaves_on_stop = False
        self.listens_on_any = True

        self._log = open(world.directory / f"{name}.log", "a")
        self._log_reader = open(self._log.name, errors="replace")
        self._partial_line = ""
        self._events = []
        self._latest = {}
        self._delay_file = world.directory / f"{name}.delay"
        self._has_rules = False

        # This process keeps the namespace alive. It prints a line once the namespace exists.
        self._holder = subprocess.Popen(
            ["unshare", "--net", "sh", "-c", "echo; exec sleep infinity"], stdout=subprocess.PIPE)
        self._holder.stdout.readline()
        self.nsenter = ["nsenter", f"--net=/proc/{self._holder.pid}/ns/net"]
        run("ip", "-batch", "-", stdin=f"""
            link add v{name} type veth peer name eth0 netns {self._holder.pid}
            link set v{name} master br0 up""")
        self._link = None
        if world.round_trip_ms:
            self._link = Link(name, self.nsenter, world.directory, world.round_trip_ms)
        self.move()

    def close(self):
        if self.process:
            self.kill()
        if self._link:
            self._link.close()
        self._holder.kill()
        self._holder.wait()

    # The network

    def move(self, ip=None):
        """Replaces the address by `ip`, or by an unused one."""
        self.ip = ip or self.world.unused_ip()
        commands = ["link set lo up", "addr flush eth0", f"link set eth0 address {mac_of(self.ip)} up"]
        if self._link:
            # Only the other machines are distant. The test's own clients and its DNS server are
            # not, and neither is a router that would answer ARP requests.
            commands += [
                f"addr add {self.ip} peer {BRIDGE_IP} dev eth0",
                f"addr flush {INTERFACE}",
                f"link set {INTERFACE} address {mac_of(self.ip)}",
                f"addr add {self.ip}/24 dev {INTERFACE}",
                *(f"neigh replace {ip} lladdr {mac_of(ip)} dev {INTERFACE}" for ip in MACHINE_IPS),
            ]
        else:
            commands.append(f"addr add {self.ip}/24 dev eth0")
        run(*self.nsenter, "ip", "-batch", "-", stdin="\n".join(commands))

    def bypass_link(self, is_bypassed: bool) -> None:
        """Sends packets to the other machines without latency, or through the link again."""
        # These routes are more specific than the one through the link.
        for half in (f"{SUBNET}.0/25", f"{SUBNET}.128/25"):
            run(*self.nsenter, "ip", "route", "add" if is_bypassed else "del", half, "dev", "eth0")

    def plain_tcp(self, *arguments: object) -> list[str]:
        """Returns the command that runs plain_tcp.py on this machine."""
        program = Path(__file__).with_name("plain_tcp.py")
        return [str(word) for word in (*self.nsenter, sys.executable, program, *arguments)]

    def round_trip_to(self, other: "Machine") -> float:
        """Measures the round trip, in seconds."""
        return float(subprocess.check_output(self.plain_tcp("round-trip", other.ip)))

    def received_bytes(self) -> int:
        """Returns the number of bytes that have arrived from distant machines."""
        counters = Path(f"/proc/{self._holder.pid}/net/dev").read_text()
        return int(counters.partition(f"{INTERFACE}:")[2].split()[0])

    def set_firewall(self, hook, rules, chain_type="filter"):
        """Replaces all nftables rules of this machine by one chain."""
        if rules or self._has_rules:
            chain = "; ".join([f"type {chain_type} hook {hook} priority 0", *rules])
            ruleset = f"flush ruleset\ntable ip faults {{ chain faults {{ {chain}; }}; }}\n"
            run(*self.nsenter, "nft", "-f", "-", stdin=ruleset)
        self._has_rules = bool(rules)

    def drop_from(self, machines, percent=100):
        """Silently drops packets from these machines, and from no others."""
        chance = f"numgen random mod 100 < {percent}" if percent < 100 else ""
        rules = [f"ip saddr {it.ip} {chance} drop" for it in machines if it is not self]
        self.set_firewall("input", rules)

    # The disk

    def set_sync_delay(self, milliseconds):
        """Delays every fsync and fdatasync; see slow_disk.c."""
        with open(self._delay_file, "a") as file:
            file.truncate(milliseconds)

    def wipe(self):
        """Deletes the data directory, if a process has created it."""
        if self.data.exists():
            shutil.rmtree(self.data)

    # The process

    def spawn(self, *command, **environment):
        """Starts a program, with the variables that the worker and `tests/programs/service` read."""
        self._read_log()
        self._latest = {}
        self.started = now()
        environment |= self.world.environment | {
            "PATH": os.environ["PATH"],
            "PROBES": f"0.0.0.0:{PROBE_PORT}",
            "DISK_DELAY": str(self._delay_file),
        }
        self.process = subprocess.Popen(
            self.nsenter + [str(word) for word in command],
            stdin=subprocess.DEVNULL, stdout=self._log, stderr=self._log, env=environment)

    def start(self):
        """Starts the worker, with the current list of founders."""
        command = [self.world.program("worker"), self.name, self.world.founder_list()]
        if self not in self.world.clients:
            listen = "0.0.0.0" if self.listens_on_any else self.ip
            command += [f"{listen}:{MEMBER_PORT}", self.data]
        self.spawn(*command, **({"LEAVE": "1"} if self.leaves_on_stop else {}))

    def is_running(self):
        return self.process is not None and self.process.poll() is None

    def signal(self, number):
        self.process.send_signal(number)

    def kill(self):
        self.process.kill()
        self.process.wait()

    def stop(self):
        """Stops the process with SIGTERM. It must exit with status 0."""
        self.process.terminate()
        require(until(45, lambda: not self.is_running()), f"{self.name} did not stop within 45 s")
        status = self.process.returncode
        require(status == 0, f"{self.name} stopped with status {status}: {self.describe()}")

    # Observing the process

    def events(self):
        """Returns the events of all processes that have run on this machine."""
        self._read_log()
        return self._events

    def latest(self, kind):
        """Returns the last such event of the current process, or one with time 0 and no words."""
        self._read_log()
        return self._latest.get(kind, Event(0, self.name, kind, []))

    def status(self):
        """Returns the fields of the last `status` event."""
        return dict(word.split("=") for word in self.latest("status").words)

    def is_ready(self):
        return self.latest("health").words == ["ready"]

    def wrote_since(self, time):
        """Returns whether a write that began after `time` has been acknowledged."""
        return any(float(began) > time for began in self.latest("put").words)

    def describe(self):
        """Returns the state of the process, for messages."""
        if not self.is_running():
            return f"exited: {' '.join(self.latest('exit').words) or 'no error reported'}"
        events = (self.latest(kind) for kind in ("health", "status"))
        return "; ".join(" ".join([it.kind, *it.words]) for it in events if it.words)

    def probe(self, path):
        """Requests an HTTP probe. Returns the status and the body, or None and the error."""
        connection = http.client.HTTPConnection(self.ip, PROBE_PORT, timeout=5)
        try:
            connection.request("POST" if path == "/may_stop" else "GET", path)
            response = connection.getresponse()
            return response.status, response.read().decode().strip()
        except OSError as error:
            return None, str(error)
        finally:
            connection.close()

    def await_probe(self, path, seconds=30):
        """Waits until an HTTP probe succeeds."""
        if not until(seconds, lambda: self.probe(path)[0] == 200, interval=0.2):
            raise Failure(f"{self.name} fails {path} after {seconds} s: {self.probe(path)}")

    def _read_log(self):
        *lines, self._partial_line = (self._partial_line + self._log_reader.read()).split("\n")
        for line in lines:
            event = Event.parse(self.name, line, now())
            self._events.append(event)
            self._latest[event.kind] = event
