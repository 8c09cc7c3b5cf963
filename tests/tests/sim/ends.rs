//! The error that a call returns when its stream or link ends: link lost, link replaced, or
//! timeout.

use futures_util::stream;
use openraft::entry::RaftEntry;
use openraft::network::{RPCOption, RaftNetworkV2};
use openraft::raft::AppendEntriesRequest;
use openraft::testing::log_id;
use openraft::type_config::alias::EntryOf;
use openraft::{BasicNode, RaftNetworkFactory, Vote};
use quicraft_transport::LinkEnd;
use quicraft_transport::internal::frame::{Frame, FrameKind, Lane};
use quicraft_transport::link::SnapshotStreamBody;
use quicraft_transport::openraft_010::{MemorySnapshots, RaftFactory};
use quicraft_transport::service::{
    AppendStreamReplies, AppendStreamRequests, CallContext, Service,
};
use quinn::{Connection, ReadError, ReadToEndError, RecvStream, SendStream, VarInt};
use tokio::sync::{Semaphore, watch};
use tokio::time::sleep_until;

use crate::*;

const ROUND_TRIP: Duration = Duration::from_millis(10);
const GROUPS: u64 = 64;
const STALL: Duration = Duration::from_secs(5);

/// Node 1 and a scripted peer that the test controls.
struct Fixture {
    cluster: SimCluster,
    stranger: Stranger,
}

impl Fixture {
    async fn new() -> Self {
        let (cluster, stranger) = SimCluster::with_stranger(SimSpec::new(2, 0, ROUND_TRIP)).await;
        Self { cluster, stranger }
    }

    fn node(&self) -> &SimNode {
        self.cluster.node(1)
    }

    async fn link(&self, generation: u64) -> (Connection, SendStream, RecvStream) {
        let hello = RawHello {
            generation,
            ..RawHello::new(STRANGER, 1)
        };
        let link = self.stranger.enter(address(1), &hello).await;
        self.node().link_up(STRANGER).await;
        link
    }
}

fn end_of(result: Result<Bytes, CallError>) -> LinkEnd {
    match result {
        Err(CallError::Cut { end, .. }) => end,
        other => panic!("not cut: {other:?}"),
    }
}

fn close(connection: &Connection, code: CloseCode) {
    connection.close(VarInt::from_u32(code.to_wire()), b"");
}

/// Each way of interrupting a call maps to the right `LinkEnd`.
#[tokio::test(start_paused = true)]
async fn interrupted_call_reports_what_ended() {
    let table = [
        (None, LinkEnd::StreamOnly),
        (Some(CloseCode::Shutdown), LinkEnd::Lost),
        (Some(CloseCode::Retired), LinkEnd::Replaced),
        (Some(CloseCode::Superseded), LinkEnd::Replaced),
        (Some(CloseCode::Idle), LinkEnd::Replaced),
        (Some(CloseCode::Replaced), LinkEnd::Lost),
        (Some(CloseCode::Overloaded), LinkEnd::Lost),
    ];
    for (code, expected) in table {
        let fixture = Fixture::new().await;
        let (connection, _send, _recv) = fixture.link(1).await;
        let call = fixture
            .node()
            .call(STRANGER, CallLane::Call, ECHO, 0, "x", LIMIT);
        let cutting = async {
            let (mut send, mut recv) = connection.accept_bi().await.expect("a call");
            Stranger::frame(&mut recv).await;
            match code {
                Some(code) => close(&connection, code),
                None => send.reset(VarInt::from_u32(0x200)).unwrap(),
            }
        };
        let (cut, ()) = tokio::join!(call, cutting);
        assert_eq!(end_of(cut), expected, "{code:?}");
    }
}

/// The local end closes a draining connection on which a call takes too long.
#[tokio::test(start_paused = true)]
async fn call_on_a_replaced_connection_reports_replacement() {
    let fixture = Fixture::new().await;
    let (old, _send, _recv) = fixture.link(1).await;
    let node = fixture.node();
    let calls = [CallLane::Control, CallLane::Call]
        .map(|lane| node.call(STRANGER, lane, ECHO, 0, "x", LIMIT));
    let replacing = async {
        let new = fixture.link(2).await;
        assert_eq!(
            Stranger::closed(&old).await,
            u64::from(CloseCode::Retired.to_wire())
        );
        new
    };
    let (cut, _new) = tokio::join!(join_all(calls), replacing);
    for result in cut {
        assert_eq!(end_of(result), LinkEnd::Replaced);
    }
}

/// A progress report that does not advance is ignored, and one that exceeds the bytes sent is
/// clamped and counts once. A peer therefore cannot keep a session alive without reading.
/// Protocol rule L7: invalid progress reports.
#[tokio::test(start_paused = true)]
async fn invalid_progress_reports_do_not_keep_a_session_alive() {
    let fixture = Fixture::new().await;
    let (connection, _send, _recv) = fixture.link(1).await;
    let peer = fixture.node().peer(STRANGER);
    let (mut sender, mut receiver) = peer.append_stream(ECHO, 0, STALL);
    let start = Instant::now();
    let answered = async {
        sender.send(Bytes::from(vec![7; 1_000])).await.unwrap();
        let answer = receiver.next().await.unwrap();
        assert_matches!(answer, Err(CallError::Timeout { .. }));
        start.elapsed()
    };
    let reporting = async {
        let (mut send, mut recv) = connection.accept_bi().await.expect("a session");
        Stranger::frame(&mut recv).await;
        for (second, taken) in [
            (1, 10),
            (2, 10),
            (3, 5),
            // This is the last report that counts as progress.
            (4, u64::MAX),
            (6, 2_000),
            (8, u64::MAX),
        ] {
            sleep_until(start + Duration::from_secs(second)).await;
            let report = Frame::bare(FrameKind::Progress, Lane::Append, taken);
            let mut bytes = BytesMut::new();
            report.header.encode(&mut bytes);
            send.write_all(&bytes).await.unwrap();
        }
        send
    };
    let (took, _send) = tokio::join!(answered, reporting);
    let last = Duration::from_secs(4) + ROUND_TRIP / 2;
    assert_eq!(took, last + STALL);
}

/// Protocol rule L7: when openraft drops an append session, its stream is reset so that unneeded
/// data is not sent.
#[tokio::test(start_paused = true)]
async fn dropped_append_session_resets_its_stream() {
    let fixture = Fixture::new().await;
    let (connection, _send, _recv) = fixture.link(1).await;
    let mut factory: RaftFactory<TypeConfig, MemorySnapshots> = RaftFactory::new(
        &fixture.node().transport.handle(),
        ECHO,
        MemorySnapshots::new(),
    );
    let mut network = factory.new_client(STRANGER, &BasicNode::default()).await;
    let request = AppendEntriesRequest::<TypeConfig> {
        vote: Vote::new_committed(1, 1),
        prev_log_id: None,
        entries: vec![EntryOf::<TypeConfig>::new_blank(log_id::<TypeConfig>(
            1, 1, 0,
        ))],
        leader_commit: None,
    };
    let requests = stream::iter([request]).chain(stream::pending());
    let answers = network.stream_append(requests, RPCOption::new(LIMIT));
    let mut answers = answers.await.expect("a session");
    let (_answering, mut recv) = tokio::select! {
        opened = connection.accept_bi() => opened.unwrap(),
        _ = answers.next() => unreachable!("the peer never responds"),
    };
    drop(answers);
    let read = timeout(LIMIT, recv.read_to_end(1 << 20)).await;
    let reset = ReadToEndError::Read(ReadError::Reset(VarInt::from_u32(0x200)));
    assert_eq!(read.unwrap(), Err(reset));
}

/// A service that records append requests as they arrive, and responds to each only when given a
/// permit.
#[derive(Clone)]
struct Held {
    came: watch::Sender<Vec<Bytes>>,
    let_go: Arc<Semaphore>,
}

impl Service for Held {
    fn call(&self, _: CallContext, _: Bytes) -> BoxFuture<'static, Result<Bytes, Refusal>> {
        std::future::pending().boxed()
    }

    fn append_stream(
        &self,
        _: CallContext,
        requests: AppendStreamRequests,
    ) -> Result<AppendStreamReplies, Refusal> {
        let held = self.clone();
        let replies = requests.then(move |body| {
            let held = held.clone();
            async move {
                held.came.send_modify(|came| came.push(body.clone()));
                held.let_go.acquire().await.unwrap().forget();
                Ok(body)
            }
        });
        Ok(replies.boxed())
    }
}

/// A request made while the link is being replaced is sent only after earlier requests have their
/// responses. It could otherwise overtake them on the new connection.
/// Protocol rule L7: a session preserves its order across streams.
#[tokio::test(start_paused = true)]
async fn a_session_keeps_its_order_when_its_link_is_replaced() {
    let cluster = SimCluster::start(SimSpec::new(2, 0, ROUND_TRIP)).await;
    let (one, two) = (cluster.node(1), cluster.node(2));
    let held = Held {
        came: watch::Sender::default(),
        let_go: Arc::new(Semaphore::new(0)),
    };
    let _serving = two
        .transport
        .register(GroupId::new(1), Arc::new(held.clone()))
        .unwrap();
    let (mut sender, mut receiver) = one.peer(2).append_stream(GroupId::new(1), 0, STALL);
    let mut came = held.came.subscribe();
    sender.send("1".into()).await.unwrap();
    let first = came.wait_for(|came| came.len() == 1);
    drop(within(first).await.expect("held"));
    one.transport.renew_link(node_id(2));
    one.link_until(2, |link| link.links_total == 2).await;
    let sending = async { sender.send("2".into()).await.unwrap() };
    let answers = async {
        let mut next = async || receiver.next().await.unwrap().expect("taken");
        [next().await, next().await]
    };
    let letting = async {
        tokio::time::sleep(10 * ROUND_TRIP).await;
        assert_eq!(
            *held.came.borrow(),
            ["1"],
            "the second has overtaken the first"
        );
        held.let_go.add_permits(2);
    };
    let ((), answers, ()) = tokio::join!(sending, answers, letting);
    assert_eq!(answers, ["1", "2"]);
    assert_eq!(*held.came.borrow(), ["1", "2"]);
    assert_eq!(one.link(2).links_total, 2);
}

/// A service that accepts every request and never responds.
struct Silent;

impl Service for Silent {
    fn call(&self, _: CallContext, _: Bytes) -> BoxFuture<'static, Result<Bytes, Refusal>> {
        std::future::pending().boxed()
    }

    fn append_stream(
        &self,
        _: CallContext,
        requests: AppendStreamRequests,
    ) -> Result<AppendStreamReplies, Refusal> {
        let never = async move {
            let _unread = requests;
            std::future::pending().await
        };
        Ok(futures_util::stream::once(never).boxed())
    }

    fn snapshot_stream(
        &self,
        _: CallContext,
        _: Bytes,
        body: SnapshotStreamBody,
    ) -> BoxFuture<'static, Result<Bytes, Refusal>> {
        async move {
            let _unread = body;
            std::future::pending().await
        }
        .boxed()
    }
}

fn group_id(group: u64) -> GroupId {
    GroupId::new(10_000 + group)
}

/// Starts calls and append sessions for 64 groups, and one snapshot, from node 1 to node 2. Then
/// runs `kill`, and asserts that all of them fail in the same millisecond.
async fn assert_all_interrupted(from: &SimNode, kill: impl Future<Output = ()>) {
    let peer = &from.peer(2);
    let calls = (1..=GROUPS).flat_map(|group| {
        let group = group_id(group);
        [CallLane::Control, CallLane::Call].map(|lane| async move {
            let request = Request::new(group, 0, "x".into());
            let called = peer.call(lane, request, Instant::now() + 10 * LIMIT).await;
            (called, Instant::now())
        })
    });
    let sessions = (1..=GROUPS).map(|group| async move {
        let (mut sender, mut receiver) = peer.append_stream(group_id(group), 0, 10 * LIMIT);
        sender.send("x".into()).await.unwrap();
        (receiver.next().await.unwrap(), Instant::now())
    });
    let transfer = async {
        let bytes = 100 << 20;
        let sent = send_zeros(peer.clone(), group_id(1), bytes, 10 * LIMIT).await;
        (sent, Instant::now())
    };
    let all = async {
        let (mut ends, of_sessions, of_transfer) =
            tokio::join!(join_all(calls), join_all(sessions), transfer);
        ends.extend(of_sessions);
        ends.push(of_transfer);
        ends
    };
    let killing = async {
        // Wait until every request is in flight.
        tokio::time::sleep(2 * SECOND).await;
        let in_flight = from.link(2).in_flight;
        let expected = usize::try_from(GROUPS).expect("few") * 3 + 1;
        assert_eq!(in_flight, expected, "in flight");
        kill.await;
    };
    let (ends, ()) = tokio::join!(timeout(LIMIT, all), killing);
    let ends = ends.expect("no request waits for its deadline");
    let (mut first, mut last) = (ends[0].1, ends[0].1);
    for (result, at) in ends {
        assert_eq!(end_of(result), LinkEnd::Lost);
        (first, last) = (first.min(at), last.max(at));
    }
    assert_eq!(last - first, Duration::ZERO);
}

async fn silent_pair() -> SimCluster {
    SimCluster::start(SimSpec::new(2, 0, ROUND_TRIP)).await
}

/// The peer stops responding.
#[tokio::test(start_paused = true)]
async fn all_calls_fail_together_when_a_link_is_silent() {
    let cluster = silent_pair().await;
    let _serving = serve_silence(cluster.node(2));
    let one = cluster.node(1);
    let kill = async { cluster.switch.block(host(1), host(2)) };
    assert_all_interrupted(one, kill).await;
}

/// The peer crashes and restarts, and its stateless reset ends the link.
#[tokio::test(start_paused = true)]
async fn all_calls_fail_together_when_a_link_is_reset() {
    let mut cluster = silent_pair().await;
    let serving = serve_silence(cluster.node(2));
    let one = cluster.take(1);
    let kill = async {
        cluster.crash(2).await;
        drop(serving);
        cluster.restart(2).await;
    };
    assert_all_interrupted(&one, kill).await;
}

fn serve_silence(node: &SimNode) -> Vec<quicraft_transport::Registration> {
    let groups = (1..=GROUPS).map(group_id);
    let registered = groups.map(|group| node.transport.register(group, Arc::new(Silent)));
    registered.map(|serving| serving.unwrap()).collect()
}

/// Asserts that calls to node 2 fail immediately with `Unreachable`.
async fn assert_away(from: &SimNode) {
    for lane in [CallLane::Control, CallLane::Call] {
        let start = Instant::now();
        let answer = from.call(2, lane, ECHO, 0, "x", LIMIT).await;
        let away = matches!(answer, Err(CallError::Unreachable { .. }));
        assert!(away, "{lane:?}: {answer:?}");
        assert_eq!(start.elapsed(), Duration::ZERO, "{lane:?}");
    }
}

/// With no calls in flight, the graceful close overtakes the going-away notice.
/// Protocol rule L4: going away.
#[tokio::test(start_paused = true)]
async fn peer_that_shuts_down_is_immediately_unreachable() {
    let mut cluster = silent_pair().await;
    let two = cluster.take(2);
    let one = cluster.node(1);
    let down = one.event(|event| matches!(event, Event::LinkDown { .. }));
    let (event, report) = tokio::join!(
        async {
            let event = down.await;
            assert_away(one).await;
            event
        },
        two.transport.shutdown(STALL)
    );
    assert!(report.tasks_ended, "{report:?}");
    let code = match event {
        Event::LinkDown { code, .. } => code,
        other => panic!("{other:?}"),
    };
    assert_eq!(code, Some(CloseCode::Shutdown));
    assert_away(one).await;
}

/// The peer still has a call in flight, so its going-away notice arrives first. New calls are
/// refused, and the call in flight completes.
/// Protocol rule L4: going away.
#[tokio::test(start_paused = true)]
async fn peer_that_is_going_away_is_immediately_unreachable() {
    let mut cluster = silent_pair().await;
    let two = cluster.take(2);
    let one = cluster.node(1);
    let serving = one.transport.register(ECHO, Arc::new(Sink::new(1)));
    let _serving = serving.unwrap();
    let going = one.event(|event| matches!(event, Event::GoingAway { .. }));
    let peer = two.peer(1);
    let request = Request::new(ECHO, 500, "x".into());
    let in_flight = peer.call(CallLane::Call, request, Instant::now() + LIMIT);
    let (answer, (), report) = tokio::join!(
        in_flight,
        async {
            going.await;
            assert_away(one).await;
            one.event(|event| matches!(event, Event::LinkDown { .. }))
                .await;
            assert_away(one).await;
        },
        async { two.transport.shutdown(STALL).await }
    );
    answer.expect("a call in flight may end");
    assert_eq!(report.calls_cut, 0);
}
