//! Makes a shard's leader append an entry when a timer is due.
//!
//! Timers fire while any entry is applied, if the entry's time has reached them. An extra entry is
//! therefore harmless, and a leader needs to know nothing about its predecessor's attempts.

use std::time::Duration;

use quicraft_manager::{Group, Meta, RaftManager};
use quicraft_transport::limits::WAIT_MAX;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::entry::Types;
use super::limits::TIMEOUT;
use super::pace::SLEW;
use super::releases::{Active, commit_marker};
use super::state::ShardMachine;
use super::time::{ShardClock, has_time};

/// How often a leader without the cluster's time checks whether a command has started the shard's.
const CLOCK_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The pause after an entry could not be committed.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Fires the timers of one replica.
pub(super) struct Timers<'a> {
    pub(super) group: &'a Group<Types, ShardMachine>,
    pub(super) manager: &'a RaftManager,
    pub(super) meta: &'a Meta,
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

    /// Waits for whatever keeps the next timer from firing, or else fires it.
    async fn step(&mut self) {
        let Some(term) = self.group.leading_term() else {
            self.group.leadership_change(None).await;
            return;
        };
        if !self.clock.is_running() {
            tracing::warn!(
                target: "quicraft::node",
                shard = %self.group.name(),
                "timers cannot fire until the cluster has switched to a release; upgrade all nodes, \
                 and call activate_release"
            );
            drop(self.meta.changes().wait_for(|it| has_time(it)).await);
            return;
        }
        let corrected = self.manager.clock().corrected();
        let Some(due) = *self.due.borrow_and_update() else {
            return;
        };
        // A stamp without a majority cannot prove how long the shard has been stopped, and would
        // leave its time behind. Only a command is worth that.
        let reading = self.manager.clock().read();
        let reading = reading.filter(|it| it.is_agreed || !self.clock.is_inherited());
        let wait = match reading.map(|it| due.saturating_sub(self.clock.at(it))) {
            None => CLOCK_POLL_INTERVAL,
            // This node's monotonic clock counts only from its first stamp.
            Some(left) if left == 0 || self.clock.is_inherited() => {
                return Box::pin(self.fire()).await;
            }
            Some(left) => Duration::from_micros(left - left / SLEW).min(WAIT_MAX),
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
        let committed = commit_marker(self.group, Active::NONE, Instant::now() + TIMEOUT).await;
        if committed.is_err() {
            sleep(RETRY_PAUSE).await;
        }
    }
}
