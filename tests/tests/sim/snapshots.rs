//! A snapshot transfer that is interrupted by a broken link resumes where it stopped.

use std::io::{self, Cursor};

use bytes::BufMut;
use openraft::errors::StreamingError;
use openraft::network::{RPCOption, RaftNetworkV2};
use openraft::raft::{SnapshotResponse, VoteRequest};
use openraft::storage::Snapshot;
use openraft::testing::log_id;
use openraft::type_config::alias::SnapshotOf;
use openraft::{BasicNode, RaftNetworkFactory, SnapshotMeta, Vote};
use quicraft_transport::internal::raft_limits::PARTIAL_SNAPSHOT_AGE_MAX;
use quicraft_transport::openraft_010::{MemorySnapshots, RaftFactory, RaftNetwork, SnapshotIo};
use tokio::io::{AsyncWriteExt, DuplexStream};

use crate::*;

pub(super) const MIB: u64 = 1 << 20;
const ROUND_TRIP: Duration = Duration::from_millis(20);
/// The snapshot bytes that can be in flight on a link, and so the most that an interruption can
/// lose.
const IN_FLIGHT: u64 = 4 * MIB;

/// Returns a cluster spec in which 1 MiB takes 84 ms, so that a transfer can be interrupted
/// partway.
fn spec(nodes: u64) -> SimSpec {
    let conditions = Conditions {
        bandwidth: Some(megabits(100)),
        ..Conditions::delayed(ROUND_TRIP / 2)
    };
    SimSpec::new(nodes, 1, ROUND_TRIP).on(conditions)
}

/// Returns the bytes sent to a peer on the Snapshot lane, across all links.
pub(super) fn sent(from: &SimNode, to: u64) -> u64 {
    let lanes = from.link(to).lanes;
    let snapshots = lanes.iter().find(|lane| lane.lane.name() == "snapshot");
    snapshots.map_or(0, |lane| lane.sent_bytes)
}

pub(super) async fn sent_reaches(from: &SimNode, to: u64, bytes: u64) {
    until!(sent(from, to) >= bytes);
}

pub(super) fn resumed(events: &mut broadcast::Receiver<Event>) -> Vec<u64> {
    std::iter::from_fn(|| events.try_recv().ok())
        .filter_map(|event| match event {
            Event::SnapshotResumed { offset, .. } => Some(offset),
            _ => None,
        })
        .collect()
}

/// Returns the names of the pending events that report the end of a snapshot transfer.
pub(super) fn ended(events: &mut broadcast::Receiver<Event>) -> Vec<&'static str> {
    let endings = ["snapshot_failed", "snapshot_sent", "snapshot_received"];
    std::iter::from_fn(|| events.try_recv().ok())
        .map(|event| event.name())
        .filter(|name| endings.contains(name))
        .collect()
}

pub(super) async fn cut(by: &SimNode, peer: u64) {
    let id = node_id(peer);
    assert!(by.transport.suspend_peer(id));
    by.link_until(peer, |link| link.state != LinkState::Up)
        .await;
    assert!(by.transport.resume_peer(id));
}

/// Partitions a follower, commits `mib` commands of 1 MiB each, and purges them from the leader's
/// log. Returns the leader and that follower.
async fn left_behind(cluster: &SimCluster, mib: u64) -> (&SimNode, &SimNode) {
    let leader = cluster.leader(1).await;
    let lagging = cluster.nodes().find(|node| node.id != leader.id);
    let lagging = lagging.unwrap();
    cluster.isolate(lagging.id);
    let group = leader.group(1);
    for number in 0..mib {
        let byte = u8::try_from(number % 251).unwrap();
        let command = vec![byte; usize::try_from(MIB).unwrap()];
        group.write(command).await.unwrap();
    }
    let last = group.log.last_index().expect("a log");
    group.raft.trigger().snapshot().await.unwrap();
    let wait = group.raft.wait(Some(LIMIT));
    let built = wait.metrics(
        |metrics| metrics.snapshot.is_some_and(|id| id.index == last),
        "a snapshot",
    );
    built.await.unwrap();
    group.raft.trigger().purge_log(last).await.unwrap();
    let wait = group.raft.wait(Some(LIMIT));
    let purged = wait.metrics(
        |metrics| metrics.purged.is_some_and(|id| id.index == last),
        "a purge",
    );
    purged.await.unwrap();
    (leader, lagging)
}

/// Protocol rules R11, R14: three interruptions, by each end and by the network, lose only the
/// bytes in flight.
#[tokio::test(start_paused = true)]
async fn snapshot_survives_three_interruptions() {
    const SNAPSHOT: u64 = 24;
    let cluster = SimCluster::start(spec(3)).await;
    let (leader, lagging) = left_behind(&cluster, SNAPSHOT).await;
    let mut events = (leader.transport.events(), lagging.transport.events());
    cluster.heal();
    for quarter in 1..=3 {
        sent_reaches(leader, lagging.id, SNAPSHOT * MIB * quarter / 4).await;
        match quarter {
            1 => cut(leader, lagging.id).await,
            2 => cut(lagging, leader.id).await,
            _ => {
                cluster.cut(leader.id, lagging.id);
                // The leader keeps sending until its budget runs out or the link times out.
                leader
                    .link_until(lagging.id, |link| link.state != LinkState::Up)
                    .await;
                cluster.heal();
            }
        }
    }
    let commands = usize::try_from(SNAPSHOT).unwrap();
    let whole = lagging.group(1).machine.wait_for(commands);
    within(whole).await;
    let total = sent(leader, lagging.id);

    assert_eq!(
        lagging.group(1).machine.applied(),
        leader.group(1).machine.applied()
    );
    assert_eq!(lagging.group(1).machine.snapshots_installed(), 1);
    let (at_sender, at_receiver) = (resumed(&mut events.0), resumed(&mut events.1));
    assert_eq!(at_receiver.len(), 3, "{at_receiver:?}");
    assert_eq!(at_sender, at_receiver);
    assert!(at_receiver.is_sorted_by(|a, b| a < b), "{at_receiver:?}");
    // The extra 4,096 bytes allow for the head frames.
    let allowed = SNAPSHOT * MIB + 3 * IN_FLIGHT + 4_096;
    let ratio = total as f64 / (SNAPSHOT * MIB) as f64;
    assert!(
        total <= allowed,
        "{total} bytes were sent, {ratio:.3} of the snapshot"
    );
    // The whole snapshot must have been sent at least once.
    assert!(
        total >= SNAPSHOT * MIB,
        "{total} bytes are less than the snapshot"
    );
}

/// Protocol rule R14: a receiver that has lost its partial snapshot receives the whole snapshot
/// again.
#[tokio::test(start_paused = true)]
async fn a_snapshot_survives_a_restart_of_its_receiver() {
    let mut cluster = SimCluster::start(spec(3)).await;
    let (leader, lagging) = left_behind(&cluster, 8).await;
    let (leader, lagging) = (leader.id, lagging.id);
    cluster.heal();
    sent_reaches(cluster.node(leader), lagging, 4 * MIB).await;
    cluster.crash(lagging).await;
    cluster.restart(lagging).await;
    let (leader, lagging) = (cluster.node(leader), cluster.node(lagging));
    let mut events = lagging.transport.events();
    let machine = &lagging.group(1).machine;
    within(machine.wait_for(8)).await;
    assert_eq!(machine.applied(), leader.group(1).machine.applied());
    assert_eq!(resumed(&mut events), [0; 0], "nothing was there to resume");
}

/// Returns a snapshot for the test state machine that holds one 8 MiB command.
fn one_command(byte: u8) -> SnapshotOf<TypeConfig, Data> {
    let command = vec![byte; usize::try_from(8 * MIB).unwrap()];
    let mut bytes = Vec::new();
    bytes.put_u64(1_000);
    bytes.put_u64(8 * MIB);
    bytes.put_slice(&command);
    Snapshot {
        meta: SnapshotMeta {
            last_log_id: Some(log_id::<TypeConfig>(1, 1, 1_000)),
            ..SnapshotMeta::default()
        },
        snapshot: Cursor::new(bytes),
    }
}

type Data = Cursor<Vec<u8>>;

/// Returns the openraft network client that sends snapshots to node `to`.
async fn client(from: &SimNode, to: u64) -> RaftNetwork<TypeConfig, MemorySnapshots> {
    client_of(from, to, MemorySnapshots::new()).await
}

/// Like `client`, but with a custom snapshot source.
async fn client_of<S>(from: &SimNode, to: u64, snapshots: S) -> RaftNetwork<TypeConfig, S>
where
    S: SnapshotIo<Data = Data>,
{
    let (handle, group) = (from.transport.handle(), GroupId::new(1));
    let mut factory: RaftFactory<TypeConfig, _> = RaftFactory::new(&handle, group, snapshots);
    factory.new_snapshot_client(to, &BasicNode::default()).await
}

/// Protocol rule R11: a receiver that sees a higher vote during the transfer installs nothing, and
/// neither end reports success.
#[tokio::test(start_paused = true)]
async fn snapshot_outvoted_in_transit_is_not_reported_as_installed() {
    let cluster = SimCluster::start_unlinked(spec(2)).await;
    cluster.linked().await;
    let (sender, receiver) = (cluster.node(1), cluster.node(2));
    let mut events = [sender.transport.events(), receiver.transport.events()];
    let mut network = client(sender, 2).await;
    let (option, never) = (RPCOption::new(LIMIT), std::future::pending());
    let sending = network.full_snapshot(Vote::new_committed(1, 1), one_command(1), never, option);
    let electing = async {
        sent_reaches(sender, 2, MIB).await;
        let request = VoteRequest::<TypeConfig>::new(Vote::new(5, 1), None);
        let answer = receiver.group(1).raft.vote(request).await;
        answer.unwrap()
    };
    let (answer, elected) = tokio::join!(sending, electing);
    assert!(elected.vote_granted);
    assert_eq!(answer.unwrap().vote, elected.vote);
    assert_eq!(receiver.group(1).machine.snapshots_installed(), 0);
    assert_eq!(events.each_mut().map(ended), [["snapshot_failed"]; 2]);
}

/// Protocol rule R14: a partial snapshot whose bytes differ from the new one is discarded, and the
/// transfer starts over.
#[tokio::test(start_paused = true)]
async fn mismatched_partial_snapshot_is_discarded() {
    let cluster = SimCluster::start_unlinked(spec(2)).await;
    cluster.linked().await;
    let (sender, receiver) = (cluster.node(1), cluster.node(2));
    let mut events = receiver.transport.events();
    let mut network = client(sender, 2).await;
    let mut send = async |byte| {
        let option = RPCOption::new(LIMIT);
        let never = std::future::pending();
        let vote = Vote::new_committed(1, 1);
        network
            .full_snapshot(vote, one_command(byte), never, option)
            .await
    };
    let half = async {
        // Send more than can be in flight, so that the receiver has stored part of it.
        sent_reaches(sender, 2, IN_FLIGHT + 2 * MIB).await;
        cut(sender, 2).await;
    };
    let (broken, ()) = tokio::join!(send(1), half);
    broken.expect_err("the link is cut");
    sender.link_up(2).await;
    // This snapshot has the same key and length, but different bytes.
    let differs = send(2)
        .await
        .expect_err("the receiver holds part of a different snapshot");
    assert!(matches!(differs, StreamingError::Network(_)), "{differs}");
    send(2).await.expect("the retry starts from offset 0");
    let applied = receiver.group(1).machine.applied();
    assert!(applied[0].command.iter().all(|&byte| byte == 2));
    assert_eq!(resumed(&mut events), [0; 0], "nothing was resumed");
    // A retry after a lost response sends no bytes.
    let before = sent(sender, 2);
    send(2)
        .await
        .expect("the receiver already has the snapshot");
    assert_eq!(sent(sender, 2), before);
}

/// An in-memory snapshot source that pauses after each of its first `pieces` pieces.
#[derive(Clone, Copy)]
struct Slow {
    pieces: usize,
    pause: Duration,
}

impl SnapshotIo for Slow {
    type Data = Data;
    type Source = DuplexStream;
    type Sink = <MemorySnapshots as SnapshotIo>::Sink;

    async fn open(&self, data: Data) -> io::Result<(u64, DuplexStream)> {
        let Self { pieces, pause } = *self;
        let (mut reader, source) = tokio::io::duplex(PIECE);
        let bytes = data.into_inner();
        let length = bytes.len() as u64;
        tokio::spawn(async move {
            for (number, piece) in bytes.chunks(PIECE).enumerate() {
                if reader.write_all(piece).await.is_err() {
                    return;
                }
                if number < pieces {
                    sleep(pause).await;
                }
            }
        });
        Ok((length, source))
    }

    async fn receive(&self, length: u64) -> io::Result<Self::Sink> {
        MemorySnapshots::new().receive(length).await
    }
}

/// The number of bytes that [`Slow`] yields at a time.
const PIECE: usize = 32 << 10;

/// Sends a snapshot to node 2 with a committed vote for node 1 in term 1.
async fn send<S: SnapshotIo<Data = Data>>(
    from: &SimNode,
    snapshots: S,
) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
    let mut network = client_of(from, 2, snapshots).await;
    let (vote, never) = (Vote::new_committed(1, 1), std::future::pending());
    let sent = network.full_snapshot(vote, one_command(1), never, RPCOption::new(LIMIT));
    sent.await
}

/// Returns two nodes, where node 2 holds more than 2 MiB of an interrupted snapshot from node 1.
async fn with_a_part(spec: SimSpec) -> SimCluster {
    let cluster = SimCluster::start_unlinked(spec).await;
    cluster.linked().await;
    let sender = cluster.node(1);
    let half = async {
        sent_reaches(sender, 2, IN_FLIGHT + 2 * MIB).await;
        cut(sender, 2).await;
    };
    let (broken, ()) = tokio::join!(send(sender, MemorySnapshots::new()), half);
    broken.expect_err("the link is cut");
    sender.link_up(2).await;
    cluster
}

/// The source hangs while the sender hashes the prefix that the peer already has. openraft is told
/// to retry later, and the snapshot slot is released.
#[tokio::test(start_paused = true)]
async fn source_that_hangs_while_resuming_times_out() {
    let mut spec = spec(2);
    spec.transport.snapshots_sent_max = 1;
    let cluster = with_a_part(spec).await;
    let hangs = Slow {
        pieces: 1,
        pause: Duration::MAX,
    };
    let error = timeout(2 * LIMIT, send(cluster.node(1), hangs)).await;
    let error = error.expect("a limit").expect_err("nothing to send");
    assert!(matches!(error, StreamingError::Unreachable(_)), "{error}");
    let sent = timeout(LIMIT, send(cluster.node(1), MemorySnapshots::new())).await;
    sent.expect("a free slot").expect("the transfer resumes");
}

/// Protocol rule R14: the receiver keeps a partial snapshot while the sender hashes its prefix,
/// even beyond `PARTIAL_SNAPSHOT_AGE_MAX`.
#[tokio::test(start_paused = true)]
async fn partial_snapshot_is_kept_while_the_sender_hashes_it() {
    let cluster = with_a_part(spec(2)).await;
    let mut events = cluster.node(2).transport.events();
    let slow = Slow {
        pieces: 60,
        pause: Duration::from_secs(11),
    };
    let start = Instant::now();
    send(cluster.node(1), slow)
        .await
        .expect("the transfer resumes");
    assert!(start.elapsed() > PARTIAL_SNAPSHOT_AGE_MAX);
    let resumed = resumed(&mut events);
    assert!(resumed.len() == 1 && resumed[0] >= 2 * MIB, "{resumed:?}");
}

/// Snapshots and entries are sent as raw bytes, with less than 10% overhead.
#[tokio::test(start_paused = true)]
async fn binary_data_has_little_wire_overhead() {
    const SIZE: u64 = 6;
    let cluster = SimCluster::start(SimSpec::new(3, 1, ROUND_TRIP)).await;
    // Check entries first. The other follower receives them through the log.
    let (leader, lagging) = left_behind(&cluster, SIZE).await;
    let following = cluster
        .nodes()
        .find(|node| node.id != leader.id && node.id != lagging.id)
        .unwrap();
    let machine = &following.group(1).machine;
    let all = usize::try_from(SIZE).unwrap();
    let applied = timeout(LIMIT, machine.wait_for(all)).await;
    applied.expect("all entries");
    let carried = |to: u64| {
        let counters = cluster
            .switch
            .counters(cluster.ip(leader.id), cluster.ip(to));
        counters.delivered_bytes
    };
    // Allow for packet headers, frame headers and the handshake.
    let allowed = SIZE * MIB * 110 / 100;
    assert!(carried(following.id) >= SIZE * MIB);
    assert!(carried(following.id) < allowed, "{}", carried(following.id));
    let before = carried(lagging.id);
    cluster.heal();
    let machine = &lagging.group(1).machine;
    let whole = timeout(LIMIT, machine.wait_for(all)).await;
    whole.unwrap();
    assert_eq!(machine.snapshots_installed(), 1);
    let cost = carried(lagging.id) - before;
    assert!((SIZE * MIB..allowed).contains(&cost), "{cost}");
}
