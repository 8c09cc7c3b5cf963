"""The stores that are compared. Each runs one node per site, with its default timing."""
import asyncio, time

from clients import BROKEN, Grpc, Http, call
from network import SITES, address, sh


async def until(condition, seconds, failure):
    """Polls `condition` and returns the seconds until it held. Raises `failure` after `seconds`."""
    start = time.monotonic()
    while time.monotonic() < start + seconds:
        try:
            if await asyncio.wait_for(condition(), 15):
                return time.monotonic() - start
        except (*BROKEN, KeyError, TypeError, ValueError):
            pass  # A node that is still starting refuses connections or returns a partial status.
        await asyncio.sleep(0.2)
    raise RuntimeError(f"{failure} within {seconds} s")


class System:
    def __init__(self, network, options):
        self.network, self.options, self.directory, self.nodes = network, options, network.directory, {}
        self.zones = False
        self.issue_certificates()

    def start(self, site):
        self.nodes[site] = self.network.start(site, f"node-{site}.log", *self.command(site))

    def kill(self, site):
        self.nodes[site].kill()
        self.nodes[site].wait()

    def call(self, site, *request):
        return call(self.network, site, self.port, *request)

    async def form(self):
        """Starts all nodes, and returns the seconds until the cluster was ready."""
        for site in SITES:
            self.start(site)
        return await until(self.ready, 30, "the cluster did not form")

    async def terms(self):
        return sum(group["term"] for group in await self.groups(1))

    async def leads_all(self, site):
        return all(group["leader"] == site for group in await self.groups(site))

    async def move_leaders(self, site):
        async def moved():
            await self.transfer_all(site)
            return await self.leads_all(site)

        await until(moved, 30, f"the leaders did not move to site {site}")


class Kv(System):
    port = 8000

    def issue_certificates(self):
        certs, key = self.options.programs / "quicraft-certs", ("--ca-key", self.directory / "private/ca.key")
        sh(certs, "ca", "init", "--cluster", "wan.example", "--out", self.directory / "ca", *key)
        for site in SITES:
            sh(certs, "node", "issue", "--cluster", "wan.example", "--id", site, "--ca", self.directory / "ca", *key,
               "--out", self.directory / f"node-{site}")

    def command(self, site):
        own = self.directory / f"node-{site}"
        words = [self.options.programs / "kv", "--cluster", "wan.example", "--node", site, "--data", own / "data",
                 "--listen", f"{address(site)}:7000", "--http", f"{address(site)}:{self.port}",
                 "--ca", own / "ca.crt", "--cert", own / f"node-{site}.crt", "--key", own / f"node-{site}.key",
                 "--read-only-admin", "false"]
        for peer in set(SITES) - {site}:
            words += ["--peer", f"{peer}={address(peer)}:7000@{address(peer)}:{self.port}"]
        if self.zones:
            words += ["--zone", f"site-{site}"]
        return words + self.options.kv_flags.split()

    def client(self, site):
        return Http(self.network, site, self.port)

    async def groups(self, site):
        return (await self.call(site, "GET", "/status"))[1]["groups"]

    async def ready(self):
        return all([(await self.call(site, "GET", "/readyz"))[0] == 200 for site in SITES])

    async def transfer_all(self, site):
        shards = range(len(await self.groups(site)))
        await asyncio.gather(*(self.call(site, "POST", "/admin/transfer", {"group": f"kv/{shard}", "to": site})
                               for shard in shards))

    async def prefer_leaders_at(self, site):
        async def accepted():
            return (await self.call(site, "POST", "/admin/zone-policy", {"leader_zones": [f"site-{site}"]}))[0] == 200

        async def balanced():
            await self.call(site, "POST", "/admin/balance", {})
            return await self.leads_all(site)

        await until(accepted, 15, "the zone policy was not accepted")
        await until(balanced, 30, "the leaders did not move to the preferred zone")


class Etcd(System):
    port = 2379

    def issue_certificates(self):
        new = ("openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-days", 1)
        sh(*new, "-subj", "/CN=ca", "-keyout", "ca.key", "-out", "ca.crt", cwd=self.directory)
        for site in SITES:
            sh(*new, "-subj", f"/CN={site}", "-keyout", f"{site}.key", "-out", f"{site}.crt", "-CA", "ca.crt",
               "-CAkey", "ca.key", "-addext", f"subjectAltName=IP:{address(site)}",
               "-addext", "basicConstraints=CA:FALSE", cwd=self.directory)

    def command(self, site):
        peer_url, client_url = f"https://{address(site)}:2380", f"http://{address(site)}:{self.port}"
        return ["etcd", "--name", site, "--data-dir", self.directory / f"node-{site}", "--pre-vote",
                "--listen-peer-urls", peer_url, "--initial-advertise-peer-urls", peer_url,
                "--listen-client-urls", client_url, "--advertise-client-urls", client_url,
                "--initial-cluster", ",".join(f"{s}=https://{address(s)}:2380" for s in SITES),
                "--peer-client-cert-auth", "--peer-trusted-ca-file", self.directory / "ca.crt",
                "--peer-cert-file", self.directory / f"{site}.crt", "--peer-key-file", self.directory / f"{site}.key"]

    def client(self, site):
        return Grpc(self.network, site, self.port)

    async def status(self, site):
        return (await self.call(site, "POST", "/v3/maintenance/status", {}))[1]

    async def groups(self, site):
        status = await self.status(site)
        return [{"term": int(status["raftTerm"]), "leader": self.sites.get(status.get("leader")),
                 "applied": int(status["raftAppliedIndex"])}]

    async def ready(self):
        statuses = {site: await self.status(site) for site in SITES}
        self.sites = {status["header"]["member_id"]: site for site, status in statuses.items()}
        return all(status.get("leader") for status in statuses.values())

    async def transfer_all(self, site):
        leader, target = (await self.groups(site))[0]["leader"], (await self.status(site))["header"]["member_id"]
        if leader not in (site, None):
            await self.call(leader, "POST", "/v3/maintenance/transfer-leadership", {"targetID": target})


SYSTEMS = {"kv": Kv, "etcd": Etcd}
