"""The faults that make the alerts fire. Each gets a new cluster and a new Prometheus."""

import itertools
import os
import resource
import selectors
import shutil
import signal
import socket
import subprocess
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path

from cluster import NODES, PATIENCE, Cluster, free_port, until
from prometheus import Prometheus

DAY = 86_400
MIB = 1 << 20


def relay(target: int, delay: float) -> int:
    """Returns a port that forwards datagrams to and from `target`, each after `delay` seconds."""
    selector = selectors.DefaultSelector()
    upstreams = {}

    def bound(port: int, client: tuple[str, int] | None) -> socket.socket:
        udp = socket.socket(type=socket.SOCK_DGRAM)
        udp.bind(("127.0.0.1", port))
        selector.register(udp, selectors.EVENT_READ, client)
        return udp

    def forward() -> None:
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


@contextmanager
def steady_load(cluster: Cluster, *nodes: int) -> Iterator[None]:
    """Keeps writing through each of `nodes`, up to 20 times per second."""
    stop = threading.Event()

    def write(node: int) -> None:
        for key in itertools.cycle("abcdefgh"):
            cluster.try_put(node, key)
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


def use_kv(cluster: Cluster) -> None:
    """Runs `kv` instead of `notes`, because it has more settings."""
    cluster.program = "kv"
    cluster.flags = "--groups 1"


def start_healthy(cluster: Cluster, prometheus: Prometheus, flags: str = "") -> None:
    """Starts all nodes, and checks that the alerts are silent before the fault."""
    cluster.start_all(flags)
    cluster.put(1)
    prometheus.expect_none()


def write_large_notes(cluster: Cluster) -> None:
    """Writes enough to make each shard take a snapshot."""
    for name in "abcdefgh":
        cluster.put(1, name, b"x" * MIB)


def nodes_die(cluster: Cluster, prometheus: Prometheus) -> None:
    start_healthy(cluster, prometheus)
    cluster.kill(1)
    prometheus.expect("QuicraftNodeDown", "QuicraftLinkDown", "QuicraftFollowerBehind")
    cluster.kill(2)
    prometheus.expect("QuicraftGroupWithoutLeader", "QuicraftNotReady")
    cluster.start(1)
    cluster.start(2)
    prometheus.expect_none()
    cluster.kill(1, 2)
    with steady_load(cluster, 3):
        prometheus.expect("QuicraftRequestsFail")
        cluster.kill()
    prometheus.expect("QuicraftClusterDown")


def node_keeps_crashing(cluster: Cluster, prometheus: Prometheus) -> None:
    start_healthy(cluster, prometheus)
    up = f'up{{instance="127.0.0.1:{cluster.http[1]}"}}'
    for _ in range(4):
        cluster.kill(1)
        prometheus.wait_for(f"{up} == 0")
        cluster.start(1)
        prometheus.wait_for(f"{up} == 1")
    prometheus.expect("QuicraftNodeRestarting")


def nodes_keep_freezing(cluster: Cluster, prometheus: Prometheus) -> None:
    start_healthy(cluster, prometheus)
    # Each round freezes the leader at least once.
    for _ in range(6):
        for node in NODES:
            cluster.signal(node, signal.SIGSTOP)
            cluster.put(node % len(NODES) + 1)
            cluster.signal(node, signal.SIGCONT)
            cluster.put(node)
    prometheus.expect("QuicraftElectionsFrequent")


def disks_are_slow(cluster: Cluster, prometheus: Prometheus) -> None:
    start_healthy(cluster, prometheus)
    for node in NODES:
        (cluster.directory / f"{node}/slow").touch()
    with steady_load(cluster, 1):
        prometheus.expect("QuicraftSyncsSlow", "QuicraftRequestsSlow")


def disk_hangs(cluster: Cluster, prometheus: Prometheus) -> None:
    start_healthy(cluster, prometheus)
    (cluster.directory / "1/hang").touch()
    cluster.put(2)
    prometheus.expect("QuicraftDiskStalled")


def disk_fills(cluster: Cluster, prometheus: Prometheus) -> None:
    (cluster.directory / "1/data").mkdir()
    mount = 'mount -t tmpfs -o size=256m,mode=700 none data && exec "$@"'
    unshare = ["unshare", "--map-root-user", "--mount", "sh", "-c", mount, "sh"]
    process = cluster.start(1, "--disk-reserve-mib 32", wrapper=unshare)
    cluster.start(2)
    cluster.start(3)
    write_large_notes(cluster)
    prometheus.expect_none()
    # Only the node's own namespace has the mount.
    disk = Path(f"/proc/{process.pid}/cwd/data")
    alerts = {48: "QuicraftDiskNearlyFull", 28: "QuicraftDiskFull", 6: "QuicraftNoRoomForCopy"}
    for free_mib, alert in alerts.items():
        with open(disk / f"ballast-{free_mib}", "wb") as ballast:
            os.posix_fallocate(ballast.fileno(), 0, shutil.disk_usage(disk).free - free_mib * MIB)
        prometheus.expect(alert)


def log_is_emptied_and_descriptors_run_out(cluster: Cluster, prometheus: Prometheus) -> None:
    start_healthy(cluster, prometheus)
    for segment in (cluster.directory / "3/data").rglob("*.log"):
        segment.write_bytes(b"")
    prometheus.expect("QuicraftCannotRestart")
    process_id = cluster.processes[2].pid
    limit = len(os.listdir(f"/proc/{process_id}/fd")) + 3
    resource.prlimit(process_id, resource.RLIMIT_NOFILE, (limit, limit))
    prometheus.expect("QuicraftResourceLow")


def snapshots_cannot_be_written(cluster: Cluster, prometheus: Prometheus) -> None:
    start_healthy(cluster, prometheus)
    snapshots = cluster.directory / "1/data/raft/snapshots"
    shutil.rmtree(snapshots)
    snapshots.touch()
    write_large_notes(cluster)
    prometheus.expect("QuicraftSnapshotFailed")


def snapshots_cannot_be_read(cluster: Cluster, prometheus: Prometheus) -> None:
    start_healthy(cluster, prometheus)
    write_large_notes(cluster)
    cluster.stop(*NODES)
    # No node can open the last shard, so they are all ready without it.
    for node in NODES:
        snapshot = max((cluster.directory / f"{node}/data").rglob("*.snapshot"))
        snapshot.unlink()
        snapshot.mkdir()
    cluster.start_all()
    prometheus.expect("QuicraftGroupStuck")


def snapshots_cannot_be_received(cluster: Cluster, prometheus: Prometheus) -> None:
    use_kv(cluster)
    start_healthy(cluster, prometheus, "--snapshot-every 5 --keep-entries 0")
    cluster.signal(3, signal.SIGSTOP)
    received = cluster.directory / "3/data/received"
    shutil.rmtree(received)
    received.touch()
    # The leader keeps the entries for node 3 until that node has been silent for a while.
    for _ in range(40):
        cluster.put(1)
        time.sleep(0.2)
    cluster.signal(3, signal.SIGCONT)
    prometheus.expect("QuicraftSnapshotsFail")


def replace_in_memory(process_id: int, old: bytes, new: bytes) -> None:
    """Overwrites every copy of `old` in the writable memory of a stopped process."""
    with open(f"/proc/{process_id}/mem", "r+b", buffering=0) as memory:
        for mapping in Path(f"/proc/{process_id}/maps").read_text().splitlines():
            addresses, permissions = mapping.split()[:2]
            if permissions != "rw-p":
                continue
            start, end = (int(address, 16) for address in addresses.split("-"))
            for position in range(start, end, MIB):
                length = min(MIB + len(old), end - position)
                chunk = os.pread(memory.fileno(), length, position)
                if old in chunk:
                    os.pwrite(memory.fileno(), chunk.replace(old, new), position)


def bit_flips_in_memory(cluster: Cluster, prometheus: Prometheus) -> None:
    start_healthy(cluster, prometheus)
    cluster.put(1, "account", b"balance=1000")
    # A comparison waits until all replicas have applied the write.
    cluster.quicraft(1, "compare")
    process_id = cluster.processes[3].pid
    cluster.signal(3, signal.SIGSTOP)
    os.waitpid(process_id, os.WUNTRACED)
    replace_in_memory(process_id, b"balance=1000", b"balance=9000")
    cluster.signal(3, signal.SIGCONT)
    cluster.put(3)
    cluster.quicraft(1, "compare", check=False)
    prometheus.expect("QuicraftReplicasDiffer")


def clock_is_wrong_and_task_panics(cluster: Cluster, prometheus: Prometheus) -> None:
    start_healthy(cluster, prometheus)
    cluster.stop(1)
    cluster.start(1, SECONDS_AHEAD="1200")
    prometheus.expect("QuicraftClockWrong")

    # The panic may also hit a task that serves an HTTP request, which the node does not watch.
    def hits_background_task() -> bool:
        if cluster.reports(2, "task_failed"):
            return True
        trigger = cluster.directory / "2/panic"
        trigger.touch()
        until("a panic", lambda: not trigger.exists())
        return False

    until("a panic in a background task", hits_background_task)
    prometheus.expect("QuicraftTaskFailed")


def majority_is_restored_from_old_copies(cluster: Cluster, prometheus: Prometheus) -> None:
    start_healthy(cluster, prometheus)
    for node in (2, 3):
        cluster.stop(node)
        shutil.copytree(cluster.directory / f"{node}/data", cluster.directory / f"{node}/copy")
        cluster.start(node)
        cluster.wait_until_ready()
    cluster.put(1, "lost")
    cluster.kill(2, 3)
    for node in (2, 3):
        shutil.rmtree(cluster.directory / f"{node}/data")
        (cluster.directory / f"{node}/copy").rename(cluster.directory / f"{node}/data")
        cluster.start(node)
        until("the detection of the restore", partial(cluster.reports, node, "restored"))
    prometheus.expect("QuicraftRestoreUnfinished")

    # The operator gives up node 1, which later returns with the write that the others have lost.
    cluster.kill(1)
    cluster.quicraft(2, "forget 3")
    cluster.quicraft(3, "forget 2")
    for node in (2, 3):
        cluster.quicraft(node, "finish-restore")
    cluster.put(2, "lost", b"another value")
    cluster.start(1)
    prometheus.wait_for("sum(up) == 3")
    cluster.quicraft(1, "forget 2")
    cluster.quicraft(1, "forget 3")
    prometheus.expect("QuicraftReplicaContradicted", "QuicraftGroupFailed")


def backup_is_restored_on_one_node(cluster: Cluster, prometheus: Prometheus) -> None:
    start_healthy(cluster, prometheus)
    cluster.quicraft(1, "backup --out 1/nightly.backup")
    cluster.stop(1)
    shutil.rmtree(cluster.directory / "1/data")
    if cluster.start(1, "restore nightly.backup").wait(PATIENCE) != 0:
        raise RuntimeError("the restore has failed")
    cluster.start(1)
    prometheus.expect("QuicraftOtherCluster")


def factor_exceeds_the_nodes(cluster: Cluster, prometheus: Prometheus) -> None:
    start_healthy(cluster, prometheus, "--replicas 3")
    cluster.quicraft(1, "replicas notes 4")
    prometheus.expect("QuicraftReplicasMissing")


def release_drops_its_shards(cluster: Cluster, prometheus: Prometheus) -> None:
    # `hello` acts as the earlier release. It declares other shards, and counts its lines of input.
    addresses = [f"127.0.0.1:{port}" for port in cluster.listen.values()]
    for node in NODES:
        (cluster.directory / f"node-{node}").symlink_to(str(node))
        with open(cluster.directory / f"{node}.log", "a") as log:
            cluster.processes[node] = subprocess.Popen(
                [cluster.programs / "hello", str(node), *addresses],
                cwd=cluster.directory,
                stdin=subprocess.PIPE,
                stdout=log,
                stderr=log,
            )

    def has_counted(node: int) -> bool:
        os.write(cluster.processes[node].stdin.fileno(), b"visits\n")
        return "visits = " in (cluster.directory / f"{node}.log").read_text()

    until("a write through each node", lambda: all(map(has_counted, NODES)))
    cluster.kill()
    for node in NODES:
        (cluster.directory / f"data-{node}").rename(cluster.directory / f"{node}/data")
        cluster.start(node)
    prometheus.expect("QuicraftShardsUnused")


def network_is_too_slow(cluster: Cluster, prometheus: Prometheus) -> None:
    use_kv(cluster)
    cluster.advertise = {node: relay(port, 0.04) for node, port in cluster.listen.items()}
    cluster.start_all("--heartbeat-ms 120")
    prometheus.expect("QuicraftTimingUnsafe")


def node_advertises_a_wrong_port(cluster: Cluster, prometheus: Prometheus) -> None:
    use_kv(cluster)
    with socket.socket(type=socket.SOCK_DGRAM) as silent:
        silent.bind(("127.0.0.1", 0))
        cluster.advertise[3] = silent.getsockname()[1]
        cluster.start_all()
        prometheus.expect("QuicraftAddressWrong")


def one_node_is_upgraded_and_one_is_cloned(cluster: Cluster, prometheus: Prometheus) -> None:
    use_kv(cluster)
    start_healthy(cluster, prometheus)
    cluster.kill(1)
    cluster.start(1, "--drill-release 1000")
    prometheus.expect("QuicraftUpgradeUnfinished")
    cluster.start(3, twin=True)
    prometheus.expect("QuicraftDuplicateNode")


def peers_never_start_and_credentials_age(cluster: Cluster, prometheus: Prometheus) -> None:
    use_kv(cluster)
    cluster.create_ca("--days 20")
    cluster.issue(1, "--days 2")
    cluster.certs("crl --days 1")
    cluster.copy_crl(1)
    cluster.start(1)
    prometheus.expect("QuicraftClusterNotFormed")
    prometheus.expect("QuicraftCaNearEnd", "QuicraftCertificateNearEnd", "QuicraftCrlNearEnd")
    cluster.kill(1)
    cluster.start(1, SECONDS_AHEAD=str(DAY + DAY // 2))
    prometheus.expect("QuicraftCertificateEnds", "QuicraftCrlOverdue")


def credential_files_are_lost(cluster: Cluster, prometheus: Prometheus) -> None:
    start_healthy(cluster, prometheus)
    (cluster.directory / "1/node-1.key").write_bytes(b"")
    prometheus.expect("QuicraftCredentialsUnreadable")
    cluster.stop(2)
    (cluster.directory / "2/crl.pem").unlink()
    cluster.start(2)
    prometheus.expect("QuicraftCrlMissing")


def revocation_reaches_one_node(cluster: Cluster, prometheus: Prometheus) -> None:
    start_healthy(cluster, prometheus)
    cluster.certs("revoke --id 3")
    cluster.copy_crl(1)
    prometheus.expect("QuicraftPeerParked", "QuicraftCrlOutdated")


FAULTS = [
    nodes_die,
    node_keeps_crashing,
    nodes_keep_freezing,
    disks_are_slow,
    disk_hangs,
    disk_fills,
    log_is_emptied_and_descriptors_run_out,
    snapshots_cannot_be_written,
    snapshots_cannot_be_read,
    snapshots_cannot_be_received,
    bit_flips_in_memory,
    clock_is_wrong_and_task_panics,
    majority_is_restored_from_old_copies,
    backup_is_restored_on_one_node,
    factor_exceeds_the_nodes,
    release_drops_its_shards,
    network_is_too_slow,
    node_advertises_a_wrong_port,
    one_node_is_upgraded_and_one_is_cloned,
    peers_never_start_and_credentials_age,
    credential_files_are_lost,
    revocation_reaches_one_node,
]

# The alerts whose faults cannot be caused in the example programs, each with the reason.
NOT_CAUSED = {
    "QuicraftEntryUndecodable": "no example has two releases with different commands",
}
