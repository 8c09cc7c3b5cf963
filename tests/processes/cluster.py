"""Runs a cluster of `notes`, `tenants` or `kv` processes on 127.0.0.1.

Each node has a directory that is named after its ID, with its credentials and its `data`. The CA is
in `certs`, its key in `safe`, and the output of node N in `N.log`.
"""

import os
import random
import shutil
import socket
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from http.client import HTTPException
from pathlib import Path
from typing import TypeVar

CLUSTER = "processes.example"
NODES = (1, 2, 3)
# The time in seconds after which a wait fails.
PATIENCE = 90

HTTP = urllib.request.build_opener(urllib.request.ProxyHandler({}))
TAKEN: set[int] = set()

T = TypeVar("T")


def free_port() -> int:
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


def request(port: int, path: str, method: str = "GET", body: bytes | None = None) -> bytes | None:
    """Returns the body of a successful response, or None."""
    asked = urllib.request.Request(f"http://127.0.0.1:{port}/{path}", body, method=method)
    try:
        with HTTP.open(asked, timeout=20) as response:
            return response.read()
    except (OSError, HTTPException):
        return None


def until(what: str, condition: Callable[[], T | None], seconds: float = PATIENCE) -> T:
    """Waits until `condition` returns a true value, and returns that value."""
    deadline = time.monotonic() + seconds
    while not (result := condition()):
        if time.monotonic() > deadline:
            raise TimeoutError(f"timed out after {seconds} s while waiting for {what}")
        time.sleep(0.1)
    return result


class Cluster:
    """A CA and its nodes, none of which is running at first."""

    def __init__(self, programs: Path, directory: Path, environment: dict[str, str]) -> None:
        self.programs = programs
        self.directory = directory
        # The environment of the nodes and the tools, and the variables that only the nodes get.
        self.environment = os.environ | environment
        self.node_environment: dict[str, str] = {}
        # The example to run, of which `kv` has more settings, and the flags that every node gets.
        self.program = "notes"
        self.flags = ""
        # The nodes that a starting node lists as the members.
        self.members: list[int] = []
        self.processes: dict[int | str, subprocess.Popen[bytes]] = {}
        self.listen: dict[int, int] = {}
        self.advertise: dict[int, int] = {}
        self.http: dict[int, int] = {}
        self.create_ca()

    def run(
        self, command: Sequence[object], check: bool = True
    ) -> subprocess.CompletedProcess[str]:
        """Runs one of the programs to its end, in the cluster's directory."""
        program, *arguments = map(str, command)
        result = subprocess.run(
            [self.programs / program, *arguments],
            cwd=self.directory,
            env=self.environment,
            capture_output=True,
            text=True,
            check=False,
        )
        if check and result.returncode != 0:
            raise RuntimeError(f"{program} {' '.join(arguments)} has failed: {result.stderr}")
        return result

    def quicraft(self, node: int, command: str, check: bool = True) -> str:
        """Runs the `quicraft` command on a node, and returns its output."""
        return self.run(self.quicraft_command(node, *command.split()), check).stdout

    def quicraft_command(self, node: int, *arguments: object) -> list[str]:
        command = [self.programs / "quicraft", f"--data={node}/data", "--yes", *arguments]
        return [str(word) for word in command]

    def certs(self, command: str) -> str:
        """Runs the `quicraft-certs` command with the cluster's CA, and returns its output."""
        words = ["quicraft-certs", *command.split(), "--ca=certs", "--ca-key=safe/ca.key"]
        return self.run(words).stdout

    def create_ca(self, flags: str = "") -> None:
        """Creates a CA, and gives each member a new directory with credentials from it."""
        for name in ["certs", "safe", *map(str, self.members)]:
            shutil.rmtree(self.directory / name, ignore_errors=True)
        init = f"ca init --cluster {CLUSTER} --out certs --ca-key safe/ca.key {flags}"
        self.run(["quicraft-certs", *init.split()])
        self.certs("crl")
        for node in self.members:
            self.issue(node)

    def issue(self, node: int, flags: str = "") -> None:
        self.certs(f"node issue --cluster {CLUSTER} --id {node} --out {node} --overwrite {flags}")
        self.copy_crl(node)

    def copy_crl(self, node: int) -> None:
        shutil.copy(self.directory / "certs/crl.pem", self.directory / str(node))

    def prepare(self, *nodes: int) -> None:
        """Gives new nodes their ports and credentials, and lists them as members."""
        for node in nodes:
            self.listen[node] = self.advertise[node] = free_port()
            self.http[node] = free_port()
            self.issue(node)
            self.members.append(node)

    def address(self, node: int) -> str:
        """Returns the address at which the peers of a node reach it."""
        return f"127.0.0.1:{self.advertise[node]}"

    def node_flags(self, node: int, listen: int, http: int) -> list[str]:
        """Returns the flags of a node, which runs in the node's directory."""
        flags = f"--data data --http 127.0.0.1:{http} {self.flags}"
        if self.program != "kv":
            flags += " --credentials ."
            for member in self.members:
                flags += f" --member {member}={self.address(member)}"
        else:
            flags += (
                f" --cluster {CLUSTER} --node {node} --ca ca.crt --crl crl.pem"
                f" --cert node-{node}.crt --key node-{node}.key"
                f" --listen 127.0.0.1:{listen} --advertise {self.address(node)}"
            )
            for peer in set(self.members) - {node}:
                flags += f" --peer {peer}={self.address(peer)}@127.0.0.1:{self.http[peer]}"
        return flags.split()

    def start(
        self,
        node: int,
        flags: str = "",
        twin: bool = False,
        wrapper: Sequence[str] = (),
        executable: Path | None = None,
        **environment: str,
    ) -> subprocess.Popen[bytes]:
        """Starts a node. A twin, which needs `kv`, has a copy of its files, but other ports."""
        name = f"twin-{node}" if twin else node
        home = self.directory / str(name)
        listen = self.listen[node]
        http = self.http[node]
        if twin:
            sockets = shutil.ignore_patterns("*.sock")
            shutil.copytree(self.directory / str(node), home, ignore=sockets)
            listen = free_port()
            http = free_port()

        program = executable or self.programs / self.program
        with open(self.directory / f"{name}.log", "a") as log:
            self.processes[name] = subprocess.Popen(
                [*wrapper, program, *self.node_flags(node, listen, http), *flags.split()],
                cwd=home,
                env=self.environment | self.node_environment | environment,
                stdout=log,
                stderr=log,
            )
        return self.processes[name]

    def start_all(self, flags: str = "") -> None:
        for node in self.members:
            self.start(node, flags)
        self.wait_until_ready()

    def wait_until_ready(self) -> None:
        until("readiness", lambda: all(request(self.http[node], "readyz") for node in self.members))

    def reports(self, node: int, reason: str) -> bool:
        """Returns whether the health report of a node has `reason`."""
        metrics = request(self.http[node], "metrics") or b""
        return f'quicraft_health_reason{{reason="{reason}"}} 1'.encode() in metrics

    def get(self, node: int, key: str) -> bytes | None:
        return request(self.http[node], f"{self.program}/{key}")

    def try_put(self, node: int, key: str = "key", value: bytes = b"value") -> bool:
        return request(self.http[node], f"{self.program}/{key}", "PUT", value) is not None

    def put(self, node: int, key: str = "key", value: bytes = b"value") -> None:
        until("a write", lambda: self.try_put(node, key, value))

    def signal(self, node: int, number: int) -> None:
        self.processes[node].send_signal(number)

    def stop(self, *nodes: int) -> None:
        """Stops nodes gracefully."""
        for node in nodes:
            self.processes[node].terminate()
        for node in nodes:
            self.processes[node].wait(PATIENCE)
            del self.processes[node]

    def kill(self, *names: int | str) -> None:
        """Kills the named processes, or all of them."""
        for name in names or list(self.processes):
            process = self.processes.pop(name)
            process.kill()
            process.wait()

    def retire(self, *nodes: int) -> None:
        """Kills nodes for good, so that they are no longer listed as members."""
        for node in nodes:
            self.kill(node)
            self.members.remove(node)


@contextmanager
def launch(
    programs: Path,
    nodes: Iterable[int] = NODES,
    environment: dict[str, str] | None = None,
) -> Iterator[Cluster]:
    """Yields a cluster in a temporary directory. After a failure, only its logs are kept."""
    with tempfile.TemporaryDirectory(prefix="quicraft-") as directory:
        cluster = Cluster(programs.resolve(), Path(directory), environment or {})
        try:
            cluster.prepare(*nodes)
            yield cluster
        except BaseException:
            logs = tempfile.mkdtemp(prefix="quicraft-logs-")
            for log in cluster.directory.glob("*.log"):
                shutil.copy(log, logs)
            print(f"the logs of the nodes are in {logs}", file=sys.stderr)
            raise
        finally:
            cluster.kill()
