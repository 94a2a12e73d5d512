"""The namespaces and files of a pod.

Call `prepare_host` first, in network and mount namespaces of this process's own.
"""

import itertools
import os
import shutil
import subprocess
from collections.abc import Sequence
from ipaddress import IPv4Address, IPv6Address
from pathlib import Path

HOST = "10.88.0.1"
HOST_IPV6 = "fd88::1"
ALL_PODS = "10.88.0.2-10.88.255.254"
PROGRAMS = Path("/run/programs")
PODS = Path("/run/pods")
PATH = "/programs:/usr/sbin:/usr/bin:/sbin:/bin"
# Runs in the pod's new namespaces and in its root directory, and keeps the namespaces alive.
HOLDER = f"""
for directory in /usr /lib /lib64 /dev /proc {PROGRAMS}; do
    [ ! -e $directory ] || mount --mkdir --rbind $directory "${{directory##*/}}"
done
mount --bind boot_id proc/sys/kernel/random/boot_id
hostname "$0"
echo ready
exec sleep infinity
"""
serials = itertools.count(1)


def run(*command: str, stdin: str = "") -> None:
    result = subprocess.run(command, input=stdin, capture_output=True, text=True)
    assert result.returncode == 0, f"{command}: {result.stderr}"


def prepare_host(programs: dict[str, Path]) -> None:
    """Creates the network of the pods, and the image with `programs`."""
    run("mount", "-t", "tmpfs", "pods", "/run")
    PROGRAMS.mkdir()
    for name, path in programs.items():
        shutil.copy(path, PROGRAMS / name)
    # A bridge without a hardware address of its own changes it when pods come and go.
    links = f"""link set lo up
        link add pods address 02:00:00:00:00:01 type bridge
        address add {HOST}/16 dev pods
        address add {HOST_IPV6}/64 dev pods nodad
        link set pods up"""
    run("ip", "-batch", "-", stdin=links)


class Sandbox:
    """A new address, and a root directory in which `user` can write only to `volumes`."""

    def __init__(
        self, name: str, boot_id: str, user: int, files: dict[str, str], volumes: list[str]
    ) -> None:
        serial = next(serials)
        self.ip = str(IPv4Address(HOST) + serial)
        self.ipv6 = str(IPv6Address(HOST_IPV6) + serial)
        self.link = f"pod{serial}"
        self.user = user
        self.root = PODS / str(serial)
        for path, content in (files | {"/boot_id": boot_id + "\n"}).items():
            file = self.root / path.lstrip("/")
            file.parent.mkdir(parents=True, exist_ok=True)
            file.write_text(content)
        self.volumes = [self.root / path.lstrip("/") for path in volumes]
        for volume in self.volumes:
            volume.mkdir(parents=True)
            # The owner and the mode of an emptyDir under `fsGroup`.
            os.chown(volume, 0, user)
            volume.chmod(0o2777)

        command = ["unshare", "--net", "--mount", "--uts", "sh", "-ec", HOLDER, name]
        self.holder = subprocess.Popen(command, cwd=self.root, stdout=subprocess.PIPE)
        assert self.holder.stdout.readline(), f"cannot create the namespaces of {name}"
        self.enter = ["nsenter", f"--target={self.holder.pid}", "--net", "--mount", "--uts"]
        outside = f"""link add {self.link} type veth peer name eth0 netns {self.holder.pid}
            link set {self.link} master pods up"""
        run("ip", "-batch", "-", stdin=outside)
        inside = f"""link set lo up
            address add {self.ip}/16 dev eth0
            address add {self.ipv6}/64 dev eth0 nodad
            link set eth0 up"""
        run(*self.enter, "ip", "-batch", "-", stdin=inside)

    def attach(self, claim: str, path: str) -> None:
        """Mounts the volume of a claim, which outlasts the pod."""
        volume = PODS / claim
        if not volume.exists():
            volume.mkdir()
            os.chown(volume, 0, self.user)
            volume.chmod(0o2777)
        target = self.root / path.lstrip("/")
        run(*self.enter, "mount", "--mkdir", "--bind", str(volume), str(target))

    def set_hosts(self, addresses: dict[str, str]) -> None:
        etc = self.root / "etc"
        etc.mkdir(exist_ok=True)
        (etc / "nsswitch.conf").write_text("hosts: files\n")
        (etc / "hosts.new").write_text("".join(f"{ip} {name}\n" for name, ip in addresses.items()))
        (etc / "hosts.new").replace(etc / "hosts")

    def command(self, *arguments: str) -> list[str]:
        """Returns a command that becomes the given program, as the pod's user. It needs `PATH`."""
        user = f"--userspec={self.user}:{self.user}"
        return [*self.enter, "chroot", user, str(self.root), *arguments]

    def block(self, peers: Sequence[str] = (), ports: Sequence[int] = ()) -> None:
        """Drops the IPv4 packets from and to these addresses and remote ports, and no others."""
        incoming = [f"ip saddr {ip}" for ip in peers] + [f"tcp sport {port}" for port in ports]
        outgoing = [f"ip daddr {ip}" for ip in peers] + [f"tcp dport {port}" for port in ports]
        rules = ["flush ruleset", "add table ip faults"]
        for hook, matches in ("input", incoming), ("output", outgoing):
            rules.append(f"add chain ip faults {hook} {{ type filter hook {hook} priority 0; }}")
            rules += [f"add rule ip faults {hook} {match} drop" for match in matches]
        run(*self.enter, "nft", "-f", "-", stdin="\n".join(rules) + "\n")

    def unplug(self) -> None:
        run("ip", "link", "set", self.link, "down")

    def close(self) -> None:
        run("ip", "link", "delete", self.link)
        self.holder.kill()
        self.holder.communicate()
        for volume in self.volumes:
            shutil.rmtree(volume)
