"""The cluster's DNS server, whose records lag behind the pods' actual addresses."""

import socket
import struct
import threading
import time


class Names:
    """Resolves `POD.notes-nodes.default.svc.cluster.local` and no other names."""

    ZONE = ".notes-nodes.default.svc.cluster.local"

    def __init__(self, address):
        self._records = {}
        self._socket = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        self._socket.bind((address, 53))
        threading.Thread(target=self._serve, daemon=True).start()

    def publish(self, pod, address, lag):
        """Publishes a pod's new address after `lag` seconds. The old one is served until then."""
        self._records.setdefault(pod, []).append((time.monotonic() + lag, address))

    def _address(self, name):
        pod = name.lower().removesuffix(self.ZONE)
        due = [address for at, address in self._records.get(pod, []) if at <= time.monotonic()]
        return due[-1] if due else None

    def _serve(self):
        while True:
            query, client = self._socket.recvfrom(512)
            try:
                self._socket.sendto(self._answer(query), client)
            except (IndexError, UnicodeDecodeError, struct.error):
                pass  # Ignore malformed queries.

    def _answer(self, query):
        labels, at = [], 12
        while length := query[at]:
            labels.append(query[at + 1 : at + 1 + length].decode())
            at += 1 + length
        question = query[12 : at + 5]
        (kind,) = struct.unpack("!H", query[at + 1 : at + 3])
        address = self._address(".".join(labels))
        is_found = address and kind == 1
        # An IPv6 query for a pod gets an empty response. An unknown name gets NXDOMAIN.
        code = 0x8580 if address else 0x8583
        answer = query[:2] + struct.pack("!5H", code, 1, int(bool(is_found)), 0, 0) + question
        if is_found:
            answer += struct.pack("!3HIH", 0xC00C, 1, 1, 5, 4) + socket.inet_aton(address)
        return answer
