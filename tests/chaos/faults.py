"""The faults of the random test. After each one, the cluster must recover without an operator."""

import contextlib
import itertools
import shutil
import signal
from time import monotonic as now, sleep

from common import until

# Around and well beyond the timeouts for elections, sessions and the replacement of a voter.
DURATIONS_SECONDS = [5, 7, 9, 12, 15, 25, 40, 90]


class Faults:
    """Each public method injects one kind of fault, and leaves all processes running.

    Firewall rules and disk delays stay until `World.heal`.
    """

    def __init__(self, world, rng, longest_seconds):
        self.world = world
        self.rng = rng
        self.longest_seconds = longest_seconds

    # Processes

    def kill(self):
        """Kills one process, and restarts it later."""
        with self._down(self._victim()):
            self._hold()

    def kill_majority(self):
        """Kills a majority of the voters, and restarts them later."""
        founders = self.world.founders
        with self._down(*self.rng.sample(founders, len(founders) // 2 + 1)):
            self._hold()

    def kill_repeatedly(self):
        """Kills and restarts members in quick succession."""
        for _ in range(8):
            machine = self.rng.choice(self.world.members)
            machine.kill()
            machine.start()
            sleep(self.rng.uniform(0.05, 1.5))

    def pause(self):
        """Suspends one process."""
        with self._paused(self._victim()):
            self._hold()

    def pause_members(self):
        """Suspends all members, while the clients keep running."""
        with self._paused(*self.world.members):
            self._hold()

    # The network

    def isolate(self):
        """Partitions one machine from all others."""
        self.world.partition([self._victim()])
        self._hold()

    def isolate_leader_from_voters(self):
        """Partitions the leader from the voters, but not from learners and clients."""
        self.world.partition([self._victim("leader")], self.world.followers())
        self._hold()

    def isolate_all(self):
        """Partitions every machine from every other."""
        for machine in self.world.active:
            machine.drop_from(self.world.active)
        self._hold()

    def packet_loss(self):
        """Drops 20% of all packets."""
        for machine in self.world.active:
            machine.drop_from(self.world.active, percent=20)
        self._hold()

    def drop_inbound(self):
        """Drops all packets to one machine."""
        self._victim().drop_from(self.world.active)
        self._hold()

    def drop_outbound(self):
        """Drops all packets from one machine."""
        victim = self._victim()
        for machine in self.world.active:
            machine.drop_from([victim])
        self._hold()

    def partial_partition(self):
        """Partitions the leader from a minority of the voters. The others reach both sides."""
        minority = self.rng.sample(self.world.followers(), len(self.world.founders) // 2)
        self.world.partition([self._victim("leader")], minority)
        self._hold()

    def star_partition(self):
        """Leaves one follower as the only voter that the other voters can reach."""
        hub = self._victim("follower")
        others = [it for it in self.world.founders if it is not hub]
        for machine in others:
            machine.drop_from(others)
        self._hold()

    def flapping_partition(self):
        """Isolates the current leader briefly, five times."""
        for _ in range(5):
            self.world.partition([self._victim("leader")])
            sleep(self.rng.uniform(1, 4))
            self.world.heal()
            sleep(self.rng.uniform(0.2, 2))

    # Data directories

    def wipe(self):
        """Restarts a voter with an empty disk."""
        victim = self._voter()
        with self._down(victim):
            victim.wipe()

    def wipe_repeatedly(self):
        """Restarts a voter with an empty disk, and four more times while it rejoins."""
        victim = self._voter()
        for _ in range(5):
            with self._down(victim):
                victim.wipe()
            sleep(self.rng.uniform(0.3, 2))

    def missing_volume(self):
        """Restarts a voter without its volume, and later with it."""
        victim = self._voter()
        volume = self.world.directory / "unmounted"
        with self._down(victim):
            victim.data.rename(volume)
        self._hold()
        with self._down(victim):
            victim.wipe()
            volume.rename(victim.data)

    def flip_bit(self):
        """Flips one bit in a file of a voter."""
        self._corrupt(lambda data, at: data[:at] + bytes([data[at] ^ 4]) + data[at + 1:])

    def truncate(self):
        """Truncates a file of a voter."""
        self._corrupt(lambda data, at: data[:at])

    def roll_back(self):
        """Restarts a voter from a copy of its disk that is five seconds old."""
        victim = self._voter()
        copy = self.world.directory / "copy"
        with self._paused(victim):
            # Gives system calls that are in progress time to return.
            sleep(0.05)
            shutil.copytree(victim.data, copy)
        sleep(5)
        with self._down(victim):
            victim.wipe()
            copy.rename(victim.data)

    # Addresses and deployments

    def swap_addresses(self):
        """Restarts two members, each at the address of the other."""
        candidates = self.world.members if self.world.uses_dns else self.world.founders
        one, other = self.rng.sample(candidates, 2)
        self.world.log(f"  {one.name} and {other.name}")
        with self._down(one, other):
            first_ip = one.ip
            one.move(other.ip)
            other.move(first_ip)

    def change_addresses(self):
        """Restarts all members at once, at new addresses."""
        with self._down(*self.world.members):
            for machine in self.world.members:
                self._move(machine)

    def power_cut(self):
        """Kills a voter without closing its connections, and restarts it at a new address."""
        victim = self._voter()
        self.world.partition([victim])
        with self._down(victim):
            self._move(victim)

    def scale(self):
        """Adds three learners, and then makes them leave at the same time."""
        added = [self.world.add_learner() for _ in range(3)]
        for machine in added:
            machine.leaves_on_stop = True
            machine.start()
        self.world.await_recovery("scaling up")
        for machine in added:
            machine.signal(signal.SIGTERM)
        for machine in added:
            machine.stop()
            self.world.learners.remove(machine)

    def rolling_restart(self):
        """Restarts the members gracefully, one at a time, at new addresses."""
        for machine in self.rng.sample(self.world.members, len(self.world.members)):
            machine.stop()
            self._move(machine)
            machine.start()
            until(30, machine.is_ready)

    # Disk latency

    def disk_hangs(self):
        """Blocks every sync of the leader."""
        self._victim("leader").set_sync_delay(1_000_000)
        self._hold()

    def slow_disk(self):
        """Delays every sync of the leader."""
        self._slow_down([self._victim("leader")])

    def slow_disks(self):
        """Delays every sync of every member."""
        self._slow_down(self.world.members)

    # Building blocks

    def _hold(self):
        seconds = min(self.rng.choice(DURATIONS_SECONDS), self.longest_seconds)
        self.world.log(f"  for {seconds} s")
        sleep(seconds)

    def _victim(self, *roles):
        role = self.rng.choice(roles or ("leader", "follower", "job"))
        if role == "leader":
            victim = self.world.leader()
        elif role == "follower":
            victim = self.rng.choice(self.world.followers())
        else:
            victim = self.world.job_holder()
        self.world.log(f"  {victim.name} ({role})")
        return victim

    def _voter(self):
        return self._victim("leader", "follower")

    @contextlib.contextmanager
    def _down(self, *machines):
        for machine in machines:
            machine.kill()
        yield
        for machine in machines:
            machine.start()

    @contextlib.contextmanager
    def _paused(self, *machines):
        for machine in machines:
            machine.signal(signal.SIGSTOP)
        yield
        for machine in machines:
            machine.signal(signal.SIGCONT)

    def _move(self, machine):
        # A founder that is listed by its IP address must keep that address.
        if self.world.uses_dns or machine not in self.world.founders:
            machine.move()

    def _corrupt(self, change):
        victim = self._voter()
        with self._down(victim):
            files = [it for it in sorted(victim.data.iterdir())
                     if it.is_file() and it.read_bytes().strip(b"\0")]
            # `choice` would consume an amount of randomness that depends on the files.
            file = files[int(self.rng.random() * len(files))]
            data = file.read_bytes()
            # Log segments are preallocated with zeros.
            offset = int(self.rng.random() * len(data.rstrip(b"\0")))
            self.world.log(f"  {file.name} at byte {offset}")
            file.write_bytes(change(data, offset))

    def _slow_down(self, machines):
        milliseconds = self.rng.choice([200, 400, 700, 1500])
        self.world.log(f"  {milliseconds} ms per sync")
        for machine in machines:
            machine.set_sync_delay(milliseconds)
        self._hold()


KINDS = [name for name in vars(Faults) if not name.startswith("_")]


def inject(world, rng, kinds, seconds, longest_seconds):
    """Injects `kinds` in a random order: once each, or repeatedly for `seconds`."""
    faults = Faults(world, rng, longest_seconds)
    order = rng.sample(kinds, len(kinds))
    start = now()
    for kind in itertools.cycle(order) if seconds else order:
        began = now()
        if seconds and began > start + seconds:
            break
        world.log(kind)
        getattr(faults, kind)()
        world.heal()
        world.await_recovery(kind)
        workloads = "put", "lead", "lock"
        outages = (f"{it} {world.longest_outage(it, began):.1f} s" for it in workloads)
        world.log(f"  longest outages: {', '.join(outages)}")
    world.read_final_state()
