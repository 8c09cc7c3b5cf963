"""The faults that make the alerts fire.

Each function causes faults in a new cluster. It yields the alerts that must fire next, or an empty
list if the cluster must be free of alerts.
"""

import os
import resource
import shutil
import signal
import time
from collections.abc import Iterator

from nodes import Cluster, relay, request

DAY = 86_400


def nodes_die(cluster, preload):
    cluster.start_all()
    yield []
    cluster.kill(1)
    yield ["QuicraftNodeDown", "QuicraftLinkDown", "QuicraftFollowerBehind"]
    cluster.kill(2)
    yield ["QuicraftGroupWithoutLeader", "QuicraftNotReady"]
    cluster.start(1)
    cluster.start(2)
    yield []
    cluster.kill(1, 2)
    # A rate needs failures in several scrapes.
    for _ in range(4):
        request(cluster.http[3], "kv/key", "PUT", b"value")
        time.sleep(1)
    yield ["QuicraftRequestsFail"]
    cluster.kill()
    yield ["QuicraftClusterDown"]


def node_keeps_crashing(cluster: Cluster, preload: str) -> Iterator[list[str]]:
    cluster.start_all()
    for _ in range(5):
        # Prometheus has to scrape each process a few times.
        time.sleep(4)
        cluster.kill(1)
        cluster.start(1)
    yield ["QuicraftNodeRestarting"]


def log_is_emptied_and_descriptors_run_out(cluster: Cluster, preload: str) -> Iterator[list[str]]:
    cluster.start_all()
    cluster.put(1)
    for segment in (cluster.directory / "3/data").rglob("*.log"):
        segment.write_bytes(b"")
    yield ["QuicraftCannotRestart"]
    process_id = cluster.processes["2"].pid
    limit = len(os.listdir(f"/proc/{process_id}/fd")) + 3
    resource.prlimit(process_id, resource.RLIMIT_NOFILE, (limit, limit))
    yield ["QuicraftResourceLow"]


def peers_never_start_and_credentials_age(cluster, preload):
    cluster.issue(1, "--days 2")
    cluster.certs("crl --days 1")
    cluster.copy_crl(1)
    cluster.start(1)
    yield ["QuicraftClusterNotFormed", "QuicraftCertificateNearEnd", "QuicraftCrlNearEnd"]
    cluster.kill(1)
    cluster.start(1, LD_PRELOAD=preload, SECONDS_AHEAD=str(DAY + DAY // 2))
    yield ["QuicraftCertificateEnds", "QuicraftCrlOverdue"]


def disks_hang_and_fill(cluster, preload):
    cluster.start(1, LD_PRELOAD=preload)
    cluster.start(2)
    cluster.start(3)
    cluster.wait_until_ready()
    (cluster.directory / "1/hang").touch()
    cluster.put(2)
    yield ["QuicraftDiskStalled"]
    free_mib = shutil.disk_usage(cluster.directory).free >> 20
    for reserve, alert in [(0.7, "QuicraftDiskNearlyFull"), (2, "QuicraftDiskFull")]:
        cluster.kill(3)
        cluster.start(3, f"--disk-reserve-mib {int(free_mib * reserve)}")
        yield [alert]


def snapshots_cannot_be_stored(cluster, preload):
    cluster.start_all("--snapshot-every 5 --keep-entries 0")
    cluster.signal(3, signal.SIGSTOP)
    received = cluster.directory / "3/data/received"
    shutil.rmtree(received)
    received.touch()
    # The leader keeps the entries for node 3 until that node has been silent for a while.
    for _ in range(40):
        cluster.put(1)
        time.sleep(0.2)
    cluster.signal(3, signal.SIGCONT)
    yield ["QuicraftSnapshotsFail"]


def network_is_too_slow(cluster, preload):
    cluster.advertise = {node: relay(port, 0.04) for node, port in cluster.listen.items()}
    cluster.start_all("--heartbeat-ms 120")
    yield ["QuicraftTimingUnsafe"]


def one_node_is_upgraded_and_one_is_cloned(cluster, preload):
    cluster.start_all()
    cluster.kill(1)
    cluster.start(1, "--drill-release 1000")
    yield ["QuicraftUpgradeUnfinished"]
    cluster.start(3, twin=True)
    yield ["QuicraftDuplicateNode"]


def certificate_is_revoked(cluster, preload):
    cluster.start_all()
    cluster.certs("revoke --id 3")
    # The rule needs a second refusal. A parked link is retried only after 5 minutes, so the two
    # peers refuse the node in different scrapes instead.
    for node in (1, 2):
        cluster.copy_crl(node)
        time.sleep(4)
    yield ["QuicraftPeerParked"]


FAULTS = [
    nodes_die,
    node_keeps_crashing,
    log_is_emptied_and_descriptors_run_out,
    peers_never_start_and_credentials_age,
    disks_hang_and_fill,
    snapshots_cannot_be_stored,
    network_is_too_slow,
    one_node_is_upgraded_and_one_is_cloned,
    certificate_is_revoked,
]

# The alerts whose faults cannot be caused in `kv`, each with the reason.
NOT_CAUSED = {
    "QuicraftGroupFailed": "kv exits when its storage fails",
    "QuicraftEntryUndecodable": "all releases of kv have the same commands",
}
