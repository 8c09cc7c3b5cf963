"""Puts a cluster of `notes` under the load of many clients, and remembers what they wrote."""

import asyncio
import contextlib
import itertools
import json
import os
import re
import subprocess
import sys
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Iterable
from pathlib import Path
from typing import Any

from cluster import Cluster, launch

CLIENTS = 64
ROUND_SECONDS = 3
TIMEOUT_SECONDS = 300

# The parsed output of `quicraft --json`.
Json = Any
# Sends a method, the name of a note and a body, and returns the response's status and body.
Request = Callable[[str, int, bytes], Awaitable[tuple[int, bytes]]]


async def eventually(what: str, condition: Callable[[], Awaitable[object]]) -> None:
    """Waits until `condition` returns a true value, while the clients keep running."""
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while not await condition():
        if time.monotonic() > deadline:
            sys.exit(f"timed out while waiting for {what}")
        await asyncio.sleep(0.5)


def text(name: int, size: int) -> bytes:
    return str(name).encode().ljust(size, b".")


def voters(group: Json) -> list[int]:
    return [member["node"] for member in group["members"] if member["role"] in ("leader", "voter")]


class Load:
    """The clients and the operator of a cluster."""

    def __init__(self, cluster: Cluster, shards: int) -> None:
        self.cluster = cluster
        self.shards = shards
        self.names = itertools.count()
        # The size of each acknowledged note, and the error of each failed write.
        self.written: dict[int, int] = {}
        self.failed: list[str] = []

    async def quicraft(self, *arguments: object, check: bool = True) -> Json:
        """Runs the operator's command on the first node. Returns None if it fails unchecked."""
        command = self.cluster.quicraft_command(min(self.cluster.members), "--json", *arguments)
        result = await asyncio.to_thread(self.cluster.run, command, check)
        return json.loads(result.stdout) if result.returncode == 0 else None

    async def shares(self, field: str) -> list[int]:
        members = await self.quicraft("members")
        return [member[field] for member in members if member["standing"] == "member"]

    async def settle(self) -> None:
        """Waits until the replicas have moved, and the leaders are spread evenly."""

        async def is_even() -> bool:
            leaders = await self.leaders()
            return sum(leaders) == self.shards and max(leaders) - min(leaders) <= 1

        await eventually("the cluster to form", lambda: self.quicraft("status", check=False))
        await self.quicraft("rebalance", "wait")
        await eventually("even leaders", is_even)

    async def leaders(self) -> list[int]:
        groups = await self.quicraft("groups")
        leaders = [group["leader"] for group in groups if group["name"] != "meta"]
        return [leaders.count(node) for node in self.cluster.members]

    @contextlib.asynccontextmanager
    async def connect(self, node: int) -> AsyncIterator[Request]:
        """Yields a function that sends requests on one connection."""
        reader, writer = await asyncio.open_connection("127.0.0.1", self.cluster.http[node])

        async def request(method: str, name: int, body: bytes) -> tuple[int, bytes]:
            try:
                return await asyncio.wait_for(exchange(method, name, body), TIMEOUT_SECONDS)
            except asyncio.TimeoutError:
                sys.exit(f"node {node} did not respond to {method} {name} in {TIMEOUT_SECONDS} s")

        async def exchange(method: str, name: int, body: bytes) -> tuple[int, bytes]:
            line = f"{method} /notes/{name} HTTP/1.1"
            writer.write(
                f"{line}\r\nhost: n\r\ncontent-length: {len(body)}\r\n\r\n".encode() + body
            )
            head = await reader.readuntil(b"\r\n\r\n")
            [length] = re.findall(rb"content-length: (\d+)", head)
            return int(head[9:12]), await reader.readexactly(int(length))

        try:
            yield request
        finally:
            writer.close()

    async def write(
        self,
        nodes: Iterable[int],
        clients: int,
        goes_on: Callable[[], bool],
        size: int = 100,
        pause: float = 0,
    ) -> None:
        """Writes new notes while `goes_on` returns true. A failed write is not repeated."""

        async def client(node: int) -> None:
            async with self.connect(node) as request:
                while goes_on():
                    name = next(self.names)
                    status, error = await request("PUT", name, text(name, size))
                    if status == 200:
                        self.written[name] = size
                    else:
                        self.failed.append(error.decode())
                    await asyncio.sleep(pause)

        await asyncio.gather(*map(client, itertools.islice(itertools.cycle(nodes), clients)))

    async def during(self, what: str, change: Coroutine[object, object, None]) -> int:
        """Makes a change under load, and returns the number of replicas that it has copied."""
        started = time.monotonic()
        copies = self.copies()
        earlier_writes = len(self.written)
        task = asyncio.create_task(change)
        await self.write(self.cluster.members[:3], 16, lambda: not task.done(), pause=0.02)
        await task
        writes = len(self.written) - earlier_writes
        print(f"{what} in {time.monotonic() - started:.0f} s, during {writes} writes")
        return self.copies() - copies

    async def lost(self) -> int:
        """Reads all acknowledged notes, and returns how many are missing or wrong."""
        written = iter(self.written.items())
        lost = []

        async def client(node: int) -> None:
            async with self.connect(node) as request:
                for name, size in written:
                    if await request("GET", name, b"") != (200, text(name, size)):
                        lost.append(name)

        nodes = itertools.islice(itertools.cycle(self.cluster.members), CLIENTS)
        await asyncio.gather(*map(client, nodes))
        return len(lost)

    def cpu_seconds(self) -> float:
        ticks = 0
        for process in self.cluster.processes.values():
            fields = Path(f"/proc/{process.pid}/stat").read_text().split()
            ticks += int(fields[13]) + int(fields[14])
        return ticks / os.sysconf("SC_CLK_TCK")

    async def cpu_per_write(self) -> int:
        """Writes for one round, and returns all nodes' CPU time per write, in microseconds."""
        before = self.cpu_seconds()
        writes = len(self.written)
        end = time.monotonic() + ROUND_SECONDS
        await self.write(self.cluster.members, CLIENTS, lambda: time.monotonic() < end)
        return round((self.cpu_seconds() - before) * 1e6 / (len(self.written) - writes))

    def copies(self) -> int:
        logs = (log.read_text() for log in self.cluster.directory.glob("*.log"))
        return sum(len(re.findall("copied a replica.*group=notes/", log)) for log in logs)

    def stored(self) -> list[int]:
        """Returns the size of each data directory, in MB."""
        command = ["du", "-sB1000000", *(f"{node}/data" for node in self.cluster.members)]
        # `du` fails if a file is deleted while it runs.
        du = subprocess.run(command, cwd=self.cluster.directory, capture_output=True, check=False)
        return [int(line.split()[0]) for line in du.stdout.splitlines()]


@contextlib.asynccontextmanager
async def running(nodes: int, shards: int, flags: str = "") -> AsyncIterator[Load]:
    """Starts a cluster with the programs in the directory that the first argument names."""
    with launch(Path(sys.argv[1]), range(1, nodes + 1)) as cluster:
        cluster.flags = f"--shards={shards} {flags}"
        for node in cluster.members:
            cluster.start(node)
        load = Load(cluster, shards)
        await load.settle()
        yield load
