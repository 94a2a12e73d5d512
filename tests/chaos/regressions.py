"""Regression scenarios for bugs that need real processes, a firewall or DNS."""

import re
import socket
from time import monotonic as now, sleep

from common import require, run, stays, until
from machine import MEMBER_PORT


def damaged_members_file(world):
    """A member that moves is found again, although a founder's MEMBERS file has a flipped bit."""
    world.start_cluster(learners=1)
    founder = world.followers()[0]
    learner = world.learners[0]

    # A line is `ID OPENING ADDRESS`. A higher opening makes the address look newer than any other.
    founder.stop()
    file = founder.data / "MEMBERS"
    opening = rf"\d+(?= {re.escape(learner.ip)}:)"
    text, count = re.subn(opening, lambda match: str(int(match[0]) ^ 8), file.read_text())
    require(count == 1, f"MEMBERS must list {learner.ip} once: {text!r}")
    file.write_text(text)
    founder.start()
    founder.await_probe("/ready")
    # Gives the damaged entry time to spread to the other members.
    sleep(5)

    learner.stop()
    learner.move()
    learner.start()
    world.verify("the learner moved")


def damaged_store(world):
    """A founder with a corrupt log rejoins without an operator, and keeps the damaged files."""
    world.start_cluster()
    victim = world.followers()[0]
    victim.kill()
    segment = min(victim.data.glob("wal-*.log"))
    data = bytearray(segment.read_bytes())
    # The payload of a 512-byte sector in the middle of the log.
    middle_sector = len(data.rstrip(b"\0")) // 512 // 2
    data[middle_sector * 512 + 40] ^= 4
    segment.write_bytes(data)

    victim.start()
    world.verify("a restart with a corrupt log")
    require(any(victim.data.glob(f"*/{segment.name}")), "the damaged log was not set aside")


def outgoing_connections_dropped(world):
    """A follower that can accept connections but not open them can write, or is not ready."""
    world.start_cluster()
    victim = world.followers()[0]
    victim.set_firewall("output", [f"tcp dport {MEMBER_PORT} drop"])
    since = now()

    def is_consistent():
        return victim.wrote_since(since) or stays(5, lambda: not victim.is_ready())

    require(until(45, is_consistent), f"{victim.name} is ready, but could not write for 45 s")
    world.verify("the firewall rule was removed")


def replacement_dies(world):
    """The cluster keeps its quorum if a founder loses its disk again while it is being replaced."""
    world.start_cluster()
    for step in "Remove", "Promote":
        victim = world.followers()[0]
        survivors = [it for it in world.founders if it is not victim]
        victim.kill()
        victim.wipe()
        since = now()
        victim.start()
        # Widens the window in which the change is proposed, but not yet committed.
        victim.set_sync_delay(150)
        reached = until(60, lambda: step in membership_changes(survivors, since), interval=0.01)
        require(reached, f"the leader did not propose {step} within 60 s")

        victim.kill()
        changes = membership_changes(survivors, since)
        victim.wipe()
        victim.set_sync_delay(0)
        victim.start()
        # Earlier writes could still be committed with the acknowledgements of the dead process.
        settled = now() + 3
        has_quorum = until(60, lambda: all(it.wrote_since(settled) for it in survivors))
        require(has_quorum, f"two healthy founders could not write for 60 s after {changes}")
        first = next(it for it in changes if it in ("Remove", "Promote"))
        require(first == "Remove", f"the dead voter must be removed first: {changes}")
        world.await_recovery(f"the replacement died at {step}")
    world.read_final_state()


def reused_address(world):
    """A learner that gets a founder's old address while DNS is stale does not keep the vote."""
    world.start_cluster()
    founder = world.followers()[0]
    learner = world.add_learner()

    world.cache_dns(founder)
    founder.stop()
    old_ip = founder.ip
    founder.move()
    learner.move(old_ip)
    learner.start()
    # Long enough for the learner to join, and to be mistaken for the founder's replacement.
    until(15, lambda: learner.status().get("voter") == "true")
    world.log(f"{learner.name}: {learner.describe()}")

    world.heal()
    founder.start()
    world.verify("the founder returned and the DNS caches expired")


def behind_sidecar(world):
    """A learner joins although its connections come from the address of a proxy."""
    world.start_cluster()
    learner = world.add_learner()
    # It does not listen on the proxy's address, so a member that dials that address is refused.
    learner.listens_on_any = False
    proxy_ip = world.unused_ip()
    run(*learner.nsenter, "ip", "addr", "add", f"{proxy_ip}/24", "dev", "eth0")
    rule = f"tcp dport {MEMBER_PORT} snat to {proxy_ip}"
    learner.set_firewall("postrouting", [rule], chain_type="nat")
    world.log(f"{learner.name} listens on {learner.ip}, and connects from {proxy_ip}")

    learner.start()
    world.await_recovery("a learner started behind a proxy")
    world.read_final_state()


def rolling_update_with_cached_names(world):
    """A rolling update keeps its quorum while DNS caches expire at different times."""
    world.start_cluster()
    last, second, first = world.founders

    world.cache_dns(first)
    first.await_probe("/may_stop")
    first.stop()
    first.move()
    first.start()
    first.await_probe("/ready")
    second.await_probe("/may_stop")
    second.stop()
    for machine in first, last:
        machine.await_probe("/ready")

    # `first` now learns that its name is correct, while `last` still has the old address.
    first.dns_cache.clear()
    unready_seconds = 0
    for _ in range(20):
        sleep(1)
        unready_seconds += not last.is_ready()
    require(unready_seconds < 5, f"{last.name} was not ready for {unready_seconds} of 20 s")

    second.start()
    world.verify("all DNS caches expired")


def slow_dns(world):
    """Three ZooKeeper-compatible servers form a cluster although each DNS lookup takes 1 s."""
    world.create_cluster()
    world.dns.delay_seconds = 1
    servers = dict(enumerate(world.founders, start=1))
    peers = ",".join(f"{number}={it.host}:{MEMBER_PORT}" for number, it in servers.items())
    servers[1].data.mkdir()
    (servers[1].data / "initialize").touch()
    for number, machine in servers.items():
        machine.spawn(
            world.program("quorate"), "serve",
            "--id", number, "--data", machine.data, "--peers", peers,
            "--peer", f"{machine.ip}:{MEMBER_PORT}", "--client", f"{machine.ip}:2181",
            "--secret-file", world.environment["SECRET_FILE"], "--allow-anonymous-clients")

    # Only the client port is polled: a connection to the member port would hide a lost wake-up.
    formed = until(45, lambda: all("Mode:" in srvr(it) for it in world.founders), interval=0.5)
    require(formed, f"no cluster after 45 s: {[srvr(it) for it in world.founders]}")


def membership_changes(machines, since):
    """Returns the kinds of the membership changes that were logged after `since`, in order."""
    events = sorted(it for machine in machines for it in machine.events() if it.time > since)
    lines = (" ".join(event.words) for event in events if event.kind == "log")
    return [kind for line in lines for kind in re.findall(r"\bchange=(\w+)\(", line)]


def srvr(machine):
    """Returns the response to ZooKeeper's `srvr` command, or the error."""
    try:
        with socket.create_connection((machine.ip, 2181), timeout=5) as connection:
            connection.sendall(b"srvr")
            return connection.makefile().read()
    except OSError as error:
        return str(error)


SCENARIOS = [
    damaged_members_file,
    damaged_store,
    outgoing_connections_dropped,
    replacement_dies,
    reused_address,
    behind_sidecar,
    rolling_update_with_cached_names,
    slow_dns,
]
