//! openraft presets for local and wide-area networks, and a check of whether timeouts are safe.
//!
//! openraft's setting names can be misleading. A follower starts an election after
//! `election_timeout_max` (the leader's lease) **plus** a random time between
//! `election_timeout_min` and `election_timeout_max`. With [`lan`], a dead leader is therefore
//! replaced after 1.8 to 2.4 s, not after 0.6 to 1.2 s.

mod stagger;
#[cfg(test)]
mod tests;
mod validate;

use std::time::Duration;

use openraft::Config;

pub use stagger::staggered;
pub use validate::{Advice, TimingJudgement, TimingWarning, UnsafeTiming, judge};

/// The heartbeat interval of [`lan`], which is safe for round trips of up to 75 ms.
///
/// At this interval, a follower receives 7 small messages per second for each group, and those
/// messages share frames. Halving the interval would double the cost of idle groups, and would save
/// only half a second per failover.
const LAN_HEARTBEAT: Duration = Duration::from_millis(150);

/// The heartbeat interval of [`datacenter`].
const DATACENTER_HEARTBEAT: Duration = Duration::from_millis(75);

/// The minimum election timeout of [`datacenter`].
const DATACENTER_ELECTION_MIN: Duration = Duration::from_millis(160);

/// The maximum election timeout of [`datacenter`], which is also the leader's lease.
///
/// It is less than four heartbeat intervals. That is safe because heartbeats have their own frames
/// and reserved capacity on every link, so other traffic does not delay them.
const DATACENTER_ELECTION_MAX: Duration = Duration::from_millis(280);

/// The minimum heartbeat interval of [`wan`]. Between data centres a failover of 4 s is normal, and
/// path latency varies by tens of milliseconds.
const WAN_HEARTBEAT_MIN: Duration = Duration::from_millis(250);

/// The shortest safe heartbeat interval, as a multiple of the round-trip time. openraft abandons a
/// heartbeat after one interval, so a value of two lets a response take twice as long as usual.
const HEARTBEAT_ROUND_TRIPS: u32 = 2;

/// The minimum election timeout, as a multiple of the heartbeat interval. A value of four tolerates
/// three consecutive lost or late heartbeats.
const ELECTION_HEARTBEATS: u32 = 4;

/// The ratio of the maximum to the minimum election timeout. A ratio of two makes the range of
/// random timeouts wide enough that two voters rarely choose the same timeout.
const ELECTION_SPREAD: u32 = 2;

/// How long a snapshot transfer may stall on a local network. openraft's default of 200 ms is
/// shorter than an fsync on a busy disk.
const LAN_SNAPSHOT: Duration = Duration::from_secs(5);

/// How long a snapshot transfer may stall between data centres. This is longer than a network path
/// takes to recover from a route change.
const WAN_SNAPSHOT: Duration = Duration::from_secs(10);

/// The maximum number of entries per append between data centres. The transport limits bytes itself
/// and splits appends that exceed a frame. Fewer, larger appends let a follower catch up with fewer
/// responses.
const WAN_PAYLOAD_ENTRIES: u64 = 1_024;

/// Returns settings for nodes with round trips of up to 75 ms: a 150 ms heartbeat, an election
/// timeout of 600 to 1,200 ms, and a 5 s timeout for stalled snapshots.
///
/// All presets:
///
/// - Enable pre-vote, so that a partitioned node does not depose the leader when it reconnects.
/// - Set `enable_leader_restore: Some(false)`, so that a restarted leader does not depose its
///   successor.
/// - Skip heartbeats to followers that acknowledged an append within the last half interval.
///
/// All other settings keep openraft's defaults, and the application may change them.
pub fn lan() -> Config {
    preset(LAN_HEARTBEAT, LAN_SNAPSHOT)
}

/// Returns settings for nodes in one data centre, with round trips of up to 35 ms: a 75 ms
/// heartbeat and an election timeout of 160 to 280 ms.
///
/// Groups accept writes again about half a second after their leader dies. See [`lan`] for the
/// other settings.
///
/// Switching a running cluster to this preset shortens the leader's lease, which affects [lease
/// reads](openraft::ReadPolicy::LeaseRead):
///
/// - A leader that still has the longer timeouts detects voters that have switched, and then
///   confirms each lease read with a round trip.
/// - When you restart a node, keep it down for the old `election_timeout_max`. After the restart,
///   the node honours only the new, shorter lease.
/// - Only reads through the manager are protected. Lease reads made directly on openraft need the
///   same timeouts on all nodes.
pub fn datacenter() -> Config {
    Config {
        election_timeout_min: millis(DATACENTER_ELECTION_MIN),
        election_timeout_max: millis(DATACENTER_ELECTION_MAX),
        ..preset(DATACENTER_HEARTBEAT, LAN_SNAPSHOT)
    }
}

/// Returns settings for a wide-area network whose largest round-trip time is `round_trip_max`.
///
/// The heartbeat interval is two round trips, and at least 250 ms. The election timeout is 4 to 8
/// heartbeats, a snapshot may stall for 10 s, and an append holds up to 1,024 entries. See [`lan`]
/// for the other settings.
///
/// Derive the transport's timeouts from the result with
/// `TransportConfig::with_timing(RaftTiming::derive(&config))`.
pub fn wan(round_trip_max: Duration) -> Config {
    let heartbeat = round_trip_max
        .saturating_mul(HEARTBEAT_ROUND_TRIPS)
        .max(WAN_HEARTBEAT_MIN);
    Config {
        max_payload_entries: WAN_PAYLOAD_ENTRIES,
        ..preset(heartbeat, WAN_SNAPSHOT)
    }
}

fn preset(heartbeat: Duration, snapshot: Duration) -> Config {
    let heartbeat = millis(heartbeat);
    let election_min = heartbeat.saturating_mul(u64::from(ELECTION_HEARTBEATS));
    Config {
        heartbeat_interval: heartbeat,
        // With half the interval, an idle group keeps its full heartbeat rate, and the longest gap
        // under writes (1.7 intervals) stays far below the election timeout.
        heartbeat_min_interval: Some(heartbeat / 2),
        election_timeout_min: election_min,
        election_timeout_max: election_min.saturating_mul(u64::from(ELECTION_SPREAD)),
        install_snapshot_timeout: millis(snapshot),
        enable_pre_vote: Some(true),
        enable_leader_restore: Some(false),
        ..Config::default()
    }
}

/// Converts `time` to openraft's whole milliseconds, rounding up. The result is capped at one hour
/// so that openraft's sums cannot overflow.
fn millis(time: Duration) -> u64 {
    const HOUR: u64 = 3_600_000;
    let rounded_up = time.as_micros().div_ceil(1_000);
    u64::try_from(rounded_up).unwrap_or(HOUR).min(HOUR)
}
