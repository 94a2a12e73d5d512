"""A minimal DNS server, whose answers can be delayed and can depend on the client."""

import socket
import struct
import threading

HEADER_BYTES = 12
TYPE_A = 1
NO_ERROR = 0x8180
NO_SUCH_NAME = 0x8183


class DnsServer:
    """Answers with `resolve(client_ip, name)`, which returns an IPv4 address or None."""

    def __init__(self, ip, resolve):
        self.resolve = resolve
        self.delay_seconds = 0
        self.socket = socket.socket(type=socket.SOCK_DGRAM)
        self.socket.bind((ip, 53))
        threading.Thread(target=self._serve, daemon=True).start()

    def _serve(self):
        while True:
            query, client = self.socket.recvfrom(512)
            response = self._response(query, client[0])
            if self.delay_seconds:
                threading.Timer(self.delay_seconds, self.socket.sendto, (response, client)).start()
            else:
                self.socket.sendto(response, client)

    def _response(self, query, client_ip):
        labels = []
        offset = HEADER_BYTES
        while length := query[offset]:
            labels.append(query[offset + 1:offset + 1 + length].decode())
            offset += 1 + length
        (record_type,) = struct.unpack_from("!H", query, offset + 1)
        question = query[HEADER_BYTES:offset + 5]

        ip = self.resolve(client_ip, ".".join(labels))
        answer = b""
        if ip and record_type == TYPE_A:
            # A pointer to the name in the question, the type, class IN, a TTL of 0, and the length.
            answer = struct.pack("!HHHIH", 0xC000 | HEADER_BYTES, TYPE_A, 1, 0, 4)
            answer += socket.inet_aton(ip)
        header = struct.pack("!5H", NO_ERROR if ip else NO_SUCH_NAME, 1, bool(answer), 0, 0)
        return query[:2] + header + question + answer
