//! Proves that a shard serves, so that its request IDs can expire.
//!
//! A client cannot retry during an outage, so that time must not count towards the retention of an
//! ID. In the log, an outage looks like an idle period. The leader of a shard that has IDs therefore
//! ends each idle period with a marker, and any longer silence counts as an outage.

use std::time::Duration;

use quicraft_manager::{Group, RaftManager};
use quicraft_transport::internal::limits::WAIT_MAX;
use tokio::time::{Instant, sleep, sleep_until};

use super::entry::Types;
use super::limits::TIMEOUT;
use super::releases::{Active, commit_marker};
use super::state::{Published, ShardMachine};
use super::time::ShardClock;

/// The number of markers that a shard commits before it has forgotten its last ID, and can sleep.
const MARKERS_PER_RETENTION: u32 = 10;

/// The shortest time between two markers.
const INTERVAL_MIN: Duration = Duration::from_millis(500);

/// How long a marker may take to be applied before its shard counts as not serving.
const LATENCY_MAX: Duration = Duration::from_secs(2);

/// Returns the idle time after which the leader commits a marker.
fn interval(retention: Duration) -> Duration {
    (retention / MARKERS_PER_RETENTION).clamp(INTERVAL_MIN, WAIT_MAX)
}

/// Returns the longest time without an applied entry that does not count as an outage.
pub(super) fn silence_max(retention: Duration) -> Duration {
    interval(retention) + LATENCY_MAX
}

/// Commits the markers of one replica.
pub(super) struct Retention<'a> {
    pub(super) group: &'a Group<Types, ShardMachine>,
    pub(super) manager: &'a RaftManager,
    pub(super) published: &'a Published,
    pub(super) clock: &'a ShardClock,
    /// How long this node asks shards to remember an ID.
    pub(super) period: Duration,
}

impl Retention<'_> {
    /// Runs until the future is dropped.
    pub(super) async fn run(self) {
        let mut has_ids = self.published.has_request_ids.subscribe();
        while has_ids.wait_for(|has_ids| *has_ids).await.is_ok() {
            // Boxed, because a shard without IDs would otherwise hold this large future.
            Box::pin(self.step()).await;
        }
    }

    /// Commits a marker if one is due. Otherwise waits until one may be due.
    async fn step(&self) {
        if self.group.leading_term().is_none() {
            // This waits until the replica leads.
            self.group.leadership_change(None).await;
            return;
        }
        let due = self.published.latest().at + interval(self.period);
        if Instant::now() < due {
            sleep_until(due).await;
            return;
        }

        // A first stamp from a clock that is not agreed would make the shard's time fall behind.
        let reading = self.manager.clock().read();
        if reading.is_some_and(|reading| reading.is_agreed) || !self.clock.is_inherited() {
            let deadline = Instant::now() + TIMEOUT;
            // After a failure, the next step commits another marker.
            drop(commit_marker(self.group, Active::NONE, deadline).await);
        }
        sleep(INTERVAL_MIN).await;
    }
}
