"""Runs clusters of `kv` processes on 127.0.0.1."""

import os
import random
import selectors
import shutil
import socket
import subprocess
import threading
import time
import urllib.request

HTTP = urllib.request.build_opener(urllib.request.ProxyHandler({}))
TAKEN = set()


def free_port():
    """Returns a port that is free for TCP and UDP, below the range of ephemeral ports."""
    while True:
        port = random.randrange(10_000, 30_000)
        with socket.socket() as tcp, socket.socket(type=socket.SOCK_DGRAM) as udp:
            try:
                tcp.bind(("127.0.0.1", port))
                udp.bind(("127.0.0.1", port))
            except OSError:
                continue
        if port not in TAKEN:
            TAKEN.add(port)
            return port


def request(port, path, method="GET", body=None):
    """Returns the body of a successful response, or None."""
    asked = urllib.request.Request(f"http://127.0.0.1:{port}/{path}", body, method=method)
    try:
        return HTTP.open(asked, timeout=10).read()
    except OSError:
        return None


def until(what, holds, seconds=90):
    deadline = time.monotonic() + seconds
    while not holds():
        if time.monotonic() > deadline:
            raise TimeoutError(f"{what}: not within {seconds} s")
        time.sleep(0.2)


def relay(target, delay):
    """Returns a port that forwards datagrams to and from `target`, each after `delay` seconds."""
    selector, upstreams = selectors.DefaultSelector(), {}

    def bound(port, client):
        udp = socket.socket(type=socket.SOCK_DGRAM)
        udp.bind(("127.0.0.1", port))
        selector.register(udp, selectors.EVENT_READ, client)
        return udp

    def forward():
        while True:
            for key, _ in selector.select():
                data, source = key.fileobj.recvfrom(65_536)
                if key.data:
                    out, to = front, key.data
                else:
                    if source not in upstreams:
                        upstreams[source] = bound(0, source)
                    out, to = upstreams[source], ("127.0.0.1", target)
                threading.Timer(delay, out.sendto, (data, to)).start()

    front = bound(free_port(), None)
    threading.Thread(target=forward, daemon=True).start()
    return front.getsockname()[1]


class Cluster:
    """The nodes 1, 2 and 3, none of which is running at first."""

    def __init__(self, programs, directory):
        self.programs, self.directory, self.processes = programs, directory, {}
        self.listen = {node: free_port() for node in (1, 2, 3)}
        self.advertise = dict(self.listen)
        self.http = {node: free_port() for node in (1, 2, 3)}

    def create(self):
        self.directory.mkdir()
        self.certs("ca init --cluster kv.example --out certs", ca=False)
        self.certs("crl")
        for node in self.http:
            self.issue(node)

    def certs(self, command, ca=True):
        words = [*command.split(), "--ca-key", "safe/ca.key", *(["--ca", "certs"] if ca else [])]
        program = self.programs / "quicraft-certs"
        subprocess.run([program, *words], cwd=self.directory, check=True, capture_output=True)

    def issue(self, node, flags=""):
        self.certs(f"node issue --cluster kv.example --id {node} --out {node} --overwrite {flags}")
        self.copy_crl(node)

    def copy_crl(self, node):
        shutil.copy(self.directory / "certs/crl.pem", self.directory / str(node))

    def start(self, node, flags="", twin=False, **environment):
        """Starts a node. A twin has a copy of the node's files, and its own ports."""
        name = f"twin-{node}" if twin else str(node)
        if twin:
            shutil.copytree(self.directory / str(node), self.directory / name)
        listen, http = (free_port(), free_port()) if twin else (self.listen[node], self.http[node])
        peers = "".join(
            f" --peer {peer}=127.0.0.1:{self.advertise[peer]}@127.0.0.1:{self.http[peer]}"
            for peer in self.http
            if peer != node
        )
        command = (
            f"--cluster kv.example --node {node} --data data --groups 1 --ca ca.crt --crl crl.pem"
            f" --cert node-{node}.crt --key node-{node}.key --http 127.0.0.1:{http}"
            f" --listen 127.0.0.1:{listen} --advertise 127.0.0.1:{self.advertise[node]}"
            f"{peers} {flags}"
        )
        with open(self.directory / f"{name}.log", "a") as log:
            self.processes[name] = subprocess.Popen(
                [self.programs / "kv", *command.split()],
                cwd=self.directory / name,
                env=os.environ | environment,
                stderr=log,
            )

    def start_all(self, flags=""):
        for node in self.http:
            self.start(node, flags)
        self.wait_until_ready()

    def wait_until_ready(self):
        until("readiness", lambda: all(request(port, "readyz") for port in self.http.values()))

    def put(self, node):
        until("a write", lambda: request(self.http[node], "kv/key", "PUT", b"value"))

    def signal(self, node, number):
        self.processes[str(node)].send_signal(number)

    def kill(self, *names):
        for name in names or list(self.processes):
            process = self.processes.pop(str(name))
            process.kill()
            process.wait()
