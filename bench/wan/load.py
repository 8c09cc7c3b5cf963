"""The traffic that a case generates: clients that write, and TCP uploads."""
import asyncio, json, os, time

from clients import BROKEN
from network import address

clock = time.monotonic
RANDOM = os.urandom(1 << 22)
WRITE_TIMEOUT_S = 7


class Writers:
    """Clients at site 1. Each sends its next write `pause` seconds after the previous response."""

    def __init__(self, system, clients, size, pause=0, keys=2000, count=float("inf")):
        self.size, self.pause, self.keys, self.count = size, pause, keys, count
        self.started, self.done, self.errors = 0, [], []
        self.tasks = [asyncio.create_task(self.write(system.client(1))) for _ in range(clients)]

    async def write(self, client):
        try:
            while self.started < self.count:
                self.started += 1
                offset, start = self.started * 4099 % (len(RANDOM) - self.size), clock()
                key, value = f"{self.size}-{self.started % self.keys}", RANDOM[offset:offset + self.size]
                try:
                    error = await asyncio.wait_for(client.put(key, value), WRITE_TIMEOUT_S)
                except BROKEN as broken:
                    error = type(broken).__name__
                    client.close()
                if error:
                    self.errors.append(error[:240])
                else:
                    self.done.append((clock(), clock() - start))
                await asyncio.sleep(0.05 if error else self.pause)
        finally:
            client.close()

    async def stop(self):
        """Waits for the writes in flight, so that their failures are counted too."""
        self.count = 0
        await asyncio.gather(*self.tasks)

    def between(self, start, end):
        """Returns figures for the writes that completed in an interval, and all failures so far."""
        done = [(at, took) for at, took in self.done if start <= at < end]
        latencies = sorted(took for _, took in done)
        times = [start, *(at for at, _ in done), end]

        def quantile_ms(share):
            return 1e3 * (latencies[int(share * len(latencies))] if latencies else end - start)

        return {"writes_per_s": len(done) / (end - start), "mb_per_s": len(done) * self.size / (end - start) / 1e6,
                "p50_ms": quantile_ms(0.5), "p99_ms": quantile_ms(0.99),
                "gap_s": max(later - earlier for earlier, later in zip(times, times[1:])),
                "failed": len(self.errors), "first_errors": self.errors[:3]}


class Upload:
    """One TCP CUBIC flow from site 1 to another site."""

    def __init__(self, network, site):
        self.network, self.site, self.log = network, site, f"upload-{site}.json"
        network.start(site, f"upload-server-{site}.log", "iperf3", "--server", "--one-off", "--bind", address(site))

    def start(self, seconds):
        self.child = self.network.start(1, self.log, "iperf3", "--client", address(self.site), "--time", seconds,
                                        "--json")

    async def bytes_per_s(self):
        """Waits for the flow to end, and returns the rate at which its data arrived."""
        await asyncio.to_thread(self.child.wait, 60)
        report = json.loads((self.network.directory / self.log).read_text())
        if "error" in report:
            raise RuntimeError(f"iperf3 failed: {report['error']}")
        if report["end"]["sender_tcp_congestion"] != "cubic":
            raise RuntimeError(f"the upload used {report['end']['sender_tcp_congestion']} instead of CUBIC")
        return report["end"]["sum_received"]["bits_per_second"] / 8
