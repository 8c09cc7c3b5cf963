//! Makes a shard's leader append an entry when a timer is due, and makes a read wait for a timer that
//! is overdue.
//!
//! Timers fire while any entry is applied, if the entry's time has reached them. An extra entry is
//! therefore harmless, and a leader needs to know nothing about its predecessor's attempts.

use std::time::Duration;

use futures_util::FutureExt as _;
use quicraft_manager::{Group, RaftManager, RequestError};
use quicraft_transport::internal::limits::WAIT_MAX;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout_at};

use super::entry::Types;
use super::limits::TIMEOUT;
use super::pace::SLEW;
use super::read_marker::Marker;
use super::releases::{Active, commit_marker};
use super::slot::Replica;
use super::state::ShardMachine;
use super::time::{ShardClock, estimate};

/// How often a leader that cannot read the cluster's time checks whether a command has started the
/// shard's time.
const CLOCK_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The pause after an entry could not be committed.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// How many microseconds a timer may be overdue in the state that a linearizable read sees. A healthy
/// leader fires a timer sooner than this, so that reads rarely have to commit an entry.
const OVERDUE_MAX: u64 = 10_000;

impl Replica {
    /// Fires the timers that were overdue when a linearizable read `began`, and waits until this
    /// replica reflects that. The read calls this once the replica has caught up.
    pub(super) async fn fire_overdue_timers(
        &self,
        began: Instant,
        deadline: Instant,
    ) -> Result<(), RequestError> {
        if !self.may_have_overdue_timer(began) {
            return Ok(());
        }
        // Boxed to keep the future of every other read small.
        self.commit_until_fired(began, deadline).boxed().await
    }

    fn next_timer(&self) -> Option<u64> {
        *self.published.due.borrow()
    }

    fn may_have_overdue_timer(&self, began: Instant) -> bool {
        let Some(due) = self.next_timer() else {
            return false;
        };
        let latest = self.published.latest();
        let is_overdue =
            |reading| due.saturating_add(OVERDUE_MAX) < estimate(&latest, reading, began);
        // A node that has just started may not know the time yet.
        latest.header.has_time() && self.manager.clock().read().is_none_or(is_overdue)
    }

    /// Waits for markers until no timer is left that was overdue when the read `began`.
    async fn commit_until_fired(
        &self,
        began: Instant,
        deadline: Instant,
    ) -> Result<(), RequestError> {
        loop {
            let runtime = self.manager.transport().runtime();
            let shared = self.read_marker.share(&self.group, runtime);
            let marker = match timeout_at(deadline, shared).await {
                Ok(Some(marker)) => marker,
                // The shared marker has its own deadline, so its error would not fit this read.
                Ok(None) | Err(_) => Marker::commit(&self.group, deadline).await?,
            };
            // Only the leader's stamp has the shard's exact time, so it overrules the estimate.
            let has_backlog = self.next_timer().is_some_and(|due| due < marker.time);
            let is_proven = marker.proposed_at >= began && !has_backlog;
            if is_proven || !self.may_have_overdue_timer(began) {
                return Ok(());
            }
        }
    }
}

/// Fires the timers of one replica.
pub(super) struct Timers<'a> {
    pub(super) group: &'a Group<Types, ShardMachine>,
    pub(super) manager: &'a RaftManager,
    pub(super) clock: &'a ShardClock,
    /// The time of the next timer. A change is signalled only if it makes that time earlier.
    pub(super) due: watch::Receiver<Option<u64>>,
}

impl Timers<'_> {
    /// Runs until the state has been dropped.
    pub(super) async fn run(mut self) {
        while self.due.wait_for(Option::is_some).await.is_ok() {
            // Boxed, because a shard without timers would otherwise hold this large future.
            Box::pin(self.step()).await;
        }
    }

    /// Fires the next timer if possible. Otherwise waits until it may be able to fire.
    async fn step(&mut self) {
        let Some(term) = self.group.leading_term() else {
            // This waits until the replica leads.
            self.group.leadership_change(None).await;
            return;
        };

        let corrected = self.manager.clock().corrected();
        let Some(due) = *self.due.borrow_and_update() else {
            return;
        };
        // If the shard's time is inherited, wait until a majority agrees on the clock. Otherwise
        // the stamp could not prove how long the shard has been stopped, and the shard's time would
        // fall behind. That is acceptable for a command, but not for a timer.
        let wait = match self.manager.clock().read() {
            Some(reading) if reading.is_agreed || !self.clock.is_inherited() => {
                let left = due.saturating_sub(self.clock.at(reading));
                // If the time is inherited, append an entry even before the timer is due, because
                // this node's monotonic clock advances the shard's time only from its first stamp.
                if left == 0 || self.clock.is_inherited() {
                    Box::pin(self.fire()).await;
                    return;
                }
                // The shard's time may run slightly faster than this node's clock.
                let shortest_wait = left - left / SLEW;
                Duration::from_micros(shortest_wait).min(WAIT_MAX)
            }
            _ => CLOCK_POLL_INTERVAL,
        };

        tokio::select! {
            biased;
            () = sleep(wait) => {}
            _ = self.due.changed() => {}
            () = corrected => {}
            _ = self.group.leadership_change(Some(term)) => {}
        }
    }

    async fn fire(&self) {
        let deadline = Instant::now() + TIMEOUT;
        let committed = commit_marker(self.group, Active::NONE, deadline).await;
        if committed.is_err() {
            sleep(RETRY_PAUSE).await;
        }
    }
}
