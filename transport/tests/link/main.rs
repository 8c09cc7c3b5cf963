//! Tests what the lanes carry and refuse between two transports on loopback sockets.

#![expect(
    clippy::unwrap_used,
    clippy::expect_used,
    reason = "a panic in a test helper should fail the test"
)]

mod answers;
mod data_folder;
mod factory;
mod heartbeats;
mod refusals;
mod requests;
// Other systems have only one loopback address by default.
#[cfg(target_os = "linux")]
mod spare_ports;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{FutureExt, StreamExt};
use quicraft_certs::{Authority, ClusterName, CredentialStore};
use quicraft_transport::internal::Resolver;
use quicraft_transport::internal::limits::{
    CALLS_IN_FLIGHT_MAX, CONTROL_QUEUE_FRAMES_MAX, ENTRY_BYTES_MAX, GROUP_CALLS_MAX,
    SESSION_REQUESTS_MAX, SNAPSHOT_STREAMS_MAX,
};
use quicraft_transport::link::{CallLane, Request, SnapshotStreamBody};
use quicraft_transport::service::{
    AppendStreamReplies, AppendStreamRequests, CallContext, Service,
};
use quicraft_transport::{
    CallError, GroupId, LinkState, NodeId, PeerAddress, Refusal, RefusalCode, Registration, Roster,
    RosterEntry, Transport, TransportBuilder, TransportConfig, UnreachableReason,
};
use tokio::io::AsyncReadExt;
use tokio::time::{Instant, timeout};

const GROUP: GroupId = GroupId::new(7);
const OTHER_GROUP: GroupId = GroupId::new(8);
const LIMIT: Duration = Duration::from_secs(10);

openraft::declare_raft_types!(Config: D = String, R = String);

/// A service that echoes, refuses, panics or hangs, depending on the method number.
struct Echo;

impl Service for Echo {
    fn call(
        &self,
        context: CallContext,
        body: Bytes,
    ) -> BoxFuture<'static, Result<Bytes, Refusal>> {
        assert_ne!(context.method, 1, "asked to panic before the first await");
        Box::pin(async move {
            match context.method {
                2 => panic!("asked to panic inside"),
                3 => std::future::pending().await,
                4 => Err(Refusal::new(RefusalCode::Application(9), "no")),
                5 => {
                    tokio::task::yield_now().await;
                    Ok(body)
                }
                _ => Ok(body),
            }
        })
    }

    fn append_stream(
        &self,
        context: CallContext,
        requests: AppendStreamRequests,
    ) -> Result<AppendStreamReplies, Refusal> {
        if context.method == 3 {
            let never = async move {
                let _unread = requests;
                std::future::pending().await
            };
            return Ok(futures_util::stream::once(never).boxed());
        }
        Ok(requests.map(Ok).boxed())
    }

    fn snapshot_stream(
        &self,
        context: CallContext,
        head: Bytes,
        mut body: SnapshotStreamBody,
    ) -> BoxFuture<'static, Result<Bytes, Refusal>> {
        Box::pin(async move {
            if context.method == 3 {
                let _unread = body;
                return std::future::pending().await;
            }
            let (mut sum, mut count, mut buffer) = (0_u64, 0_u64, vec![0; 50_000]);
            loop {
                match body.read(&mut buffer).await {
                    Ok(0) => break,
                    Ok(read) => {
                        sum += buffer[..read]
                            .iter()
                            .map(|byte| u64::from(*byte))
                            .sum::<u64>();
                        count += read as u64;
                    }
                    Err(error) => {
                        return Err(Refusal::new(RefusalCode::Corrupt, error.to_string()));
                    }
                }
            }
            Ok(format!("{} {count} {sum}", String::from_utf8_lossy(&head)).into())
        })
    }
}

struct Pair {
    one: Transport,
    two: Transport,
    _serving: [Registration; 2],
}

fn id(node: u64) -> NodeId {
    NodeId::new(node).unwrap()
}

fn authority() -> Authority {
    Authority::new(ClusterName::new("test.example").unwrap()).unwrap()
}

fn start(authority: &Authority, node: u64) -> Transport {
    start_with(authority, node, TransportConfig::default())
}

fn start_with(authority: &Authority, node: u64, config: TransportConfig) -> Transport {
    builder(authority, node).config(config).start().unwrap()
}

fn builder(authority: &Authority, node: u64) -> TransportBuilder {
    let credentials = authority
        .issue(id(node))
        .unwrap()
        .credentials(authority)
        .unwrap();
    Transport::builder(CredentialStore::new(credentials))
        .incarnation(quicraft_transport::Incarnation::unordered())
        .bind("127.0.0.1:0".parse().unwrap())
        .roster(Roster::closed())
}

fn introduce(to: &Transport, other: &Transport) {
    let address = other.local_addr().unwrap().into();
    to.roster()
        .insert(RosterEntry::new(other.node_id(), vec![address]))
        .unwrap();
}

async fn until(transport: &Transport, peer: u64, state: impl Fn(&LinkState) -> bool) {
    let mut events = transport.events();
    while !state(&transport.peer(id(peer)).status().state) {
        let event = timeout(LIMIT, events.recv()).await;
        event.expect("an event").expect("events");
    }
}

async fn up(transport: &Transport, peer: u64) {
    until(transport, peer, |state| *state == LinkState::Up).await;
}

async fn pair() -> Pair {
    let authority = authority();
    let (one, two) = (start(&authority, 1), start(&authority, 2));
    let serving = [
        one.register(GROUP, Arc::new(Echo)).unwrap(),
        two.register(GROUP, Arc::new(Echo)).unwrap(),
    ];
    introduce(&two, &one);
    introduce(&one, &two);
    up(&one, 2).await;
    up(&two, 1).await;
    Pair {
        one,
        two,
        _serving: serving,
    }
}

async fn call(
    from: &Transport,
    to: u64,
    lane: CallLane,
    method: u16,
    body: Bytes,
) -> Result<Bytes, CallError> {
    let deadline = Instant::now() + Duration::from_millis(if method == 3 { 100 } else { 5_000 });
    from.peer(id(to))
        .call(lane, Request::new(GROUP, method, body), deadline)
        .await
}

/// Asserts that the peer refused the request with the `expected` code.
#[track_caller]
fn refused(expected: RefusalCode, error: CallError) {
    match error {
        CallError::Refused { refusal, .. } => assert_eq!(refusal.code, expected, "{refusal}"),
        other => panic!("{other}"),
    }
}

/// Protocol rules H7, L3, L6: calls work in both directions on the Control and Call lanes.
#[tokio::test]
async fn calls_flow_both_ways_on_one_link() {
    let pair = pair().await;
    for lane in [CallLane::Control, CallLane::Call] {
        for method in [0, 5] {
            let body = Bytes::from(vec![7; 10_000]);
            let response = call(&pair.one, 2, lane, method, body.clone()).await;
            assert_eq!(response.unwrap(), body);
            let response = call(&pair.two, 1, lane, method, body.clone()).await;
            assert_eq!(response.unwrap(), body);
        }
    }
    assert!(pair.one.peer(id(2)).status().dialled);
    assert!(!pair.two.peer(id(1)).status().dialled);
    assert_eq!(pair.one.peer(id(2)).status().links_max, 1);
    assert_eq!(pair.two.peer(id(1)).status().links_max, 1);
}

/// Protocol rules R1, R2, S2, L12: a refusal is a normal response, and the link stays up.
#[tokio::test]
async fn refusals_are_typed_and_keep_the_link_up() {
    let pair = pair().await;
    for lane in [CallLane::Control, CallLane::Call] {
        let body = Bytes::from_static(b"x");
        for method in [1, 2] {
            let error = call(&pair.one, 2, lane, method, body.clone())
                .await
                .unwrap_err();
            refused(RefusalCode::HandlerPanicked, error);
        }
        let error = call(&pair.one, 2, lane, 4, body.clone()).await.unwrap_err();
        refused(RefusalCode::Application(9), error);
        let error = call(&pair.one, 2, lane, 3, body.clone()).await.unwrap_err();
        assert!(matches!(error, CallError::Timeout { .. }), "{error}");
        let nobody = Request::new(GroupId::new(99), 0, body.clone());
        let deadline = Instant::now() + LIMIT;
        let error = pair
            .one
            .peer(id(2))
            .call(lane, nobody, deadline)
            .await
            .unwrap_err();
        refused(RefusalCode::UnknownGroup, error);
        let response = call(&pair.one, 2, lane, 0, body.clone()).await;
        assert_eq!(response.unwrap(), body);
    }
    assert_eq!(pair.one.peer(id(2)).status().links_total, 1);
}

/// Protocol rules F5, H8: request bodies at a lane's limit and one byte over it.
#[tokio::test]
async fn body_at_the_limit_passes_and_a_larger_one_fails_locally() {
    let pair = pair().await;
    for (lane, limit) in [
        (CallLane::Control, 64 * 1024),
        (CallLane::Call, 8 * 1024 * 1024),
    ] {
        let body = Bytes::from(vec![1; limit]);
        let response = call(&pair.one, 2, lane, 0, body.clone()).await;
        assert_eq!(response.unwrap(), body, "{lane:?}");
        let error = call(&pair.one, 2, lane, 0, Bytes::from(vec![1; limit + 1]))
            .await
            .unwrap_err();
        assert!(matches!(error, CallError::TooLarge { .. }), "{error}");
    }
}

/// Protocol rule L7: an append session.
#[tokio::test]
async fn a_session_answers_in_order_and_outlives_its_stream() {
    let pair = pair().await;
    let (mut sender, mut receiver) = pair.one.peer(id(2)).append_stream(GROUP, 0, LIMIT);
    for round in 0..2 {
        for number in 0..500_u32 {
            let body = Bytes::copy_from_slice(&number.to_be_bytes());
            tokio::select! {
                sent = sender.send(body.clone()) => sent.unwrap(),
                () = tokio::time::sleep(LIMIT) => panic!("round {round}: stuck at {number}"),
            }
            let answer = receiver.next().await.unwrap().unwrap();
            assert_eq!(answer, body);
        }
        sender.release_idle();
    }
    drop(sender);
    assert!(receiver.next().await.is_none());
}

/// Protocol rules L8, L9: a transfer can exceed the lane's budget, because the budget is returned
/// as data is consumed.
#[tokio::test]
async fn transfer_larger_than_the_budget_arrives_intact() {
    let pair = pair().await;
    let length = 20_000_000_u64;
    let source = tokio::io::repeat(3).take(length);
    let request = Request::new(GROUP, 0, Bytes::from_static(b"head"));
    let answer = pair
        .one
        .peer(id(2))
        .snapshot_stream(request, length, source, LIMIT)
        .await
        .unwrap();
    assert_eq!(answer, format!("head {length} {}", 3 * length));
    let short = tokio::io::repeat(3).take(length - 1);
    let request = Request::new(GROUP, 0, Bytes::from_static(b"head"));
    let error = pair
        .one
        .peer(id(2))
        .snapshot_stream(request, length, short, LIMIT)
        .await
        .unwrap_err();
    assert!(matches!(error, CallError::Source { .. }), "{error}");
}

/// Both the sender's MTU discovery and the receiver's maximum datagram size follow the setting.
/// quinn's default for the latter is 1,472 bytes. The loopback MTU is larger than any jumbo frame.
#[tokio::test]
async fn datagrams_grow_to_a_jumbo_frame_where_the_path_carries_it() {
    let pair = pair().await;
    let grown = async {
        while pair.one.peer(id(2)).status().datagram_bytes != Some(8_952) {
            let body = Bytes::from_static(b"look again");
            call(&pair.one, 2, CallLane::Call, 0, body).await.unwrap();
        }
    };
    timeout(LIMIT, grown).await.expect("datagrams that grow");
}

/// Protocol rule L4: a peer announces that it is shutting down.
#[tokio::test]
async fn shutdown_notifies_the_peer() {
    let Pair { one, two, _serving } = pair().await;
    let report = two.shutdown(LIMIT).await;
    assert!(report.tasks_ended, "{report:?}");
    until(&one, 2, |state| *state != LinkState::Up).await;
    // Redialing starts immediately, so the call may either wait for the dial or find the peer down.
    let error = call(&one, 2, CallLane::Control, 0, Bytes::new())
        .await
        .unwrap_err();
    assert!(matches!(error, CallError::Unreachable { .. }), "{error}");
}

#[tokio::test]
async fn call_to_self_or_an_unknown_node_is_unreachable() {
    let pair = pair().await;
    let reason = |error| match error {
        CallError::Unreachable { reason, .. } => reason,
        other => panic!("{other}"),
    };
    let error = call(&pair.one, 1, CallLane::Call, 0, Bytes::new())
        .await
        .unwrap_err();
    assert_eq!(reason(error), UnreachableReason::Myself);
    let error = call(&pair.one, 9, CallLane::Call, 0, Bytes::new())
        .await
        .unwrap_err();
    assert!(matches!(reason(error), UnreachableReason::Down(_)));
}

/// No other task runs between the roster insert and the call, so the task that watches the roster
/// has not seen the new peer yet.
#[tokio::test]
async fn peer_can_be_called_right_after_its_roster_insert() {
    let authority = authority();
    let (one, two) = (start(&authority, 1), start(&authority, 2));
    let _serving = two.register(GROUP, Arc::new(Echo)).unwrap();
    introduce(&two, &one);
    let peer = one.peer(id(2));
    introduce(&one, &two);
    let request = Request::new(GROUP, 0, Bytes::from("first"));
    let answer = peer.call(CallLane::Call, request, Instant::now() + LIMIT);
    assert_eq!(answer.await.unwrap(), "first");
}

/// Protocol rules L3, L4: a full lane refuses new calls immediately, while calls in flight
/// continue.
#[tokio::test]
async fn call_on_a_full_lane_is_refused_immediately() {
    let pair = pair().await;
    let peer = pair.one.peer(id(2));
    for (lane, limit) in [
        (CallLane::Call, CALLS_IN_FLIGHT_MAX),
        (CallLane::Control, CONTROL_QUEUE_FRAMES_MAX),
    ] {
        let deadline = Instant::now() + LIMIT;
        // No group can fill the Call lane, so each takes half of what is left.
        let never = |number: usize| {
            let left = limit.saturating_sub(number + 1);
            let group = GroupId::new(100 + u64::from(left.leading_zeros()));
            Box::pin(peer.call(lane, Request::new(group, 3, Bytes::new()), deadline))
        };
        // Poll each call once, without letting the lane's writer run in between.
        let mut calls: Vec<_> = (0..limit).map(never).collect();
        for call in &mut calls {
            assert!(futures_util::poll!(call.as_mut()).is_pending(), "{lane:?}");
        }
        assert_eq!(full(futures_util::poll!(never(limit).as_mut())), limit);
        assert_eq!(peer.status().in_flight, limit, "{lane:?}");
        drop(calls);
        assert_eq!(peer.status().in_flight, 0, "{lane:?}");
    }
    let body = Bytes::from_static(b"after");
    let answer = call(&pair.one, 2, CallLane::Call, 0, body.clone()).await;
    assert_eq!(answer.unwrap(), body);
}

/// Asserts that a call failed immediately because its lane was full, and returns the lane's limit.
fn full(answer: Poll<Result<Bytes, CallError>>) -> usize {
    match answer {
        Poll::Ready(Err(CallError::Unreachable {
            reason: UnreachableReason::LaneFull { limit, .. },
            ..
        })) => limit,
        other => panic!("{other:?}"),
    }
}

/// Protocol rule L6: an unresponsive group uses only its share of the lane, and other groups are
/// still served.
#[tokio::test]
async fn calls_of_a_group_are_bounded_and_leave_room_to_the_others() {
    let pair = pair().await;
    let _other = pair.two.register(OTHER_GROUP, Arc::new(Echo)).unwrap();
    let (peer, deadline) = (pair.one.peer(id(2)), Instant::now() + LIMIT);
    let ask = |group, method| {
        let request = Request::new(group, method, Bytes::from_static(b"x"));
        Box::pin(peer.call(CallLane::Call, request, deadline))
    };
    let mut calls: Vec<_> = (0..GROUP_CALLS_MAX).map(|_| ask(GROUP, 3)).collect();
    for call in &mut calls {
        assert!(futures_util::poll!(call.as_mut()).is_pending());
    }
    let past = futures_util::poll!(ask(GROUP, 0).as_mut());
    assert_eq!(full(past), GROUP_CALLS_MAX);
    assert_eq!(ask(OTHER_GROUP, 0).await.unwrap(), "x");
    // Cancelling a call makes room for the next.
    drop(calls.pop());
    assert_eq!(ask(GROUP, 0).await.unwrap(), "x");
}

/// Protocol rule L6: two groups may fill the lane together.
#[tokio::test]
async fn calls_of_all_groups_are_bounded() {
    let pair = pair().await;
    let (peer, deadline) = (pair.one.peer(id(2)), Instant::now() + LIMIT);
    let never = |number: usize| {
        let request = Request::new(GroupId::new(100 + number as u64 % 2), 3, Bytes::new());
        Box::pin(peer.call(CallLane::Call, request, deadline))
    };
    let mut calls: Vec<_> = (0..CALLS_IN_FLIGHT_MAX).map(never).collect();
    for call in &mut calls {
        assert!(futures_util::poll!(call.as_mut()).is_pending());
    }
    let past = futures_util::poll!(never(0).as_mut());
    assert_eq!(full(past), CALLS_IN_FLIGHT_MAX);
}

/// The stalled calls exceed both the lane's number of calls and its byte budget.
#[tokio::test]
async fn calls_that_are_no_longer_polled_leave_the_lane_when_they_end() {
    let pair = pair().await;
    let (peer, deadline) = (pair.one.peer(id(2)), Instant::now() + LIMIT);
    let echo = |bytes| {
        let request = Request::new(GROUP, 0, Bytes::from(vec![7; bytes]));
        Box::pin(peer.call(CallLane::Call, request, deadline))
    };
    let mut stalled = Vec::new();
    for (count, bytes) in [(CALLS_IN_FLIGHT_MAX + 1, 8 << 10), (3, 3 << 20)] {
        for _ in 0..count {
            let mut call = echo(bytes);
            assert!(futures_util::poll!(call.as_mut()).is_pending());
            stalled.push(call);
            assert_eq!(echo(bytes).await.unwrap().len(), bytes);
        }
    }
    for call in stalled {
        call.await.unwrap();
    }
}

/// Protocol rule L9: one group's unanswered large calls do not block other groups' small calls.
#[tokio::test]
async fn unanswered_large_calls_leave_room_for_small_ones() {
    let pair = pair().await;
    let peer = pair.one.peer(id(2));
    let (body, deadline) = (
        Bytes::from(vec![7; ENTRY_BYTES_MAX]),
        Instant::now() + LIMIT,
    );
    let never = || {
        let request = Request::new(GROUP, 3, body.clone());
        Box::pin(peer.call(CallLane::Call, request, deadline))
    };
    // Two such calls exceed the lane's budget.
    let mut calls = [never(), never()];
    for call in &mut calls {
        assert!(futures_util::poll!(call.as_mut()).is_pending());
    }
    let small = Bytes::from_static(b"small");
    let answer = call(&pair.one, 2, CallLane::Call, 0, small.clone()).await;
    assert_eq!(answer.unwrap(), small);
    // Cancelling the calls returns their budget.
    drop(calls);
    let answer = call(&pair.one, 2, CallLane::Call, 0, body.clone()).await;
    assert_eq!(answer.unwrap(), body);
}

/// Protocol rule L7: a session stops accepting requests while its window is full.
#[tokio::test]
async fn a_session_takes_as_many_requests_as_its_window_and_not_one_more() {
    let pair = pair().await;
    let (mut sender, _receiver) = pair.one.peer(id(2)).append_stream(GROUP, 3, LIMIT);
    for number in 0..SESSION_REQUESTS_MAX {
        let sent = timeout(LIMIT, sender.send(Bytes::from_static(b"x"))).await;
        assert!(matches!(sent, Ok(Ok(()))), "request {number}: {sent:?}");
    }
    let past = sender.send(Bytes::from_static(b"x"));
    tokio::pin!(past);
    assert!(futures_util::poll!(past.as_mut()).is_pending());
}

/// A peer that does not read its snapshots delays only its own transfers.
#[tokio::test]
async fn transfers_waiting_for_a_link_hold_no_node_slot() {
    let authority = authority();
    let mut config = TransportConfig::default();
    config.snapshots_sent_max = SNAPSHOT_STREAMS_MAX + 1;
    let one = start_with(&authority, 1, config);
    let (two, three) = (start(&authority, 2), start(&authority, 3));
    let _serving = [&two, &three].map(|node| node.register(GROUP, Arc::new(Echo)).unwrap());
    for other in [&two, &three] {
        introduce(&one, other);
        introduce(other, &one);
        up(&one, other.node_id().get()).await;
    }
    let (slow, fine) = (one.peer(id(2)), one.peer(id(3)));
    let send = |peer, method| {
        let peer: &quicraft_transport::link::Peer = peer;
        let request = Request::new(GROUP, method, Bytes::new());
        peer.snapshot_stream(request, 1_000_000, tokio::io::repeat(0), LIMIT)
    };
    // This is one more transfer than the link allows, so the last one waits.
    let stuck = (0..=SNAPSHOT_STREAMS_MAX).map(|_| Box::pin(send(&slow, 3)));
    let stuck = futures_util::future::select_all(stuck);
    let passing = async {
        tokio::task::yield_now().await;
        send(&fine, 0).await
    };
    tokio::select! {
        biased;
        ended = stuck => panic!("a transfer that nobody reads has ended: {:?}", ended.0),
        passed = passing => assert!(passed.is_ok(), "{passed:?}"),
    }
}

/// The port is free after a shutdown, even though quinn would keep waiting for the last packets of
/// an unresponsive peer.
#[tokio::test]
async fn the_port_is_free_after_a_shutdown() {
    let authority = authority();
    let mut config = TransportConfig::default();
    // Without a measured round trip, quinn drains a closed connection for nine times this value.
    config.initial_rtt = Duration::from_secs(2);
    let one = start_with(&authority, 1, config);
    let mute = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
    let address = mute.local_addr().unwrap().into();
    let mut events = one.events();
    one.roster()
        .insert(RosterEntry::new(id(2), vec![address]))
        .unwrap();
    timeout(LIMIT, events.recv())
        .await
        .expect("an event")
        .expect("a dial that failed");
    let own = one.local_addr().unwrap();
    let report = one.shutdown(Duration::from_secs(1)).await;
    assert!(report.tasks_ended, "{report:?}");
    std::net::UdpSocket::bind(own).expect("the port is free");
}

/// A panic in the application's resolver fails only that dial, and another dial follows.
#[tokio::test]
async fn a_resolver_that_panics_fails_only_its_dial() {
    struct PanicsOnce(AtomicBool, SocketAddr);
    impl Resolver for PanicsOnce {
        fn resolve(&self, _: PeerAddress) -> BoxFuture<'static, io::Result<Vec<SocketAddr>>> {
            assert!(
                self.0.swap(true, Ordering::Relaxed),
                "asked to panic on the first call"
            );
            std::future::ready(Ok(vec![self.1])).boxed()
        }
    }
    let authority = authority();
    let two = start(&authority, 2);
    let resolver = PanicsOnce(AtomicBool::new(false), two.local_addr().unwrap());
    let one = builder(&authority, 1).resolver(Arc::new(resolver));
    let one = one.start().unwrap();
    let name = "two.example:1".parse().unwrap();
    two.roster()
        .insert(RosterEntry::new(id(1), Vec::new()))
        .unwrap();
    one.roster()
        .insert(RosterEntry::new(id(2), vec![name]))
        .unwrap();
    up(&one, 2).await;
}
