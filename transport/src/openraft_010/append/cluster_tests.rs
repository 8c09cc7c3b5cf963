//! Tests the append pipeline between real Rafts in one process.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{BoxFuture, select_all};
use futures_util::stream::BoxStream;
use futures_util::{Stream, StreamExt};
use openraft::async_runtime::WatchReceiver;
use openraft::{BasicNode, ReadPolicy, ServerState};
use tokio::io::AsyncRead;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use crate::openraft_010::dispatcher::AnyRaftService;
use crate::openraft_010::testing::{
    Machine, TestRaft, WIDE, WiredFactory, Wiring, limits, raft, service,
};
use crate::raft_common::snapshot::MemorySnapshots;
use crate::raft_common::wire::FrameLimits;
use crate::raft_limits::APPEND_HOLD_LIMIT;
use crate::service::{AppendStreamReplies, AppendStreamRequests, CallContext, Service};
use crate::{Refusal, RefusalCode};

const MS: Duration = Duration::from_millis(1);
/// A timeout longer than any operation in these tests.
const LONG: Duration = Duration::from_secs(30);

/// Three nodes in one process, connected through the real wire format. Node 3 is unreachable at
/// first.
struct Cluster {
    wiring: Wiring,
    nodes: BTreeMap<u64, (TestRaft, Machine)>,
}

impl Cluster {
    async fn start(limits: FrameLimits) -> Self {
        let cluster = Self::apart(limits).await;
        cluster.connect(1);
        cluster.connect(2);
        cluster.bootstrap().await;
        cluster
    }

    /// Creates disconnected, uninitialized nodes.
    async fn apart(limits: FrameLimits) -> Self {
        let wiring = Wiring::default();
        let mut nodes = BTreeMap::new();
        for own in 1..=3 {
            let factory = WiredFactory {
                own,
                wiring: wiring.clone(),
                limits,
            };
            nodes.insert(own, raft(own, factory).await);
        }
        Self { wiring, nodes }
    }

    async fn bootstrap(&self) {
        let members: BTreeMap<u64, BasicNode> =
            (1..=3).map(|id| (id, BasicNode::default())).collect();
        self.nodes[&1].0.initialize(members).await.unwrap();
    }

    fn service(&self, node: u64) -> impl AnyRaftService + use<> {
        let raft = self.nodes[&node].0.clone();
        let raise = Arc::new(|_| {});
        service(raft, MemorySnapshots::new(), raise)
    }

    fn connect(&self, node: u64) {
        self.wiring.connect(node, self.service(node));
    }

    /// Waits until a quorum has acknowledged a leader, and returns that leader. A leader accepts no
    /// writes before it has been acknowledged.
    async fn leader(&self) -> TestRaft {
        let limit = Some(Duration::from_secs(30));
        let known = self.nodes[&1].0.wait(limit);
        let known = known.metrics(|metrics| metrics.current_leader.is_some(), "a leader");
        let leader = self.nodes[&known.await.unwrap().current_leader.unwrap()]
            .0
            .clone();
        let confirmed = leader.wait(limit);
        let confirmed = confirmed.metrics(|metrics| metrics.last_quorum_acked.is_some(), "a lease");
        confirmed.await.unwrap();
        leader
    }
}

/// Writes `line`, and panics unless the write is acknowledged.
async fn write(leader: &TestRaft, line: String) {
    let written = timeout(Duration::from_secs(30), leader.client_write(line));
    written.await.unwrap().unwrap();
}

#[tokio::test(start_paused = true)]
async fn three_rafts_elect_replicate_and_catch_up_with_small_frames() {
    // With frames this small, nearly every request is split.
    let cluster = Cluster::start(limits(200, 150)).await;
    let leader = cluster.leader().await;

    let writes = (0..200).map(|line| write(&leader, format!("line {line}")));
    futures_util::future::join_all(writes).await;
    let last = leader.metrics().borrow_watched().last_log_index;
    cluster.connect(3);
    for (raft, machine) in cluster.nodes.values() {
        let wait = raft.wait(Some(Duration::from_secs(60)));
        wait.applied_index(last, "all lines everywhere")
            .await
            .unwrap();
        let lines = machine.lines();
        assert_eq!(lines.len(), 200);
        assert_eq!(lines, cluster.nodes[leader.node_id()].1.lines());
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_that_is_far_behind_gets_a_snapshot() {
    let cluster = Cluster::start(WIDE).await;
    let leader = cluster.leader().await;
    for line in 0..50 {
        write(&leader, format!("line {line}")).await;
    }
    let last = leader.metrics().borrow_watched().last_log_index;
    leader.trigger().snapshot().await.unwrap();
    let wait = leader.wait(Some(Duration::from_secs(30)));
    wait.metrics(
        |metrics| metrics.purged.map(|id| id.index()) == last,
        "purged",
    )
    .await
    .unwrap();
    cluster.connect(3);
    let (raft, machine) = &cluster.nodes[&3];
    let wait = raft.wait(Some(Duration::from_secs(60)));
    wait.metrics(
        |metrics| metrics.snapshot.map(|id| id.index()) == last,
        "a snapshot",
    )
    .await
    .unwrap();
    assert_eq!(machine.lines().len(), 50);
}

/// While a peer is unreachable for 30 s, each append request waits up to `APPEND_HOLD_LIMIT` for
/// the peer, so the leader retries only once in that time. A request that is waiting is sent as
/// soon as the peer is reachable again.
#[tokio::test(start_paused = true)]
async fn unreachable_peer_is_retried_once_per_hold_period() {
    let cluster = Cluster::start(WIDE).await;
    cluster.connect(3);
    let leader = cluster.leader().await;
    write(&leader, "a".to_owned()).await;
    let away = (1..=3).rfind(|id| id != leader.node_id()).unwrap();
    let (raft, machine) = &cluster.nodes[&away];
    let applied = async |lines: usize| {
        while machine.lines().len() < lines {
            sleep(Duration::from_millis(1)).await;
        }
    };
    applied(1).await;
    raft.runtime_config().elect(false);
    cluster.wiring.disconnect(away);
    write(&leader, "b".to_owned()).await;

    let before = cluster.wiring.streams_to(away);
    let lasting = Duration::from_secs(30);
    let writing = async {
        for _ in 0..lasting.as_secs() {
            write(&leader, "c".to_owned()).await;
            sleep(Duration::from_secs(1)).await;
        }
    };
    writing.await;
    let asked = cluster.wiring.streams_to(away) - before;
    let held = lasting.as_secs() / APPEND_HOLD_LIMIT.as_secs();
    let held = usize::try_from(held).unwrap();
    assert!(
        (held - 1..=held + 2).contains(&asked),
        "{asked} in {lasting:?}"
    );

    cluster.connect(away);
    let start = Instant::now();
    applied(2 + 30).await;
    assert!(
        start.elapsed() < Duration::from_millis(10),
        "{:?}",
        start.elapsed()
    );
}

/// A mock service for a node that does not run the group, and so refuses every append.
struct Elsewhere;

impl Service for Elsewhere {
    fn append_stream(
        &self,
        _: CallContext,
        _: AppendStreamRequests,
    ) -> Result<AppendStreamReplies, Refusal> {
        let refusal = Refusal::new(RefusalCode::UnknownGroup, "not here");
        Ok(futures_util::stream::iter([Err(refusal)]).boxed())
    }
}

impl AnyRaftService for Elsewhere {
    fn take_snapshot(
        &self,
        _: CallContext,
        _: Bytes,
        _: u64,
        _: Pin<Box<dyn AsyncRead + Send>>,
    ) -> BoxFuture<'static, Result<Bytes, Refusal>> {
        unreachable!("its log is never that far behind")
    }
}

/// A reachable peer that refuses appends is retried according to the backoff.
#[tokio::test(start_paused = true)]
async fn refusing_peer_is_retried_with_backoff() {
    let cluster = Cluster::start(WIDE).await;
    cluster.wiring.connect(3, Elsewhere);
    let leader = cluster.leader().await;
    write(&leader, "a".to_owned()).await;
    sleep(Duration::from_secs(5)).await;
    let before = cluster.wiring.streams_to(3);
    sleep(Duration::from_secs(10)).await;
    let asked = cluster.wiring.streams_to(3) - before;
    assert!((9..=11).contains(&asked), "{asked} append streams in 10 s");
}

/// Wraps a node's service so that a test can pause the append streams from one leader. Requests and
/// responses can be paused separately.
struct HeldUp<S> {
    node: S,
    from: u64,
    /// Whether append requests from the leader (the node in the `from` field) are currently
    /// delivered.
    requests: watch::Receiver<bool>,
    /// Whether responses to the leader (the node in the `from` field) are currently delivered.
    replies: watch::Receiver<bool>,
}

/// Wraps the stream `items` so that each item is delayed until the value in `gate` is `true`.
fn behind<T: Send + 'static>(
    gate: watch::Receiver<bool>,
    items: impl Stream<Item = T> + Send + 'static,
) -> BoxStream<'static, T> {
    let pass = move |item| {
        let mut gate = gate.clone();
        async move {
            drop(gate.wait_for(|open| *open).await);
            item
        }
    };
    items.then(pass).boxed()
}

impl<S: AnyRaftService> Service for HeldUp<S> {
    fn call(
        &self,
        context: CallContext,
        body: Bytes,
    ) -> BoxFuture<'static, Result<Bytes, Refusal>> {
        self.node.call(context, body)
    }

    fn append_stream(
        &self,
        by: CallContext,
        requests: AppendStreamRequests,
    ) -> Result<AppendStreamReplies, Refusal> {
        if by.from.node().get() != self.from {
            return self.node.append_stream(by, requests);
        }
        let requests = behind(self.requests.clone(), requests);
        let replies = self.node.append_stream(by, requests)?;
        Ok(behind(self.replies.clone(), replies))
    }
}

impl<S: AnyRaftService> AnyRaftService for HeldUp<S> {
    fn take_snapshot(
        &self,
        context: CallContext,
        head: Bytes,
        announced: u64,
        body: Pin<Box<dyn AsyncRead + Send>>,
    ) -> BoxFuture<'static, Result<Bytes, Refusal>> {
        self.node.take_snapshot(context, head, announced, body)
    }
}

/// A leader is paused until the other nodes have elected a new leader, and it cannot reach them
/// when it resumes. Responses that were sent before the pause then arrive. They must not confirm a
/// read on the old leader.
#[tokio::test(start_paused = true)]
async fn a_reply_from_before_a_read_does_not_confirm_it() {
    let cluster = Cluster::apart(WIDE).await;
    cluster.connect(1);
    let requests = watch::Sender::new(true);
    let replies = [2, 3].map(|node| {
        let replies = watch::Sender::new(true);
        let held_up = HeldUp {
            node: cluster.service(node),
            from: 1,
            requests: requests.subscribe(),
            replies: replies.subscribe(),
        };
        cluster.wiring.connect(node, held_up);
        replies
    });
    cluster.bootstrap().await;
    let leader = cluster.leader().await;
    assert_eq!(*leader.node_id(), 1);
    write(&leader, "first".to_owned()).await;
    sleep(500 * MS).await;

    // Both followers store one more entry, but the leader is paused before their responses arrive.
    for replies in &replies {
        replies.send_replace(false);
    }
    let last = leader.metrics().borrow_watched().last_log_index;
    let last = last.map(|index| index + 1);
    let writing = leader.clone();
    tokio::spawn(async move { writing.client_write("last".to_owned()).await });
    for node in [2, 3] {
        let follower = cluster.nodes[&node].0.wait(Some(LONG));
        follower.log_index_at_least(last, "stored").await.unwrap();
    }
    requests.send_replace(false);
    cluster.wiring.disconnect(1);

    let next = [2, 3].map(|node| {
        let raft = &cluster.nodes[&node].0;
        Box::pin(async move {
            let waiting = raft.wait(Some(LONG));
            waiting
                .state(ServerState::Leader, "another leader")
                .await
                .unwrap();
            raft
        })
    });
    let (next, _, _) = select_all(next).await;
    write(next, "new".to_owned()).await;

    // The leader resumes. A client starts a read, and then the responses arrive one at a time.
    let read = tokio::spawn(async move { leader.ensure_linearizable(ReadPolicy::ReadIndex).await });
    for replies in &replies {
        sleep(MS).await;
        replies.send_replace(true);
    }
    let read = timeout(LONG, read).await.unwrap().unwrap();
    let seen = cluster.nodes[&1].1.lines();
    assert!(
        read.is_err(),
        "a read that began after \"new\" was acknowledged sees {seen:?}"
    );
}
