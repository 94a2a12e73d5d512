"""A random workload for Apache ZooKeeper, on few paths so that they are often reused."""

import collections
import random
import struct

from kazoo.client import KazooClient
from kazoo.interfaces import IAsyncResult
from kazoo.protocol.serialization import (
    CheckVersion,
    Create,
    Create2,
    Delete,
    SetACL,
    SetData,
    Transaction,
)
from kazoo.security import ACL, OPEN_ACL_UNSAFE, make_acl, make_digest_acl

SUPER_DIGEST = "super:D/InIHSb7yEEbrWz8b9l71RjZJU="
# The parent of the TTL znodes that expire during the test.
BRIEF = "/brief"
# Znodes between the others, which prolong each snapshot and thus make it fuzzy.
BALLAST = ["/ballast", "/a/ballast", "/b/ballast"]
NAMES = ["a", "b", "a-", "\u00e9\u4e16"]
IN_FLIGHT = 40


class CreateContainer(Create):
    type = 19


class CreateTtl(Create):
    type = 21
    ttl_ms = 3_600_000

    def serialize(self) -> bytearray:
        return super().serialize() + struct.pack("!q", self.ttl_ms)


class CreateBrief(CreateTtl):
    ttl_ms = 20


class Multi(Transaction):
    @classmethod
    def deserialize(cls, _response: bytes, _offset: int) -> list:
        """Ignores the results, because kazoo cannot decode all of them."""
        return []


def connect(port: int) -> KazooClient:
    client = KazooClient(f"127.0.0.1:{port}", timeout=600, auth_data=[("digest", "super:test")])
    client.start(60)
    return client


def disconnect(client: KazooClient) -> None:
    client.stop()
    client.close()


def submit(client: KazooClient, request: object) -> IAsyncResult:
    """Sends any request. kazoo has no method for containers and TTL znodes."""
    result = client.handler.async_result()
    client._call(request, result)
    return result


class Workload:
    """The seed determines the requests. Their interleaving and the snapshots depend on timing."""

    def __init__(self, rng: random.Random, has_ttls: bool) -> None:
        self.rng = rng
        self.has_ttls = has_ttls

    def prepare(self, port: int) -> None:
        client = connect(port)
        client.create(BRIEF)
        # The server updates the usage without transactions.
        client.create("/zookeeper/quota/a/zookeeper_limits", b"count=9999,bytes=-1", makepath=True)
        client.create("/zookeeper/quota/a/zookeeper_stats", b"count=0,bytes=0")
        for parent in BALLAST:
            client.create(parent, makepath=True)
            creates = [Create(f"{parent}/{n}", bytes(2000), OPEN_ACL_UNSAFE, 0) for n in range(200)]
            submit(client, Multi(creates)).get(60)
        disconnect(client)

    def run(self, port: int, requests: int) -> list[KazooClient]:
        """Returns the open sessions, with requests in flight."""
        clients = [connect(port) for _ in range(3)]
        in_flight = collections.deque()
        for _ in range(requests):
            index = self.rng.randrange(len(clients))
            if self.rng.random() < 0.01:
                disconnect(clients[index])
                clients[index] = connect(port)
            in_flight.append(submit(clients[index], self.request()))
            if len(in_flight) > IN_FLIGHT:
                in_flight.popleft().wait(60)
        return clients

    def request(self) -> object:
        draw = self.rng.random()
        if draw < 0.1:
            return SetACL(self.rng.choice([self.path()] * 9 + ["/"]), self.acl(), -1)
        if draw < 0.12 and self.has_ttls:
            return CreateBrief(f"{BRIEF}/n-", b"", OPEN_ACL_UNSAFE, 6)
        if draw < 0.2:
            checks = [CheckVersion(self.path(), -1)] * self.rng.randrange(2)
            return Multi(checks + [self.write() for _ in range(self.rng.randint(1, 3))])
        if draw < 0.3:
            path = self.path()
            return Multi([Delete(path, -1), self.create(path), SetData(path, self.data(), -1)])
        return self.write()

    def write(self) -> object:
        draw = self.rng.random()
        if draw < 0.4:
            return self.create(self.path())
        if draw < 0.41:
            return Create(self.path() + "-", self.data(), self.acl(), self.rng.choice([2, 3]))
        if draw < 0.75:
            return Delete(self.path(), -1)
        return SetData(self.rng.choice([self.path()] * 19 + ["/"]), self.data(), -1)

    def create(self, path: str) -> Create:
        kinds = [(Create, 0), (Create2, 0), (Create, 1), (Create2, 1), (CreateContainer, 4)]
        kind, flags = self.rng.choice(kinds + [(CreateTtl, 5)] * self.has_ttls)
        return kind(path, self.data(), self.acl(), flags)

    def path(self) -> str:
        return "".join("/" + self.rng.choice(NAMES) for _ in range(self.rng.randint(1, 3)))

    def data(self) -> bytes | None:
        return self.rng.choice([None, b"", self.rng.randbytes(8), self.rng.randbytes(300)])

    def acl(self) -> list[ACL]:
        address = f"10.0.{self.rng.randrange(256)}.{self.rng.randrange(256)}"
        return self.rng.choice(
            [
                OPEN_ACL_UNSAFE,
                [*OPEN_ACL_UNSAFE, make_acl("ip", address, read=True)],
                # ZooKeeper stores these two as duplicates.
                [make_acl("auth", "", all=True), make_digest_acl("super", "test", all=True)],
            ]
        )
