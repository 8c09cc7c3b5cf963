//! Slow transfers are not mistaken for dead ones. A transfer times out only when it makes no
//! progress for its stall limit.

use futures_util::join;
use quicraft_transport::internal::frame::Lane;
use quicraft_transport::internal::limits::CALL_SHARED_BYTES_MAX;
use quicraft_transport::link::SnapshotStreamBody;
use quicraft_transport::service::{
    AppendStreamReplies, AppendStreamRequests, CallContext, Service,
};
use tokio::io::AsyncReadExt;

use crate::*;

const ROUND_TRIP: Duration = Duration::from_millis(20);
const STALL: Duration = Duration::from_secs(5);
/// The size of the largest log entry.
const ENTRY_BYTES: usize = 4 << 20;
/// The time that one such entry takes at 1 Mbit/s.
const ENTRY_TIME: Duration = Duration::from_millis((ENTRY_BYTES as u64 * 8) / 1_000);

/// Method IDs that select how [`Lengths`] handles a request.
const READ_AND_STOP: u16 = 1;
const NEVER_READ: u16 = 2;

/// A service that responds with the length of each request. Depending on the method, it can instead
/// read without responding, or not read at all.
struct Lengths;

fn length(body: &Bytes) -> Bytes {
    Bytes::copy_from_slice(&body.len().to_be_bytes())
}

impl Service for Lengths {
    fn call(&self, _: CallContext, body: Bytes) -> BoxFuture<'static, Result<Bytes, Refusal>> {
        async move { Ok(length(&body)) }.boxed()
    }

    fn append_stream(
        &self,
        context: CallContext,
        requests: AppendStreamRequests,
    ) -> Result<AppendStreamReplies, Refusal> {
        let mut requests = requests;
        let replies = match context.method {
            READ_AND_STOP => futures_util::stream::once(async move {
                while requests.next().await.is_some() {}
                std::future::pending().await
            })
            .boxed(),
            NEVER_READ => futures_util::stream::once(async move {
                let _unread = requests;
                std::future::pending().await
            })
            .boxed(),
            _ => requests.map(|body| Ok(length(&body))).boxed(),
        };
        Ok(replies)
    }

    fn snapshot_stream(
        &self,
        context: CallContext,
        _: Bytes,
        mut body: SnapshotStreamBody,
    ) -> BoxFuture<'static, Result<Bytes, Refusal>> {
        async move {
            if context.method == NEVER_READ {
                let _unread = body;
                return std::future::pending().await;
            }
            let mut sink = tokio::io::sink();
            let copied = tokio::io::copy(&mut body, &mut sink).await;
            Ok(copied.map_or_else(|_| Bytes::new(), |read| read.to_be_bytes().to_vec().into()))
        }
        .boxed()
    }
}

/// Two nodes on one path. Node 2 runs [`Lengths`].
struct Pair {
    cluster: SimCluster,
    _serving: Registration,
}

const LENGTHS: GroupId = ECHO;

impl Pair {
    async fn on(bandwidth: Option<u64>, change: impl FnOnce(&mut SimSpec)) -> Self {
        let conditions = Conditions {
            bandwidth,
            // The router's queue holds 200 ms of traffic.
            queue_bytes: bandwidth.map(|bandwidth| bandwidth / 5),
            ..Conditions::delayed(ROUND_TRIP / 2)
        };
        let mut spec = SimSpec::new(2, 0, ROUND_TRIP).on(conditions);
        change(&mut spec);
        let cluster = SimCluster::start(spec).await;
        let serving = cluster
            .node(2)
            .transport
            .register(LENGTHS, Arc::new(Lengths));
        let _serving = serving.unwrap();
        // The acceptor's stream credit arrives half a round trip after the link is up.
        let first = cluster
            .node(1)
            .call(2, CallLane::Call, LENGTHS, 0, "x", LIMIT);
        first.await.unwrap();
        Self { cluster, _serving }
    }

    async fn slow() -> Self {
        Self::on(Some(megabits(1)), |_| {}).await
    }

    fn one(&self) -> &SimNode {
        self.cluster.node(1)
    }
}

/// Sends one request on a new append session, and returns the result and the time taken.
async fn ask(
    from: &SimNode,
    method: u16,
    size: usize,
    stall: Duration,
) -> (Result<Bytes, CallError>, Duration) {
    let start = Instant::now();
    let (mut sender, mut receiver) = from.peer(2).append_stream(LENGTHS, method, stall);
    let sending = async {
        sender.send(Bytes::from(vec![7; size])).await.unwrap();
        std::future::pending::<()>().await;
    };
    tokio::select! {
        answer = receiver.next() => (answer.expect("a response or an error"), start.elapsed()),
        () = sending => unreachable!("this future never completes"),
    }
}

fn is_timeout(answer: &Result<Bytes, CallError>) -> bool {
    matches!(answer, Err(CallError::Timeout { .. }))
}

/// The largest entry takes half a minute to send, yet does not hit the five-second stall limit.
/// Protocol rules L5, L7: the receiver reports progress as the bytes arrive.
#[tokio::test(start_paused = true)]
async fn a_large_request_crosses_a_slow_path() {
    let pair = Pair::slow().await;
    let (answer, took) = ask(pair.one(), 0, ENTRY_BYTES, STALL).await;
    assert_eq!(answer.unwrap(), ENTRY_BYTES.to_be_bytes()[..]);
    assert!((ENTRY_TIME..ENTRY_TIME * 2).contains(&took), "{took:?}");
    // The frames are at most one progress report per half second, plus the response.
    let reports = received(pair.one(), Lane::Append) - 1;
    let most = took.as_millis() / 500;
    assert!(
        (most / 2..=most).contains(&u128::from(reports)),
        "{reports} reports"
    );
    assert_eq!(pair.one().link(2).links_total, 1, "the same link");
}

fn received(node: &SimNode, lane: Lane) -> u64 {
    let lanes = node.link(2).lanes;
    let found = lanes.iter().find(|found| found.lane == lane);
    found.expect("every lane has its counters").received_frames
}

/// Several sessions queue more than the lane's budget, and all requests succeed. Waiting for budget
/// does not time out while the lane makes progress.
/// Protocol rule L9: the budget.
#[tokio::test(start_paused = true)]
async fn many_large_requests_share_a_slow_path() {
    let pair = Pair::on(Some(megabits(8)), |_| {}).await;
    let asked = join_all((0..6).map(|_| ask(pair.one(), 0, ENTRY_BYTES, STALL))).await;
    for (answer, took) in asked {
        assert_eq!(answer.unwrap(), ENTRY_BYTES.to_be_bytes()[..], "{took:?}");
    }
}

/// Protocol rule L5: a request opens its stream only after it has budget. Otherwise a later stream,
/// here a call's, would start the receiver's 2 s timeout for the first header.
#[tokio::test(start_paused = true)]
async fn request_waiting_for_budget_does_not_hit_the_header_timeout() {
    let pair = Pair::on(Some(megabits(8)), |_| {}).await;
    let body = vec![7; CALL_SHARED_BYTES_MAX + 1];
    let call = pair.one().call(2, CallLane::Call, LENGTHS, 0, body, LIMIT);
    let asked = join_all((0..6).map(|_| ask(pair.one(), 0, ENTRY_BYTES, STALL)));
    let (asked, called) = join!(asked, call);
    called.unwrap();
    for (answer, took) in asked {
        let answer = answer.unwrap_or_else(|error| panic!("{took:?}: {error}"));
        assert_eq!(answer[..], ENTRY_BYTES.to_be_bytes());
    }
}

/// One group fills the lane with maximum-size entries. Another group's small appends wait only for
/// what is already in flight, which is at most the lane's budget.
/// Protocol rules L1, L9: streams within a lane share bandwidth fairly, and so do waiters for its
/// budget.
#[tokio::test(start_paused = true)]
async fn a_group_that_floods_does_not_starve_another() {
    let pair = Pair::on(Some(megabits(100)), |_| {}).await;
    let quiet = GroupId::new(9_002);
    let serving = pair
        .cluster
        .node(2)
        .transport
        .register(quiet, Arc::new(Lengths));
    let _serving = serving.unwrap();
    let peer = pair.one().peer(2);
    let (mut sender, mut receiver) = peer.append_stream(LENGTHS, 0, STALL);
    let (flooded, waiting) = tokio::sync::watch::channel(0_u32);
    let flood = async {
        let entry = Bytes::from(vec![7; ENTRY_BYTES]);
        loop {
            sender.send(entry.clone()).await.unwrap();
        }
    };
    let answers = async {
        while let Some(answer) = receiver.next().await {
            answer.unwrap();
            flooded.send_modify(|answers| *answers += 1);
        }
    };
    let small = async {
        let mut waiting = waiting;
        // Wait until the flood holds the whole budget.
        waiting.wait_for(|answers| *answers >= 4).await.unwrap();
        let (mut sender, mut receiver) = peer.append_stream(quiet, 0, STALL);
        // Keep going for about two seconds of the flood.
        while *waiting.borrow() < 12 {
            let start = Instant::now();
            let sent = sender.send(Bytes::from_static(&[7; 200]));
            sent.await.unwrap();
            let answer = receiver.next().await.unwrap();
            answer.unwrap();
            let took = start.elapsed();
            assert_below(took, Duration::from_millis(1_500));
        }
    };
    tokio::select! {
        () = small => {}
        () = flood => unreachable!("this future never completes"),
        () = answers => panic!("the flood has ended"),
    }
}

/// A link keeps its congestion state over an idle second, so the next snapshot does not begin in
/// slow start.
#[tokio::test(start_paused = true)]
async fn a_link_keeps_its_speed_over_an_idle_second() {
    let pair = Pair::on(Some(megabits(1_000)), |_| {}).await;
    let peer = pair.one().peer(2);
    let send = async || {
        let (sent, took) = timed(send_zeros(peer.clone(), LENGTHS, 8 << 20, STALL)).await;
        sent.unwrap();
        took
    };
    let first = send().await;
    for _ in 0..3 {
        sleep(SECOND).await;
        let again = send().await;
        // Allow 67 ms for the bytes, plus one round trip each for the head, the last byte and the
        // response.
        assert!(
            again < 67 * MS + 3 * ROUND_TRIP,
            "{again:?}, first {first:?}"
        );
    }
}

/// A request that arrives promptly gets a response without a progress report.
/// Protocol rule L7: no extra frames are sent.
#[tokio::test(start_paused = true)]
async fn requests_on_a_fast_path_are_not_reported() {
    let pair = Pair::on(Some(megabits(1_000)), |_| {}).await;
    for size in [0, 1_000, 100_000, ENTRY_BYTES] {
        let before = received(pair.one(), Lane::Append);
        let (answer, _) = ask(pair.one(), 0, size, STALL).await;
        assert_eq!(answer.unwrap(), size.to_be_bytes()[..]);
        assert_eq!(received(pair.one(), Lane::Append) - before, 1, "{size}");
    }
}

/// If the request has fully arrived and the handler does nothing, it times out exactly at the stall
/// limit.
#[tokio::test(start_paused = true)]
async fn stuck_handler_times_out_at_the_stall_limit() {
    let pair = Pair::on(None, |_| {}).await;
    for method in [READ_AND_STOP, NEVER_READ] {
        let (answer, took) = ask(pair.one(), method, 1_000, STALL).await;
        assert!(is_timeout(&answer), "{answer:?}");
        assert_eq!(took, STALL);
        let early = timeout(STALL - MS, ask(pair.one(), method, 1_000, STALL)).await;
        assert!(early.is_err(), "{early:?}");
    }
}

/// After a slow upload, the handler gets the full stall limit, counted from the last byte.
#[tokio::test(start_paused = true)]
async fn stall_limit_restarts_after_a_slow_request_arrives() {
    let pair = Pair::slow().await;
    let size = 1 << 20;
    let (answer, whole) = ask(pair.one(), 0, size, STALL).await;
    answer.unwrap();
    let (answer, took) = ask(pair.one(), READ_AND_STOP, size, STALL).await;
    assert!(is_timeout(&answer), "{answer:?}");
    let after = took.saturating_sub(whole);
    // The last byte is reported within half a second, and the path's queue adds some delay.
    assert!(
        (STALL - 250 * MS..STALL + 1_000 * MS).contains(&after),
        "{after:?}"
    );
}

/// Calls, other sessions and snapshots use the same link throughout the test.
#[tokio::test(start_paused = true)]
async fn other_traffic_does_not_keep_a_stuck_session_alive() {
    let pair = Pair::on(None, |_| {}).await;
    let one = pair.one();
    let busy = async {
        loop {
            for lane in [CallLane::Control, CallLane::Call] {
                one.call(2, lane, LENGTHS, 0, "x", LIMIT).await.unwrap();
            }
            ask(one, 0, 100_000, STALL).await.0.unwrap();
            send_zeros(one.peer(2), LENGTHS, 100_000, LIMIT)
                .await
                .unwrap();
            sleep(10 * MS).await;
        }
    };
    let (answer, took) = tokio::select! {
        given_up = ask(one, NEVER_READ, 1_000, STALL) => given_up,
        () = busy => unreachable!("this future never completes"),
    };
    assert!(is_timeout(&answer), "{answer:?}");
    assert_eq!(took, STALL);
}

/// A call has a deadline but no stall limit, so a large call on a slow path can use all of that
/// time.
/// Protocol rules L5, L6, L12: only the deadline applies.
#[tokio::test(start_paused = true)]
async fn large_call_is_limited_only_by_its_deadline() {
    let pair = Pair::slow().await;
    let body = Bytes::from(vec![7; ENTRY_BYTES]);
    let call = |limit| {
        let (start, body) = (Instant::now(), body.clone());
        let call = pair.one().call(2, CallLane::Call, LENGTHS, 0, body, limit);
        async move { (call.await, start.elapsed()) }
    };
    let (answer, took) = call(ENTRY_TIME * 2).await;
    assert_eq!(answer.unwrap(), ENTRY_BYTES.to_be_bytes()[..]);
    assert!(took > ENTRY_TIME, "{took:?}");
    let (answer, took) = call(ENTRY_TIME / 2).await;
    assert!(is_timeout(&answer), "{answer:?}");
    assert_eq!(took, ENTRY_TIME / 2);
}

/// At 16 KiB/s, each chunk takes four seconds, and two transfers share the rate. Their stall limit
/// is three seconds, but time spent in the sender's rate limiter does not count.
/// Protocol rule L8: the sender's own waits.
#[tokio::test(start_paused = true)]
async fn a_low_rate_does_not_stall_a_snapshot() {
    let limit = Duration::from_secs(3);
    let pair = Pair::on(None, |spec| {
        spec.transport.snapshot_bytes_per_second = 16 << 10
    })
    .await;
    let peer = pair.one().peer(2);
    let transfers = (0..2).map(|_| send_zeros(peer.clone(), LENGTHS, 256 << 10, limit));
    let start = Instant::now();
    for answer in join_all(transfers).await {
        assert_eq!(answer.unwrap(), (256_u64 << 10).to_be_bytes()[..]);
    }
    assert!(
        start.elapsed() > Duration::from_secs(25),
        "{:?}",
        start.elapsed()
    );
}

/// A slow receiver holds the link's whole snapshot budget. Another transfer waits longer than its
/// stall limit and still succeeds.
#[tokio::test(start_paused = true)]
async fn a_snapshot_waits_for_its_budget_as_long_as_others_move() {
    let pair = Pair::on(None, |_| {}).await;
    let slow = GroupId::new(9_001);
    let sink = Sink::new(256 << 10);
    let serving = pair
        .cluster
        .node(2)
        .transport
        .register(slow, Arc::new(sink));
    let _serving = serving.unwrap();
    let peer = pair.one().peer(2);
    let send = |group, bytes, limit| send_zeros(peer.clone(), group, bytes, limit);
    // 8 MiB at 256 KiB/s. The budget is 4 MiB, so this transfer takes all of it immediately and
    // runs for half a minute.
    let filling = send(slow, 8 << 20, STALL);
    let waiting = async {
        sleep(MS).await;
        let start = Instant::now();
        let answer = send(LENGTHS, 1 << 20, SECOND).await;
        (answer, start.elapsed())
    };
    let (filled, (waited, took)) = tokio::join!(filling, waiting);
    filled.unwrap();
    waited.unwrap();
    assert!(took > SECOND, "it had to wait: {took:?}");
}

/// A snapshot whose receiver reads nothing times out at the stall limit.
#[tokio::test(start_paused = true)]
async fn snapshot_to_a_stuck_receiver_times_out_at_the_stall_limit() {
    let pair = Pair::on(None, |_| {}).await;
    let bytes = 100_000;
    let request = Request::new(LENGTHS, NEVER_READ, Bytes::new());
    let zeros = tokio::io::repeat(0).take(bytes);
    let start = Instant::now();
    let sent = pair
        .one()
        .peer(2)
        .snapshot_stream(request, bytes, zeros, STALL)
        .await;
    assert!(is_timeout(&sent), "{sent:?}");
    assert_eq!(start.elapsed(), STALL);
}

/// A 2 MiB entry takes three times the stall limit to reach a follower at 1 Mbit/s. It is sent only
/// once, and the group keeps committing in the meantime.
#[tokio::test(start_paused = true)]
async fn a_large_entry_reaches_a_slow_follower_at_the_first_attempt() {
    let cluster = SimCluster::start(SimSpec::new(3, 1, ROUND_TRIP)).await;
    let leader = cluster.leader(1).await;
    let follower = (1..=3).rfind(|&id| id != leader.id).unwrap();
    let (from, to) = (cluster.ip(leader.id), cluster.ip(follower));
    cluster.switch.change_path(from, to, |path| {
        path.bandwidth = Some(megabits(1));
        path.queue_bytes = Some(megabits(1) / 5);
    });
    let size = 2 << 20;
    let sent = cluster.switch.counters(from, to).sent_bytes;
    let start = Instant::now();
    let written = leader.group(1).write(Bytes::from(vec![7; size]));
    written.await.unwrap();
    assert!(
        start.elapsed() < 10 * ROUND_TRIP,
        "the other follower is a majority"
    );
    let machine = &cluster.node(follower).group(1).machine;
    timeout(10 * LIMIT, machine.wait_for(1))
        .await
        .expect("the entry");
    assert!(start.elapsed() > 3 * STALL, "{:?}", start.elapsed());
    let sent = cluster.switch.counters(from, to).sent_bytes - sent;
    // Allow for packet headers, retransmissions and heartbeats.
    assert!(sent < size as u64 * 5 / 4, "{sent} bytes for {size}");
    assert_eq!(leader.link(follower).links_total, 1, "the same link");
}
