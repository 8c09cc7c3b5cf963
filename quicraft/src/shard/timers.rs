//! Makes a shard's leader append an entry when a timer is due.
//!
//! Timers fire while any entry is applied, if the entry's time has reached them. An extra entry is
//! therefore harmless, and a leader needs to know nothing about its predecessor's attempts.

use std::time::Duration;

use quicraft_manager::{Group, Meta, RaftManager};
use quicraft_transport::limits::WAIT_MAX;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::TIMEOUT;
use super::entry::Types;
use super::releases::commit_marker;
use super::slot::ShardMachine;
use super::time::{ShardClock, has_time};

/// How long a leader waits for the cluster's time, before it asks the shard's voters instead.
const CLOCK_TIMEOUT: Duration = Duration::from_secs(1);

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
        if self.group.leading_term().is_none() {
            self.group.leadership_change(None).await;
            return;
        }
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
        match self.manager.clock().now().map(|now| self.clock.at(now)) {
            Some(now) if now < due => tokio::select! {
                biased;
                () = sleep(Duration::from_micros(due - now).min(WAIT_MAX)) => {}
                _ = self.due.changed() => {}
                () = corrected => {}
            },
            None if timeout(CLOCK_TIMEOUT, corrected).await.is_ok() => {}
            _ => Box::pin(self.fire()).await,
        }
    }

    async fn fire(&self) {
        let committed = commit_marker(self.group, 0, Instant::now() + TIMEOUT).await;
        if committed.is_err() {
            sleep(RETRY_PAUSE).await;
        }
    }
}
