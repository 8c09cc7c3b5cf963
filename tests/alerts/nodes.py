"""Runs clusters of `notes` or `kv` processes on 127.0.0.1."""

import itertools
import os
import random
import selectors
import shutil
import socket
import subprocess
import threading
import time
import urllib.request
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from http.client import HTTPException
from pathlib import Path

CLUSTER = "alerts.example"
NODES = (1, 2, 3)
# The time in seconds after which a wait fails.
PATIENCE = 90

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
    except (OSError, HTTPException):
        return None


def until(what, holds, seconds=PATIENCE):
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
    """The nodes 1, 2 and 3, none of which is running at first.

    They run `notes`, unless `program` is changed to `kv`, which has more settings.
    """

    def __init__(self, programs: Path, preload: Path, directory: Path) -> None:
        self.programs = programs
        self.preload = preload
        self.directory = directory
        self.program = "notes"
        self.processes: dict[str, subprocess.Popen] = {}
        self.listen = {node: free_port() for node in NODES}
        self.advertise = dict(self.listen)
        self.http = {node: free_port() for node in NODES}
        self.create_ca()

    def create_ca(self, flags: str = "") -> None:
        """Creates a CA, and gives each node a new directory with credentials from it."""
        for name in ["certs", "safe", *map(str, NODES)]:
            shutil.rmtree(self.directory / name, ignore_errors=True)
        self.certs(f"ca init --cluster {CLUSTER} --out certs {flags}", ca=False)
        self.certs("crl")
        for node in NODES:
            self.issue(node)

    def certs(self, command, ca=True):
        words = [*command.split(), "--ca-key", "safe/ca.key", *(["--ca", "certs"] if ca else [])]
        program = self.programs / "quicraft-certs"
        subprocess.run([program, *words], cwd=self.directory, check=True, capture_output=True)

    def issue(self, node, flags=""):
        self.certs(f"node issue --cluster {CLUSTER} --id {node} --out {node} --overwrite {flags}")
        self.copy_crl(node)

    def copy_crl(self, node):
        shutil.copy(self.directory / "certs/crl.pem", self.directory / str(node))

    def command(self, node: int, listen: int, http: int) -> list[str]:
        """Returns the command line of a node, which runs in the node's directory."""
        flags = f"--data data --http 127.0.0.1:{http}"
        if self.program == "notes":
            flags += " --credentials . --shards 2"
            for member in NODES:
                flags += f" --member {member}=127.0.0.1:{self.listen[member]}"
        else:
            flags += (
                f" --cluster {CLUSTER} --node {node} --groups 1 --ca ca.crt --crl crl.pem"
                f" --cert node-{node}.crt --key node-{node}.key"
                f" --listen 127.0.0.1:{listen} --advertise 127.0.0.1:{self.advertise[node]}"
            )
            for peer in set(NODES) - {node}:
                flags += f" --peer {peer}=127.0.0.1:{self.advertise[peer]}"
                flags += f"@127.0.0.1:{self.http[peer]}"
        return [str(self.programs / self.program), *flags.split()]

    def start(
        self,
        node: int,
        flags: str = "",
        twin: bool = False,
        wrapper: Sequence[str] = (),
        **environment: str,
    ) -> subprocess.Popen:
        """Starts a node. A twin, which needs `kv`, has a copy of its files, but other ports."""
        name = f"twin-{node}" if twin else str(node)
        if twin:
            sockets = shutil.ignore_patterns("*.sock")
            shutil.copytree(self.directory / str(node), self.directory / name, ignore=sockets)
        listen, http = (free_port(), free_port()) if twin else (self.listen[node], self.http[node])
        with open(self.directory / f"{name}.log", "a") as log:
            self.processes[name] = subprocess.Popen(
                [*wrapper, *self.command(node, listen, http), *flags.split()],
                cwd=self.directory / name,
                env=os.environ | {"LD_PRELOAD": str(self.preload)} | environment,
                stdout=log,
                stderr=log,
            )
        return self.processes[name]

    def start_all(self, flags: str = "") -> None:
        for node in NODES:
            self.start(node, flags)
        self.wait_until_ready()

    def wait_until_ready(self):
        until("readiness", lambda: all(request(port, "readyz") for port in self.http.values()))

    def reports(self, node: int, reason: str) -> bool:
        """Returns whether the health report of a node has `reason`."""
        metrics = request(self.http[node], "metrics") or b""
        return f'quicraft_health_reason{{reason="{reason}"}} 1'.encode() in metrics

    def quicraft(self, node: int, command: str, check: bool = True) -> None:
        """Runs the `quicraft` command on a node."""
        flags = f"--data data --yes --timeout {PATIENCE} {command}".split()
        with open(self.directory / "quicraft.log", "a") as log:
            subprocess.run(
                [self.programs / "quicraft", *flags],
                cwd=self.directory / str(node),
                check=check,
                stdout=log,
                stderr=log,
            )

    def try_put(self, node: int, key: str = "key", value: bytes = b"value") -> bool:
        return request(self.http[node], f"{self.program}/{key}", "PUT", value) is not None

    def put(self, node: int, key: str = "key", value: bytes = b"value") -> None:
        until("a write", lambda: self.try_put(node, key, value))

    @contextmanager
    def load(self, *nodes: int) -> Iterator[None]:
        """Keeps writing through each of `nodes`, up to 20 times per second."""
        stop = threading.Event()

        def write(node: int) -> None:
            for key in itertools.cycle("abcdefgh"):
                self.try_put(node, key)
                if stop.wait(0.05):
                    return

        clients = [threading.Thread(target=write, args=[node]) for node in nodes]
        for client in clients:
            client.start()
        try:
            yield
        finally:
            stop.set()
            for client in clients:
                client.join()

    def signal(self, node, number):
        self.processes[str(node)].send_signal(number)

    def stop(self, *nodes: int) -> None:
        """Stops nodes gracefully."""
        for node in nodes:
            self.processes[str(node)].terminate()
        for node in nodes:
            self.processes[str(node)].wait(PATIENCE)
            del self.processes[str(node)]

    def kill(self, *names):
        for name in names or list(self.processes):
            process = self.processes.pop(str(name))
            process.kill()
            process.wait()
