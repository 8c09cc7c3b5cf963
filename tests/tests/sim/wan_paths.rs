//! A link fills a long path despite loss, reordering and jitter, keeps the path's queue short, and
//! shares the path with TCP.

use std::pin::pin;

use futures_util::future::{AbortHandle, abortable};
use quicraft_transport::internal::frame::Lane;
use quicraft_transport::internal::limits::SNAPSHOT_STREAMS_MAX;

use crate::*;

/// Returns a path whose queue holds one round trip of traffic.
fn path(mbit: u64, round_trip_ms: u32) -> Conditions {
    Conditions {
        bandwidth: Some(megabits(mbit)),
        queue_bytes: Some(megabits(mbit) * u64::from(round_trip_ms) / 1_000),
        ..Conditions::delayed(round_trip_ms * MS / 2)
    }
}

/// Two nodes whose services are faster than the path between them.
struct Pair {
    cluster: SimCluster,
    link_id: Option<u128>,
}

/// The traffic from node 1 to node 2 during one interval.
#[derive(Debug)]
struct Measured {
    /// The fraction of the bandwidth that carried new snapshot data. Packet headers take 3%.
    share: f64,
    /// The fraction of the bandwidth that the competing flow used.
    competing_share: f64,
    /// The fraction of the link's datagrams that were declared lost.
    lost: f64,
    /// The median and the 99th percentile of the latency of small Control calls.
    p50: Duration,
    p99: Duration,
}

impl Pair {
    async fn on(conditions: Conditions) -> Self {
        Self::start(SimSpec::new(2, 0, MS).wide().on(conditions)).await
    }

    async fn start(spec: SimSpec) -> Self {
        let cluster = SimCluster::start(spec.echoing_at(u64::MAX)).await;
        // On a long path both nodes dial, and the second connection replaces the first.
        sleep(2 * SECOND).await;
        let link_id = cluster.node(1).link(2).link_id;
        Self { cluster, link_id }
    }

    /// Starts an endless snapshot transfer.
    fn send(&self, from: u64, to: u64) -> AbortHandle {
        let peer = self.cluster.node(from).peer(to);
        let (transfer, handle) = abortable(send_zeros(peer, ECHO, 1 << 40, LIMIT));
        tokio::spawn(transfer);
        handle
    }

    fn change(&self, change: impl FnOnce(&mut Conditions)) {
        self.cluster.switch.change_path(host(1), host(2), change);
    }

    /// Returns the snapshot bytes received, the competing flow's bytes, and the datagrams that were
    /// sent and lost.
    fn counters(&self) -> [u64; 4] {
        let lanes = self.cluster.node(2).link(1).lanes;
        let lane = lanes.iter().find(|lane| lane.lane == Lane::Snapshot);
        let link = self.cluster.node(1).link(2);
        assert_eq!(link.link_id, self.link_id, "{:?}", link.last_close);
        [
            lane.expect("every lane has counters").received_bytes,
            self.cluster
                .switch
                .counters(host(1), host(2))
                .competing_bytes,
            link.sent_datagrams,
            link.lost_packets,
        ]
    }

    async fn measure(&self, time: Duration) -> Measured {
        let calls = (0..time.as_millis() as u32 / 20).map(async |number| {
            sleep(number * 20 * MS).await;
            let (start, one) = (Instant::now(), self.cluster.node(1));
            let call = one.call(2, CallLane::Control, ECHO, 0, "beat", LIMIT);
            call.await.unwrap();
            start.elapsed()
        });
        let counted = async {
            let before = self.counters();
            sleep(time).await;
            let after = self.counters();
            [0, 1, 2, 3].map(|index| (after[index] - before[index]) as f64)
        };
        let (calls, [bytes, competing, sent, lost]) = tokio::join!(join_all(calls), counted);
        let calls: Latencies = calls.into_iter().collect();
        let bandwidth = self.cluster.switch.conditions(host(1), host(2)).bandwidth;
        let capacity = bandwidth.expect("a limited path") as f64 * time.as_secs_f64();
        Measured {
            share: bytes / capacity,
            competing_share: competing / capacity,
            lost: lost / sent,
            p50: calls.p50(),
            p99: calls.p99(),
        }
    }
}

/// Sends in bulk over a 50 Mbit/s path with a round trip of 70 ms, and measures after slow start.
async fn bulk(change: impl FnOnce(&mut Conditions)) -> Measured {
    let mut conditions = path(50, 70);
    change(&mut conditions);
    let pair = Pair::on(conditions).await;
    pair.send(1, 2);
    sleep(3 * SECOND).await;
    pair.measure(5 * SECOND).await
}

#[tokio::test(start_paused = true)]
async fn bulk_transfer_fills_the_path_without_a_long_queue() {
    let seen = bulk(|_| {}).await;
    assert!(seen.share > 0.93 && seen.lost == 0.0, "{seen:?}");
    assert!(seen.p99 < 85 * MS, "{seen:?}");
}

#[tokio::test(start_paused = true)]
async fn random_loss_does_not_reduce_throughput() {
    for loss in [0.001, 0.03] {
        let seen = bulk(|path| path.loss = loss).await;
        assert!(seen.share > 0.88 && seen.p50 < 85 * MS, "{loss}: {seen:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn reordered_packets_do_not_count_as_lost() {
    let seen = bulk(|path| (path.reordering, path.reordering_delay) = (0.01, 3 * MS)).await;
    assert!(seen.share > 0.93 && seen.lost < 0.001, "{seen:?}");
}

#[tokio::test(start_paused = true)]
async fn jitter_is_not_mistaken_for_a_queue() {
    for (jitter, share) in [(5 * MS, 0.9), (20 * MS, 0.75)] {
        let jittery = |path: &mut Conditions| {
            (path.jitter, path.jitter_period, path.loss) = (jitter, 10 * MS, 0.005);
        };
        let seen = bulk(jittery).await;
        assert!(seen.share > share, "{jitter:?}: {seen:?}");
    }
}

/// A queue of 5 ms overflows before the round trip rises noticeably.
#[tokio::test(start_paused = true)]
async fn loss_stays_bounded_behind_a_short_queue() {
    let seen = bulk(|path| path.queue_bytes = Some(megabits(50) / 200)).await;
    assert!(seen.share > 0.7 && seen.lost < 0.06, "{seen:?}");
}

#[tokio::test(start_paused = true)]
async fn link_and_tcp_share_a_path_whichever_starts_first() {
    for tcp_starts_first in [true, false] {
        let pair = Pair::on(path(20, 70)).await;
        pair.change(|path| path.competing_flow = tcp_starts_first);
        if tcp_starts_first {
            sleep(5 * SECOND).await;
        }
        pair.send(1, 2);
        sleep(3 * SECOND).await;
        pair.change(|path| path.competing_flow = true);
        let seen = pair.measure(30 * SECOND).await;
        let smaller = seen.share.min(seen.competing_share);
        assert!(smaller > 0.25, "{tcp_starts_first}: {seen:?}");

        pair.change(|path| path.competing_flow = false);
        sleep(5 * SECOND).await;
        let alone = pair.measure(3 * SECOND).await;
        assert!(alone.share > 0.9 && alone.p50 < 90 * MS, "{alone:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn window_follows_changes_of_round_trip_and_bandwidth() {
    let pair = Pair::on(path(20, 70)).await;
    pair.send(1, 2);
    sleep(3 * SECOND).await;
    for (round_trip, mbit) in [(210 * MS, 20), (70 * MS, 20), (70 * MS, 10), (70 * MS, 30)] {
        pair.cluster.switch.set_round_trip(round_trip);
        pair.change(|path| path.bandwidth = Some(megabits(mbit)));
        sleep(12 * SECOND).await;
        let seen = pair.measure(3 * SECOND).await;
        let is_quick = seen.p50 < round_trip + 20 * MS;
        assert!(
            seen.share > 0.85 && is_quick,
            "{round_trip:?}, {mbit} Mbit/s: {seen:?}"
        );
    }
}

/// quinn holds back acknowledgements while its window is full.
#[tokio::test(start_paused = true)]
async fn bulk_transfers_in_both_directions_do_not_stall_each_other() {
    let pair = Pair::on(path(20, 70)).await;
    pair.send(1, 2);
    pair.send(2, 1);
    sleep(3 * SECOND).await;
    // Each direction's queue hides spare bandwidth from the other, so one of them may use only two
    // thirds of the path for a while. A dip can last half a minute, so the test averages over a much
    // longer time.
    let seen = pair.measure(180 * SECOND).await;
    assert!(seen.share > 0.85, "{seen:?}");
}

/// The path holds 7.5 MB, and the initial Snapshot budget of 4 MiB fills 56% of it.
/// Protocol rules T5, L9: budgets grow.
#[tokio::test(start_paused = true)]
async fn snapshot_budget_grows_with_the_path() {
    let pair = Pair::start(SimSpec::new(2, 0, MS).wide().on(path(200, 300))).await;
    pair.send(1, 2);
    sleep(6 * SECOND).await;
    let seen = pair.measure(2 * SECOND).await;
    assert!((0.85..1.0).contains(&seen.share), "{seen:?}");
}

/// Protocol rule L8: the wait for a slot does not count towards the stall timeout.
#[tokio::test(start_paused = true)]
async fn snapshot_waits_for_a_slot_beyond_its_stall_limit() {
    let pair = Pair::on(path(10, 20)).await;
    let running: Vec<_> = (0..SNAPSHOT_STREAMS_MAX).map(|_| pair.send(1, 2)).collect();
    sleep(SECOND).await;
    let peer = pair.cluster.node(1).peer(2);
    let mut waiting = pin!(send_zeros(peer, ECHO, 0, SECOND));
    let waited = timeout(5 * SECOND, &mut waiting).await;
    assert!(waited.is_err(), "all slots are taken: {waited:?}");
    running[0].abort();
    let answer = within(waiting).await;
    assert_eq!(answer.unwrap(), 0_u64.to_be_bytes()[..]);
}
