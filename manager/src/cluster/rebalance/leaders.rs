//! Evens out the leaders once the cluster has stopped changing, and checks that the groups match
//! their records.
//!
//! Leaders move only after a change to the cluster or its links, and until every voter has had its
//! share. An operator's own transfer therefore stays in effect for as long as nothing else happens.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::Rebalancer;
use super::view::View;
use crate::cluster::ChangeOptions;
use crate::cluster::change::match_record;
use crate::leaders::Leaders;
use crate::{LeaderMove, MetaState};

/// The longest pause between two passes, and the timeout of a pass.
const PAUSE_MAX: Duration = Duration::from_secs(10 * 60);

impl Rebalancer {
    /// Makes a pass after each change, and further passes at growing intervals. Runs until the
    /// cluster stops.
    pub(super) async fn even_out_leaders(&self) {
        while !self.cluster.stop.is_cancelled() {
            let state = self.cluster.meta.state();
            let view = self.observer.view(&state);
            tokio::select! {
                () = self.changed(&state, &view) => {}
                () = self.make_passes(&state) => {}
            }
        }
    }

    /// Waits until the cluster state is no longer `state`, or the view is no longer `view`.
    async fn changed(&self, state: &Arc<MetaState>, view: &View) {
        let is_same = |now: View| (&now.conditions, now.links) == (&view.conditions, view.links);
        while Arc::ptr_eq(state, &self.cluster.meta.state()) && is_same(self.observer.view(state)) {
            sleep(self.cluster.config().watch_interval).await;
        }
    }

    async fn make_passes(&self, state: &MetaState) {
        let config = self.cluster.config();
        let is_paused = state.replication.as_ref().map(|it| it.is_paused);
        let mut is_even = is_paused.unwrap_or(!config.balances_leaders);
        let mut pause = config.rebalance_delay.max(config.watch_interval);
        while !self.cluster.stop.is_cancelled() {
            sleep(pause).await;
            pause = PAUSE_MAX.min(pause * 2);
            is_even = is_even || self.balance(state).await;
            self.audit(state).await;
        }
    }

    /// Balances the leaders of all groups except `meta`. Returns whether they were already even,
    /// over all voters.
    async fn balance(&self, state: &MetaState) -> bool {
        let (directory, deadline) = (&self.cluster.directory, Instant::now() + PAUSE_MAX);
        let mut groups = directory.all();
        groups.retain(|it| state.meta.as_ref() != Some(it.name()));
        groups.retain(|it| !self.cluster.progress.is_unused(state, it.name()));
        let balanced = Leaders::new(directory).balance(groups, deadline).await;
        let mut results = balanced.moves.iter().map(|it| &it.result);
        balanced.is_complete && results.all(|it| matches!(it, Ok(LeaderMove::Kept { .. })))
    }

    /// Corrects the groups whose membership differs from their record. A late request from an
    /// earlier leader of the meta group can cause such a difference.
    async fn audit(&self, state: &MetaState) {
        let cluster = &self.cluster;
        let is_at_rest = |name: &&_| {
            state.replication_factor(name).is_some() && state.replica_move(name).is_none()
        };
        let mut groups = state.groups.keys().filter(is_at_rest).peekable();
        if groups.peek().is_none() || cluster.current_state(cluster.ask_deadline()).await.is_err() {
            return;
        }
        for group in groups {
            let options = ChangeOptions::until(cluster.ask_deadline());
            if let Err(error) = match_record(cluster, &self.replicas, group, &options).await {
                // The cluster's status shows why the group is unavailable.
                tracing::debug!(target: "quicraft::cluster", %error, "cannot check a group");
            }
        }
    }
}
