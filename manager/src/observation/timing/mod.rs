//! Adaptive timing: detects failed leaders with one probe per pair of nodes, instead of with the
//! heartbeats and election timers of every group.
//!
//! openraft's timeouts cannot change while it runs, and a timeout that suits one network makes a
//! group unavailable on a slower one. With [`Timing::Adaptive`](crate::Timing::Adaptive), the
//! manager therefore switches openraft's timers off and takes over their three jobs:
//!
//! - Each node probes the nodes that it shares a group with (`probe`). How long it waits for a
//!   response follows the measured round trip (`detector`). A response lists the groups in which
//!   the responding node's role has changed (`roles`).
//! - A follower keeps its leader for as long as the leader's node responds and lists itself as the
//!   leader. Otherwise the follower starts an election (`follower`). It also does so if the
//!   leader's node is much slower than usual while most nodes are not (`lateness`), or reports
//!   that it cannot receive its data quickly enough (`line`).
//! - A leader sends heartbeats only until all its followers are up to date (`leader`). The group
//!   then sleeps: it has no timers and sends no messages.
//!
//! Followers do not know whether their leader sleeps, so falling asleep and waking up need no
//! messages and cannot race with anything. Raft's safety does not depend on any of this, because
//! these decisions only affect when heartbeats and elections happen. Lease reads would depend on
//! that timing, so adaptive timing has no leases.

mod detector;
#[cfg(test)]
mod explored;
mod follower;
mod lateness;
mod leader;
mod limits;
mod line;
mod probe;
mod roles;
mod signals;
mod wakeups;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use openraft::Config;

pub(crate) use follower::{Campaign, ElectionClock, Following, Surroundings, Tenure};
pub(crate) use leader::{Follower, Leading, Replication};
pub(crate) use limits::{
    FOLLOWER_TIMER_MAX, HEARTBEAT_INTERVAL, IDLE_ELECTION_INTERVAL, URGENT_FOR,
};
pub(crate) use probe::{PeerProbe, Probes};
pub(crate) use roles::Role;
pub(crate) use signals::Signals;

/// This node's current view of a peer, for one group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PeerView {
    /// Whether the peer responds to probes.
    pub(crate) alive: bool,
    /// How long the peer may be silent before it counts as failed.
    pub(crate) timeout: Duration,
    /// An upper estimate of the round-trip time to the peer.
    pub(crate) round_trip: Duration,
    /// The peer's role in the group. `None` if the peer uses fixed timing, or has not responded to
    /// a probe yet.
    pub(crate) role: Option<Role>,
}

impl PeerView {
    /// Returns whether the peer is alive and, as far as this node knows, runs the group.
    pub(crate) fn is_present(&self) -> bool {
        self.alive && self.role != Some(Role::Absent)
    }
}

/// Returns whether the nodes that satisfy `counts` are a majority of each set of `voters`.
pub(crate) fn is_quorum(voters: &[BTreeSet<u64>], counts: impl Fn(u64) -> bool) -> bool {
    let counted = |set: &BTreeSet<u64>| set.iter().filter(|&&node| counts(node)).count();
    voters.iter().all(|set| counted(set) > set.len() / 2)
}

/// Returns the slowest peer in the fastest quorum that `me` can form with `peers`, if there is one.
/// An election does not wait for slower peers.
pub(crate) fn slowest_of_quorum(
    voters: &[BTreeSet<u64>],
    me: u64,
    peers: &BTreeMap<u64, PeerView>,
) -> Option<PeerView> {
    let completes_quorum = |slowest: &PeerView| {
        is_quorum(voters, |node| {
            node == me
                || peers
                    .get(&node)
                    .is_some_and(|peer| peer.round_trip <= slowest.round_trip)
        })
    };
    peers
        .values()
        .copied()
        .filter(completes_quorum)
        .min_by_key(|peer| peer.round_trip)
}

/// Returns `config` with openraft's timers switched off.
///
/// openraft also uses its timing settings as the timeouts of RPCs, and refuses writes when its
/// lease has expired. They are all set so high that a slow path never reaches them.
pub(crate) fn without_timers(config: &Config) -> Config {
    Config {
        enable_tick: false,
        enable_elect: false,
        heartbeat_interval: limits::HEARTBEAT_TIMEOUT_MS,
        election_timeout_min: limits::VOTE_TIMEOUT_MS,
        election_timeout_max: limits::ENDLESS_LEASE_MS,
        // A follower that has just acknowledged an append needs no heartbeat.
        heartbeat_min_interval: Some(
            (config.heartbeat_interval / 2).min(limits::HEARTBEAT_SKIP_MAX_MS),
        ),
        quorum_loss_probe_interval: None,
        // After a restart, a restored leader's entries could conflict with those that it lost.
        enable_leader_restore: Some(false),
        ..config.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slow_minority_does_not_slow_down_the_quorum() {
        let view = |millis| PeerView {
            alive: true,
            timeout: Duration::ZERO,
            round_trip: Duration::from_millis(millis),
            role: None,
        };
        let peers = BTreeMap::from([(2, view(7)), (3, view(1_000)), (4, view(1))]);
        let slowest = |voters: &[BTreeSet<u64>]| slowest_of_quorum(voters, 1, &peers);
        assert_eq!(slowest(&[(1..=5).collect()]), Some(view(7)));
        assert_eq!(slowest(&[(1..=7).collect()]), Some(view(1_000)));
        assert_eq!(slowest(&[(1..=8).collect()]), None);
        // During a membership change, both sets of voters need a majority.
        let joint = [(1..=5).collect(), [1, 3].into()];
        assert_eq!(slowest(&joint), Some(view(1_000)));
    }
}
