"""Measures a link without any system under test. A `Machine` runs this in its namespace.

| arguments | effect |
|---|---|
| `round-trip IP` | prints the median time, in seconds, in which `IP` refuses a connection |
| `serve BYTES` | prints a line, and then sends that many bytes to its first client |
| `fetch IP` | reads those bytes |
"""

import contextlib
import socket
import statistics
import sys
from time import monotonic as now

PORT = 7999
TIMEOUT_SECONDS = 60


def round_trip(ip: str) -> float:
    began = now()
    with contextlib.suppress(ConnectionRefusedError):
        socket.create_connection((ip, PORT), TIMEOUT_SECONDS).close()
    return now() - began


def serve(count: int) -> None:
    with socket.create_server(("", PORT)) as listener:
        listener.settimeout(TIMEOUT_SECONDS)
        print(flush=True)
        with listener.accept()[0] as connection:
            connection.sendall(bytes(count))


def fetch(ip: str) -> None:
    with socket.create_connection((ip, PORT), TIMEOUT_SECONDS) as connection:
        while connection.recv(1 << 20):
            pass


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["round-trip", ip]:
            print(statistics.median(round_trip(ip) for _ in range(5)))
        case ["serve", count]:
            serve(int(count))
        case ["fetch", ip]:
            fetch(ip)
        case _:
            sys.exit(__doc__)
