"""Runs the `notes` example as a cluster of processes. The first argument names the programs' directory."""

import asyncio
import contextlib
import itertools
import json
import os
import re
import socket
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import Any

CLIENTS, ROUND_SECONDS = 64, 3
TIMEOUT_SECONDS = 300

programs = Path(sys.argv[1]).resolve()


def free_port(kind):
    with socket.socket(type=kind) as probe:
        probe.bind(("127.0.0.1", 0))
        return probe.getsockname()[1]


async def until(what, condition):
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while not await condition():
        if time.monotonic() > deadline:
            sys.exit(f"timed out while waiting for {what}")
        await asyncio.sleep(0.5)


class Cluster:
    def __init__(self, directory, shards, flags):
        self.directory, self.shards, self.flags = Path(directory), shards, flags
        self.processes, self.udp, self.http = {}, {}, {}
        self.names, self.written, self.failed = itertools.count(), {}, []
        self.certs("ca", "init", "--out", "ca")

    def certs(self, *arguments):
        common = ["--cluster", "notes.example", "--ca-key", "ca.key"]
        command = [programs / "quicraft-certs", *arguments, *common]
        subprocess.run(command, cwd=self.directory, check=True, capture_output=True)

    def start(self, nodes):
        self.udp |= {node: f"127.0.0.1:{free_port(socket.SOCK_DGRAM)}" for node in nodes}
        for node in nodes:
            self.certs("node", "issue", "--id", str(node), "--ca", "ca", "--out", f"node-{node}")
            self.http[node] = free_port(socket.SOCK_STREAM)
            self.spawn(node)

    def spawn(self, node: int) -> None:
        members = [f"--member={it}={address}" for it, address in self.udp.items()]
        own = [f"--data=data-{node}", f"--credentials=node-{node}"]
        own += [f"--http=127.0.0.1:{self.http[node]}", f"--shards={self.shards}"]
        with open(self.directory / f"{node}.log", "a") as log:
            command = [programs / "examples/notes", *own, *members, *self.flags]
            self.processes[node] = subprocess.Popen(command, cwd=self.directory, stderr=log)

    def kill(self, node: int) -> None:
        self.processes[node].kill()
        self.processes[node].wait()

    def close(self):
        for node in self.processes:
            self.kill(node)

    def command(self, node: int, *arguments: object) -> list[str]:
        return list(map(str, [programs / "quicraft", f"--data=data-{node}", "--json", "--yes", *arguments]))

    async def quicraft(self, *arguments, check=True):
        """Runs the operator's command on the first node, and returns its result."""
        command = self.command(min(self.udp), *arguments)
        run = await asyncio.to_thread(subprocess.run, command, cwd=self.directory, capture_output=True)
        if run.returncode != 0 and check:
            sys.exit(f"quicraft {arguments[0]} failed: {run.stderr.decode()}")
        return json.loads(run.stdout) if run.returncode == 0 else None

    async def shares(self, field):
        members = await self.quicraft("members")
        return [it[field] for it in members if it["standing"] == "member"]

    async def settle(self):
        """Waits until the replicas have moved, and the leaders are spread evenly."""

        async def is_even():
            leaders = await self.leaders()
            return sum(leaders) == self.shards and max(leaders) - min(leaders) <= 1

        await until("the cluster to form", lambda: self.quicraft("status", check=False))
        await self.quicraft("rebalance", "wait")
        await until("even leaders", is_even)

    async def leaders(self):
        groups = await self.quicraft("groups")
        leaders = [it["leader"] for it in groups if it["name"] != "meta"]
        return [leaders.count(node) for node in self.udp]

    @contextlib.asynccontextmanager
    async def connect(self, node):
        """Yields a function that sends one request, and returns the status and the body."""
        reader, writer = await asyncio.open_connection("127.0.0.1", self.http[node])

        async def request(method: str, name: object, body: bytes = b"") -> tuple[int, bytes]:
            try:
                return await asyncio.wait_for(exchange(method, name, body), TIMEOUT_SECONDS)
            except asyncio.TimeoutError:
                sys.exit(f"node {node} did not respond to {method} {name} within {TIMEOUT_SECONDS} s")

        async def exchange(method: str, name: object, body: bytes) -> tuple[int, bytes]:
            head = f"{method} /notes/{name} HTTP/1.1\r\nhost: n\r\ncontent-length: {len(body)}\r\n\r\n"
            writer.write(head.encode() + body)
            head = await reader.readuntil(b"\r\n\r\n")
            length = int(re.search(rb"content-length: (\d+)", head)[1])
            return int(head[9:12]), await reader.readexactly(length)

        try:
            yield request
        finally:
            writer.close()

    async def write(self, nodes, clients, goes_on, size=100, pause=0):
        """Writes new notes while `goes_on` returns true. A failed write is not repeated."""

        async def client(node):
            async with self.connect(node) as request:
                while goes_on():
                    name = next(self.names)
                    status, error = await request("PUT", name, text(name, size))
                    if status == 200:
                        self.written[name] = size
                    else:
                        self.failed.append(error)
                    await asyncio.sleep(pause)

        await asyncio.gather(*map(client, itertools.islice(itertools.cycle(nodes), clients)))

    async def under_load(self, what, change):
        """Makes a change under load, and returns the number of replicas that it has copied."""
        started, copies, writes = time.monotonic(), self.copies(), len(self.written)
        task = asyncio.create_task(change)
        await self.write(list(self.udp)[:3], 16, lambda: not task.done(), pause=0.02)
        await task
        print(f"{what} in {time.monotonic() - started:.0f} s, during {len(self.written) - writes} writes")
        return self.copies() - copies

    async def lost(self):
        written, lost = iter(self.written.items()), []

        async def client(node):
            async with self.connect(node) as request:
                for name, size in written:
                    if await request("GET", name) != (200, text(name, size)):
                        lost.append(name)

        await asyncio.gather(*map(client, itertools.islice(itertools.cycle(self.udp), CLIENTS)))
        return len(lost)

    async def cpu_per_write(self):
        """Writes for one round, and returns the CPU time of all nodes per write, in microseconds."""

        def cpu():
            stats = (Path(f"/proc/{it.pid}/stat").read_text().split() for it in self.processes.values())
            return sum(int(it[13]) + int(it[14]) for it in stats) / os.sysconf("SC_CLK_TCK")

        before, writes, end = cpu(), len(self.written), time.monotonic() + ROUND_SECONDS
        await self.write(self.udp, CLIENTS, lambda: time.monotonic() < end)
        return round((cpu() - before) * 1e6 / (len(self.written) - writes))

    def copies(self):
        logs = (log.read_text() for log in self.directory.glob("*.log"))
        return sum(len(re.findall("copied a replica.*group=notes/", log)) for log in logs)

    def stored(self):
        """Returns the size of each data directory, in MB."""
        directories = [f"data-{node}" for node in self.udp]
        du = subprocess.run(["du", "-sB1000000", *directories], cwd=self.directory, capture_output=True)
        return [int(line.split()[0]) for line in du.stdout.splitlines()]


def text(name, size):
    return str(name).encode().ljust(size, b".")


def voters(group: Any) -> list[int]:
    return [it["node"] for it in group["members"] if it["role"] in ("leader", "voter")]


@contextlib.asynccontextmanager
async def running(nodes, shards, *flags):
    with tempfile.TemporaryDirectory() as directory:
        with contextlib.closing(Cluster(directory, shards, flags)) as it:
            it.start(range(1, nodes + 1))
            await it.settle()
            yield it
