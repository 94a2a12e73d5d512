"""A kazoo client that records slow calls, and uses TLS if INTEROP_TLS names the certificates."""

import os
import time
from collections.abc import Iterator
from contextlib import contextmanager

from kazoo.client import KazooClient
from kazoo.interfaces import IAsyncResult

# A client that overlooks a response waits for its next ping, which is a third of a session timeout.
CALL_SECONDS_MAX = 2.5
slow_calls: list[str] = []
_outage_ends: float = 0.0


class TimedClient(KazooClient):
    def __init__(self, hosts: str, **options: object) -> None:
        if files := os.environ.get("INTEROP_TLS"):
            options |= {
                "use_ssl": True,
                "ca": f"{files}/authority.pem",
                "certfile": f"{files}/ann.pem",
                "keyfile": f"{files}/ann.key",
            }
        super().__init__(hosts, **options)

    def _call(self, request: object, async_object: IAsyncResult) -> bool | None:
        began = time.monotonic()

        def note(_: IAsyncResult) -> None:
            seconds = time.monotonic() - max(began, _outage_ends)
            if seconds > CALL_SECONDS_MAX:
                slow_calls.append(f"{type(request).__name__} took {seconds:.1f} s")

        async_object.rawlink(note)
        return super()._call(request, async_object)


@contextmanager
def outage() -> Iterator[None]:
    """Stops the clocks of all calls."""
    global _outage_ends
    _outage_ends = float("inf")
    try:
        yield
    finally:
        _outage_ends = time.monotonic()
