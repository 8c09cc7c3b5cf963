"""Minimal HTTP/1.1 and gRPC clients. Each client has its own connection to the node at its site."""
import asyncio, json, struct

from network import address

BROKEN = (OSError, EOFError, asyncio.TimeoutError)


class Connection:
    def __init__(self, network, site, port):
        self.network, self.at, self.site, self.writer = network, (address(site), port), site, None

    async def open(self):
        sock = self.network.socket(self.site)
        try:
            await asyncio.get_running_loop().sock_connect(sock, self.at)
        except BaseException:
            sock.close()
            raise
        self.reader, self.writer = await asyncio.open_connection(sock=sock, limit=1 << 22)

    def close(self):
        if self.writer:
            self.writer.close()
        self.writer = None


class Http(Connection):
    async def request(self, method, path, body=b"", headers=""):
        if not self.writer:
            await self.open()
        head = f"{method} {path} HTTP/1.1\r\nhost: {self.at[0]}:{self.at[1]}\r\ncontent-length: {len(body)}\r\n"
        self.writer.write(f"{head}{headers}\r\n".encode() + body)
        head = (await self.reader.readuntil(b"\r\n\r\n")).decode().lower()
        if "content-length:" in head:
            body = await self.reader.readexactly(int(head.split("content-length:")[1].split()[0]))
        else:
            body = b""
            while size := int(await self.reader.readline(), 16):
                body += (await self.reader.readexactly(size + 2))[:-2]
            await self.reader.readline()
        if "connection: close" in head:
            self.close()
        return int(head[9:12]), body

    async def put(self, key, value):
        """Writes a value. Returns None on success, and otherwise the error message."""
        status, body = await self.request("PUT", f"/kv/{key}", value)
        return None if status == 200 else f"{status} {body.decode()}"


async def call(network, site, port, method, path, body=None):
    """Sends one request. Returns the status and the body, which is parsed if it is JSON."""
    http = Http(network, site, port)
    try:
        body = b"" if body is None else json.dumps(body).encode()
        status, body = await http.request(method, path, body, "content-type: application/json\r\n")
    finally:
        http.close()
    return status, json.loads(body) if body[:1] in (b"{", b"[") else body.decode()


def field(number, data):
    """Encodes a length-delimited protobuf field."""
    size, out = len(data), bytearray([number << 3 | 2])
    while size > 127:
        out.append(size & 127 | 128)
        size >>= 7
    return bytes(out) + bytes([size]) + data


class Grpc(Connection):
    DATA, HEADERS, RESET, SETTINGS, PING, GOAWAY, WINDOW = 0, 1, 3, 4, 6, 7, 8
    PUT = b"".join(b"\0" + bytes([len(k)]) + k + bytes([len(v)]) + v for k, v in (
        (b":method", b"POST"), (b":scheme", b"http"), (b":path", b"/etcdserverpb.KV/Put"), (b":authority", b"etcd"),
        (b"content-type", b"application/grpc"), (b"te", b"trailers"), (b"grpc-timeout", b"5S")))

    def send(self, kind, flags, stream, body=b""):
        self.writer.write(struct.pack(">I", len(body))[1:] + struct.pack(">BBI", kind, flags, stream) + body)

    async def receive(self):
        head = await self.reader.readexactly(9)
        kind, flags, stream = struct.unpack(">BBI", head[3:])
        body = await self.reader.readexactly(int.from_bytes(head[:3], "big"))
        if kind in (self.SETTINGS, self.PING) and not flags & 1:
            self.send(kind, 1, 0, body if kind == self.PING else b"")
        elif kind == self.WINDOW and stream in self.credit:
            self.credit[stream] += int.from_bytes(body, "big")
        elif kind == self.GOAWAY:
            raise EOFError
        return kind, flags, stream

    async def put(self, key, value):
        """Writes a value to etcd. Returns None on success, and otherwise the error message."""
        if not self.writer:
            await self.open()
            self.writer.write(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n")
            self.send(self.SETTINGS, 0, 0)
            self.send(self.WINDOW, 0, 0, struct.pack(">I", 1 << 30))
            self.stream, self.credit = -1, {0: 65535}
        self.stream += 2
        self.credit = {0: self.credit[0], self.stream: 65535}
        message = field(1, key.encode()) + field(2, value)
        left = struct.pack(">BI", 0, len(message)) + message
        self.send(self.HEADERS, 4, self.stream, self.PUT)
        while left:
            size = min(16384, *self.credit.values())
            if size:
                part, left = left[:size], left[size:]
                self.credit = {stream: credit - len(part) for stream, credit in self.credit.items()}
                self.send(self.DATA, 0 if left else 1, self.stream, part)
            else:
                await self.receive()
        answered = False  # A failed call has trailers but no message.
        while True:
            kind, flags, stream = await self.receive()
            if stream == self.stream:
                answered |= kind == self.DATA
                if kind == self.RESET or kind == self.HEADERS and flags & 1:
                    return None if answered else "grpc error"
