//! The time of a shard, which its leader writes into each command.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::SystemTime;

use quicraft_manager::{Meta, MetaState, Stamper};
use tokio::time::Instant;

use super::entry::{Command, Parts, Stamp};
use super::state::Published;
use crate::micros::{TIME_MAX, micros_of};

/// A shard that is ahead of the cluster's clock loses one part in this many, until the two agree.
const SLOWDOWN: u64 = 100;

/// Returns whether every node of `cluster` can read times and request IDs. A release is recorded
/// only once all nodes use protocol version 6.
pub(super) const fn has_time(cluster: &MetaState) -> bool {
    cluster.release.is_some()
}

/// Derives the time of one replica from the cluster's time.
#[derive(Debug)]
pub(super) struct ShardClock {
    state: Arc<Published>,
    meta: Meta,
    /// A cache of [`has_time`], which never becomes `false` again.
    has_time: AtomicBool,
    /// The short ID of the cluster if it was restored, and otherwise 0.
    restored: u64,
    started: Instant,
    /// The shard's time at `started`, if it has been running slowly ever since.
    origin: AtomicU64,
}

impl ShardClock {
    pub(super) fn new(state: Arc<Published>, meta: Meta) -> Self {
        let cluster = meta.state();
        let [_, _, _, _, _, _, _, _, short_id @ ..] = cluster.uid.to_be_bytes();
        Self {
            state,
            meta,
            has_time: AtomicBool::new(false),
            restored: match cluster.is_restored {
                true => u64::from_be_bytes(short_id).max(1),
                false => 0,
            },
            started: Instant::now(),
            origin: AtomicU64::new(0),
        }
    }

    /// Returns whether the shard's commands get a time.
    pub(super) fn is_running(&self) -> bool {
        if self.has_time.load(Ordering::Relaxed) {
            return true;
        }
        let is_running = self.applied() != 0 || has_time(&self.meta.state());
        self.has_time.fetch_or(is_running, Ordering::Relaxed);
        is_running
    }

    fn applied(&self) -> u64 {
        self.state.time.load(Ordering::Relaxed)
    }

    /// Returns the shard's time, given the cluster's. The shard's time must keep rising even if
    /// the clocks of a majority are set back, so it then advances more slowly until they catch up.
    pub(super) fn at(&self, cluster: SystemTime) -> u64 {
        let (cluster, applied) = (micros_of(cluster).min(TIME_MAX), self.applied());
        if cluster >= applied && self.origin.load(Ordering::Relaxed) == 0 {
            return cluster;
        }
        let elapsed = u64::try_from(self.started.elapsed().as_micros()).unwrap_or(u64::MAX);
        let elapsed = elapsed - elapsed / SLOWDOWN;
        let origin = applied.saturating_sub(elapsed);
        let earlier = self.origin.fetch_max(origin, Ordering::Relaxed);
        cluster.max(origin.max(earlier).saturating_add(elapsed))
    }
}

/// The manager's handle to a shard's clock.
pub(super) struct ShardStamper(pub(super) Arc<ShardClock>);

impl Stamper<Command> for ShardStamper {
    /// An extended command proves that its proposer knows of a release, even if this node does not.
    fn wants_time(&self, command: &Command) -> bool {
        self.0.is_running() || command.is_extended()
    }

    fn stamp(&self, command: Command, now: SystemTime) -> Command {
        let clock = &self.0;
        let is_recorded = clock.state.cluster.load(Ordering::Relaxed) == clock.restored;
        let stamp = Stamp {
            time: clock.at(now),
            cluster: if is_recorded { 0 } else { clock.restored },
        };
        let stamped = command
            .parts()
            .map(|it| Command::new(Parts { stamp, ..it }));
        stamped.unwrap_or(command)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::micros::{MICROS_PER_SECOND, time_of};

    #[tokio::test(start_paused = true)]
    async fn time_keeps_running_after_the_clocks_of_a_majority_were_set_back() {
        let state = Arc::new(Published::default());
        let clock = ShardClock::new(Arc::clone(&state), Meta::new());
        let at = |seconds| clock.at(time_of(seconds * MICROS_PER_SECOND)) / MICROS_PER_SECOND;
        state.time.store(900 * MICROS_PER_SECOND, Ordering::Relaxed);
        assert_eq!(at(500), 900);
        tokio::time::advance(Duration::from_secs(100)).await;
        assert_eq!(at(600), 999);
        // The cluster's time has passed the last command, but not the time that a timer waits for.
        tokio::time::advance(Duration::from_secs(400)).await;
        assert_eq!(at(1_000), 1_395);
        assert_eq!(at(2_000), 2_000);
    }
}
