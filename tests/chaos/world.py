"""A cluster of machines on a private network.

A `World` changes the network and the resolver configuration of its process, so it must be created
in private namespaces; run.py sets those up.
"""

import collections
import itertools
import os
import secrets
import signal
from pathlib import Path
from time import monotonic as now, sleep

import history
import link
from common import Failure, require, run, until
from dns import DnsServer
from machine import BRIDGE_IP, MACHINE_IPS, MEMBER_PORT, Machine

RECOVERY_SECONDS = 60
# The supervisor restarts a process at most this often.
RESTART_INTERVAL_SECONDS = 5
# The supervisor restarts a process whose liveness check has failed for this long.
LIVENESS_SECONDS = 30


class World:
    """The machines of one run, with their bridge, DNS server and supervisor.

    `founders`, `learners` and `clients` are the machines that are expected to be running.
    `machines` also has those that were retired, or have not been started.

    With `round_trip_ms`, any two machines are that far apart, on links of limited bandwidth.
    """

    def __init__(self, directory, programs, pace_ms, log, round_trip_ms=0):
        self.directory = directory
        self.log = log
        self.round_trip_ms = round_trip_ms
        # The suffix of the host names, from which the founders derive their ids.
        self.domain = "test"
        self.machines = []
        self.founders = []
        self.learners = []
        self.clients = []
        # Whether the list of founders has host names or IP addresses.
        self.uses_dns = True
        self._programs = programs
        self._addresses = itertools.cycle(MACHINE_IPS)
        self._final_read = []

        run("ip", "-batch", "-", stdin=f"""
            link set lo up
            link add br0 address 02:00:00:00:00:01 type bridge
            addr add {BRIDGE_IP}/24 dev br0
            link set br0 up""")
        if round_trip_ms:
            run("ip", "link", "add", link.BRIDGE, "up", "type", "bridge")
        self.dns = DnsServer(BRIDGE_IP, self._resolve)
        resolver = {"resolv.conf": f"nameserver {BRIDGE_IP}", "nsswitch.conf": "hosts: files dns"}
        for name, line in resolver.items():
            (directory / name).write_text(f"{line}\n")
            run("mount", "--bind", directory / name, f"/etc/{name}")

        library = directory / "slow_disk.so"
        run("cc", "-shared", "-fPIC", "-o", library, Path(__file__).with_name("slow_disk.c"))
        self.environment = {"LD_PRELOAD": str(library), "PACE_MS": str(pace_ms)}
        secret = directory / "secret"
        secret.write_text(secrets.token_hex(32))
        self.environment |= dict.fromkeys(["SECRET_FILE", "QUORATE_SECRET_FILE"], str(secret))

    def close(self):
        for machine in self.machines:
            machine.close()

    # Setting up

    @property
    def round_trip(self) -> float:
        """The round trip in seconds."""
        return self.round_trip_ms / 1000

    @property
    def members(self):
        return self.founders + self.learners

    @property
    def active(self):
        return self.members + self.clients

    def program(self, name):
        """Returns the path of a program that run.py lists."""
        path = self._programs[name]
        require(os.access(path, os.X_OK), f"{path} is missing: build it, or pass --{name}")
        return path

    def add_machine(self, role):
        """Creates a machine, whose name is `role` and a number. It belongs to no list yet."""
        machine = Machine(self, f"{role}{len(self.machines)}")
        self.machines.append(machine)
        return machine

    def add_learner(self):
        """Creates a learner, without starting it."""
        self.learners.append(self.add_machine("learner"))
        return self.learners[-1]

    def create_cluster(self, founders=3, learners=0, clients=0):
        """Creates the machines of a cluster, without starting them."""
        self.founders = [self.add_machine("founder") for _ in range(founders)]
        self.learners = [self.add_machine("learner") for _ in range(learners)]
        self.clients = [self.add_machine("client") for _ in range(clients)]

    def start_cluster(self, **counts):
        """Creates and starts a cluster, and waits until it works."""
        self.create_cluster(**counts)
        for machine in self.active:
            machine.start()
        self.await_recovery("the first start")

    def founder_list(self):
        hosts = (it.host if self.uses_dns else it.ip for it in self.founders)
        return ",".join(f"{host}:{MEMBER_PORT}" for host in hosts)

    # The network

    def unused_ip(self):
        used = {machine.ip for machine in self.machines}
        return next(ip for ip in self._addresses if ip not in used)

    def _resolve(self, client_ip, host):
        for client in self.machines:
            if client.ip == client_ip and (cached := client.dns_cache.get(host)):
                return cached
        return next((it.ip for it in self.machines if it.host == host and it.in_dns), None)

    def cache_dns(self, machine):
        """Makes all machines keep resolving the name of `machine` to its current address."""
        for client in self.machines:
            client.dns_cache[machine.host] = machine.ip

    def partition(self, some, others=None):
        """Drops all packets between two groups. By default, `others` are all other machines."""
        others = others or [it for it in self.active if it not in some]
        for machine in some:
            machine.drop_from(others)
        for machine in others:
            machine.drop_from(some)

    def heal(self):
        """Removes all firewall rules, disk delays and cached DNS answers."""
        for machine in self.active:
            machine.drop_from([])
            machine.set_sync_delay(0)
            machine.dns_cache.clear()

    # Roles

    def leader(self):
        """Returns the Raft leader with the highest term, waiting for one if necessary."""
        def find():
            running = (it for it in self.members if it.is_running())
            leaders = (it for it in running if it.status().get("role") == "Leader")
            return max(leaders, key=lambda it: int(it.status()["term"]), default=None)

        leader = until(RECOVERY_SECONDS, find)
        require(leader, f"no leader was elected within {RECOVERY_SECONDS} s")
        return leader

    def followers(self):
        leader = self.leader()
        return [it for it in self.founders if it is not leader]

    def job_holder(self):
        """Returns the machine that last ran the job of `Service::lead`."""
        return max(self.active, key=lambda it: it.latest("lead").time)

    # Liveness

    def await_recovery(self, cause):
        """Waits until everything works on every machine, and restarts processes that have died."""
        since = now()
        while problems := self._problems(since):
            if now() > since + RECOVERY_SECONDS:
                raise Failure(f"no recovery within {RECOVERY_SECONDS} s after {cause}: {problems}")
            self._supervise()
            sleep(0.2)
        self.log(f"working {now() - since:.1f} s after {cause}")

    def _problems(self, since):
        """Returns the names of the machines on which each condition for recovery is unmet."""
        registry = sorted(f"{it.name}.{it.process.pid}" for it in self.active)
        membership = {
            "voter": "true",
            "voters": str(len(self.founders)),
            "members": str(len(self.members)),
        }
        failing = {
            kind: [it for it in self.active if it.latest(kind).time <= since]
            for kind in ("put", "append", "read", "lock", "follow")
        }
        failing["lead"] = [it for it in [self.job_holder()] if it.latest("lead").time <= since]
        failing["ready"] = [it for it in self.members if not it.is_ready()]
        failing["living"] = [
            it for it in self.active if sorted(it.latest("living").words) != registry
        ]
        failing["owners"] = [
            it for it in self.active if not history.is_balanced(it.latest("owners").words, registry)
        ]
        # A partition counts as owned once the machine that the assignment names has written to it.
        owners = dict(zip(history.PARTITIONS, self.active[0].latest("owners").words))
        failing["partitions"] = [
            it for it in self.active
            if any(owner == f"{it.name}.{it.process.pid}" and it.latest(partition).time <= since
                   for partition, owner in owners.items())
        ]
        failing["membership"] = [
            it for it in self.founders if not membership.items() <= it.status().items()
        ]
        return {kind: [it.name for it in found] for kind, found in failing.items() if found}

    def _supervise(self):
        for machine in self.active:
            health = machine.latest("health")
            hangs = health.words[:1] == ["dead"] and now() > health.time + LIVENESS_SECONDS
            may_restart = now() > machine.started + RESTART_INTERVAL_SECONDS
            if hangs or (may_restart and not machine.is_running()):
                self.log(f"  restarting {machine.name}: {machine.describe()}")
                machine.kill()
                machine.start()

    def longest_outage(self, kind, since):
        """Returns the longest time after `since` without an event of this kind on any machine."""
        times = [it.time for it in self.events() if it.kind == kind and it.time > since]
        return max(b - a for a, b in itertools.pairwise([since, *sorted(times), now()]))

    # Safety

    def events(self):
        return [event for machine in self.machines for event in machine.events()] + self._final_read

    def read_final_state(self):
        """Stops the counters, waits until all machines agree, and reads the appended values."""
        def counter_values():
            followed = [it.latest("follow").words[0] for it in self.active]
            return {*followed, *(it.latest("read").words[1] for it in self.active)}

        for machine in self.active:
            machine.signal(signal.SIGUSR2)
        sleep(2)
        converged = until(15, lambda: len(counter_values()) == 1)
        require(converged, f"reads and followers do not converge: {counter_values()}")

        self._final_read = [history.Event(now(), "", "final_read", [])]
        for machine in self.active:
            machine.signal(signal.SIGUSR1)
        for machine in self.active:
            answered = until(15, lambda: machine.latest("values").time)
            require(answered, f"{machine.name} does not answer the final read")

    def verify(self, cause):
        """Ends a test: heals all faults, waits for recovery, and records the final state."""
        self.heal()
        self.await_recovery(cause)
        self.read_final_state()

    def check_history(self):
        """Returns the violations in the history so far."""
        events = self.events()
        counts = collections.Counter(event.kind for event in events)
        counts["partition"] = sum(counts[partition] for partition in history.PARTITIONS)
        kinds = ("lead", "lock", "partition", "read", "follow", "append", "refused", "unknown",
                 "values")
        self.log("history: " + ", ".join(f"{counts[kind]} {kind}" for kind in kinds))
        return history.violations(events)
