//! Lanes are isolated from each other: heartbeats get through whatever else the link carries.

use futures_util::stream::FuturesUnordered;
use quicraft_transport::internal::limits::LINK_WINDOW_BYTES_MAX;
use tokio::time::interval;

use crate::*;

const ROUND_TRIP: Duration = Duration::from_millis(100);
/// The rate at which the receiver stores data, which is lower than the path's 100 Mbit/s.
const DISK_BYTES_PER_SECOND: u64 = 5_000_000;
/// The size of one transfer. Without budgets, four of them would fill the link's window for seconds.
const BYTES: u64 = LINK_WINDOW_BYTES_MAX as u64 / 2;
/// The delay of a full queue at the path's bottleneck.
const QUEUE: Duration = Duration::from_millis(75);

/// Unread bytes fill the stream and connection windows. One stream is limited by its own window,
/// but without a budget several could fill the connection's window. A heartbeat would then wait for
/// credit that arrives at disk speed.
/// Protocol rules L1, L9: budgets and priorities.
#[tokio::test(start_paused = true)]
async fn heartbeats_pass_a_saturating_snapshot() {
    let send = async |peer, bytes: u64| {
        let stored = send_zeros(peer, ECHO, bytes, LIMIT).await.unwrap();
        assert_eq!(stored, bytes.to_be_bytes()[..]);
    };
    for transfers in [1, 4] {
        heartbeats_pass(send, transfers, 10 * MS).await;
    }
}

/// Heartbeats compete with 8 MiB append requests from one or two groups. Each request fills the
/// path for seven round trips while the congestion controller probes for bandwidth, so a little
/// more delay is allowed.
/// Protocol rules L1, L9: budgets and priorities.
#[tokio::test(start_paused = true)]
async fn heartbeats_pass_large_appends() {
    for transfers in [1, 2] {
        heartbeats_pass(append, transfers, 15 * MS).await;
    }
}

/// Appends zeros in requests of the maximum size, and returns once the receiver has stored them.
async fn append(to: Peer, bytes: u64) {
    const REQUEST_BYTES: u64 = (8 << 20) - 1_024;
    let (mut sender, mut receiver) = to.append_stream(ECHO, STORE, LIMIT);
    let (request, requests) = (
        Bytes::from(vec![0; REQUEST_BYTES as usize]),
        bytes / REQUEST_BYTES,
    );
    let sending = async {
        for _ in 0..requests {
            sender.send(request.clone()).await.unwrap();
        }
    };
    tokio::join!(sending, async {
        for _ in 0..requests {
            let stored = receiver.next().await.unwrap().unwrap();
            assert_eq!(stored, REQUEST_BYTES.to_be_bytes()[..]);
        }
    });
}

/// Saturates a link with concurrent `transfers`, and asserts that heartbeats take at most `delay`
/// longer than a round trip, and that no group has an election.
async fn heartbeats_pass(send: impl AsyncFn(Peer, u64), transfers: u64, delay: Duration) {
    let conditions = Conditions {
        bandwidth: Some(megabits(100)),
        queue_bytes: Some(megabits(100) * QUEUE.as_millis() as u64 / 1_000),
        ..Conditions::delayed(ROUND_TRIP / 2)
    };
    let spec = SimSpec::new(3, 4, ROUND_TRIP).on(conditions);
    let cluster = SimCluster::start(spec.echoing_at(DISK_BYTES_PER_SECOND)).await;
    let (leader, terms) = (cluster.leader(1).await, cluster.terms(&[1, 2, 3, 4]));
    let follower = leader.id % 3 + 1;
    let sending = (0..transfers).map(|_| send(leader.peer(follower), BYTES));
    let (latencies, took) = timed(heartbeats(leader, follower, join_all(sending))).await;
    assert!(took > Duration::from_secs(transfers * BYTES / DISK_BYTES_PER_SECOND));

    // The link fills the queue once in its first ten round trips, while it probes for bandwidth.
    let [starting, later] = latencies;
    assert_below(starting.max(), ROUND_TRIP + QUEUE + 30 * MS);
    assert_below(later.p99(), ROUND_TRIP + delay);
    assert_eq!(cluster.terms(&[1, 2, 3, 4]), terms);
}

/// Makes a small Control call every 50 ms until `transfers` completes. Returns the latencies of the
/// calls that started in the first second, and those of the later ones.
async fn heartbeats(from: &SimNode, to: u64, transfers: impl Future) -> [Latencies; 2] {
    let (start, mut latencies) = (Instant::now(), [Latencies::default(), Latencies::default()]);
    let beat = async || {
        let is_later = start.elapsed() >= SECOND;
        let (response, took) =
            timed(from.call(to, CallLane::Control, ECHO, 0, "beat", LIMIT)).await;
        response.unwrap();
        (usize::from(is_later), took)
    };
    let (mut ticks, mut in_flight) = (interval(50 * MS), FuturesUnordered::new());
    let (mut transfers, mut has_ended) = (std::pin::pin!(transfers), false);
    while !has_ended || !in_flight.is_empty() {
        tokio::select! {
            _ = &mut transfers, if !has_ended => has_ended = true,
            _ = ticks.tick(), if !has_ended => in_flight.push(beat()),
            Some((phase, took)) = in_flight.next() => latencies[phase].push(took),
        }
    }
    latencies
}
