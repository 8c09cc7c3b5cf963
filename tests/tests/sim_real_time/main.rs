//! Tests real concurrency between threads, which the paused clock cannot show. This is a separate
//! binary so that other tests do not compete for the CPU during the measurement.

use quicraft_tests::sim::{Load, MS, Saturation};

/// The transfer exceeds the link's window, because otherwise nothing would have to wait. Without
/// lane budgets, the slowest heartbeat takes more than a second.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn heartbeats_pass_a_saturating_snapshot_in_real_time() {
    let saturation = Saturation {
        load: Load::Snapshots,
        transfers: 4,
        bytes: 40 << 20,
        // A 20 ms queue, which leaves 80 ms of slack for a busy machine.
        queue_bytes: 250_000,
    };
    let seen = saturation.run().await;
    let (starting, later) = (seen.starting.p99(), seen.heartbeats.p99());
    let beside = seen.beside.p99();
    // If the idle reference link is slow too, the machine is overloaded, so relax the limit.
    let kept_up = beside < Saturation::ROUND_TRIP + 30 * MS;
    let limit = if kept_up {
        Saturation::ROUND_TRIP + 100 * MS
    } else {
        beside * 3 + 100 * MS
    };
    // A new path has a small congestion window. The snapshot fills it immediately, so a heartbeat
    // may wait up to one more round trip for acknowledgements.
    let limit_at_start = limit + Saturation::ROUND_TRIP;
    let summary =
        format!("p99 {starting:?} at the start, {later:?} later, {beside:?} on the idle link");
    assert!(starting < limit_at_start && later < limit, "{summary}");
    assert!(!kept_up || !seen.elected, "an election");
}
