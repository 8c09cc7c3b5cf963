//! Lanes are isolated from each other: heartbeats get through whatever else the link carries.

use std::time::Duration;

use quicraft_tests::sim::{Load, MS, Saturation};

const MIB: u64 = 1 << 20;

/// Eight seconds of disk throughput, which yields enough heartbeats for the 99th percentile to
/// differ from the maximum.
const BYTES: u64 = 40 * MIB;

/// Unread bytes fill the stream and connection windows. One stream is limited by its own window,
/// but without a budget several could fill the connection's window. A heartbeat would then wait for
/// credit that arrives at disk speed.
/// Protocol rules L1, L9: budgets and priorities.
#[tokio::test(start_paused = true)]
async fn heartbeats_pass_a_saturating_snapshot() {
    heartbeats_pass(Load::Snapshots, &[1, 4], 10 * MS).await;
}

/// Heartbeats compete with 8 MiB append requests from one or two groups. Each request fills the
/// path for seven round trips while the congestion controller probes for bandwidth, so a little
/// more delay is allowed.
/// Protocol rules L1, L9: budgets and priorities.
#[tokio::test(start_paused = true)]
async fn heartbeats_pass_large_appends() {
    heartbeats_pass(Load::Appends, &[1, 2], 15 * MS).await;
}

async fn heartbeats_pass(load: Load, concurrency: &[u64], later: Duration) {
    for &transfers in concurrency {
        let saturation = Saturation {
            load,
            transfers,
            bytes: BYTES,
            // Three quarters of the bandwidth-delay product, or 75 ms. A snapshot fills this queue
            // as it starts.
            queue_bytes: 937_500,
        };
        let seen = saturation.run().await;
        // CUBIC fills the queue once while it probes for the available bandwidth.
        let queue = Duration::from_millis(75);
        let starting = seen.starting.max();
        assert!(
            starting < Saturation::ROUND_TRIP + queue + 30 * MS,
            "{transfers} transfers, the start: {starting:?}"
        );
        let (p50, p99) = (seen.heartbeats.p50(), seen.heartbeats.p99());
        assert!(
            p99 < Saturation::ROUND_TRIP + later,
            "{transfers} transfers: p50 {p50:?}, p99 {p99:?}, longest {:?}",
            seen.heartbeats.max(),
        );
        assert!(!seen.elected, "{transfers} transfers: an election");
        let disk = Duration::from_secs(BYTES / Saturation::DISK_BYTES_PER_SECOND);
        assert!(
            seen.took > disk,
            "the disk is the bottleneck: {:?}",
            seen.took
        );
    }
}
