//! Evens out the leaders once the cluster has stopped changing.
//!
//! Leaders move only after a change to the cluster or its links, and only until every voter leads
//! its share of the groups. An operator's own transfer therefore stays in effect for as long as
//! nothing else happens.

use std::future::pending;
use std::time::Duration;

use quicraft_transport::NodeId;
use tokio::time::{Instant, sleep};

use super::Controller;
use crate::node::leaders::{Leaders, MayMove, Rest};
use crate::{LeaderMove, MetaState};

/// The longest pause between two passes, and the timeout of a pass.
const PAUSE_MAX: Duration = Duration::from_secs(10 * 60);

impl Controller {
    /// Makes a pass after each change, and further passes at growing intervals until the leaders
    /// are even. Runs until the cluster stops.
    pub(super) async fn even_out_leaders(&self) {
        let cluster = &self.cluster;
        let mut changes = cluster.meta.changes();
        let is_enabled = |state: &MetaState| match &state.replication {
            Some(replication) => !replication.is_paused,
            None => cluster.config().balances_leaders,
        };
        let rest = Rest::new();
        loop {
            if changes.wait_for(|state| is_enabled(state)).await.is_err() {
                return;
            }
            let is_calm = self.watch_for_changes();
            let changed = async {
                while is_calm() {
                    sleep(cluster.config().watch_interval).await;
                }
            };
            let passes = async {
                self.make_passes(&rest, &is_calm).await;
                pending().await
            };
            tokio::select! {
                biased;
                () = changed => {}
                () = passes => {}
            }
        }
    }

    /// Records the current observations. The returned function checks that neither they nor the cluster
    /// state have changed. Named shards do not count, because they may come and go all the time.
    fn watch_for_changes(&self) -> impl Fn() -> bool + Sync {
        let revision = self.cluster.meta.revision();
        let table = self.cluster.peers().table();
        let links_total = self.links_total();
        move || {
            revision == self.cluster.meta.revision()
                && table.is_like(&self.cluster.peers().table())
                && links_total == self.links_total()
        }
    }

    /// Returns the number of links that were ever established to the admitted nodes. That number
    /// also reveals a quick restart of a peer.
    fn links_total(&self) -> u64 {
        let state = self.cluster.meta.state();
        let transport = self.cluster.transport();
        state
            .admitted()
            .filter_map(|entry| NodeId::new(entry.record.node).ok())
            .filter(|&node| node != transport.node_id())
            .map(|peer| transport.peer(peer).status().links_total)
            .sum()
    }

    async fn make_passes(&self, rest: &Rest, is_calm: &MayMove<'_>) {
        let config = self.cluster.config();
        let mut pause = config.rebalance_delay.max(config.watch_interval);
        loop {
            rest.wait(Instant::now() + pause).await;
            let were_even = self.balance(rest, is_calm).await;
            if were_even {
                return;
            }
            pause = PAUSE_MAX.min(pause * 2);
        }
    }

    /// Balances the leaders of all groups except `meta`. Returns whether every voter was able to
    /// lead and the leaders were already evenly spread.
    ///
    /// No leader moves unless the cluster still `is_calm`. This matters because a node that has
    /// just returned receives the whole log almost immediately, but needs a few seconds to detect
    /// that it is behind in applying the log.
    async fn balance(&self, rest: &Rest, is_calm: &MayMove<'_>) -> bool {
        let directory = &self.cluster.directory;
        let deadline = Instant::now() + PAUSE_MAX;
        let mut groups = directory.all();
        let state = self.cluster.meta.state();
        groups.retain(|group| state.meta.as_ref() != Some(group.name()));
        groups.retain(|group| !self.cluster.progress.is_unused(&state, group.name()));
        drop(state);

        let balanced = Leaders::new(directory)
            .balance(&self.cluster.monitor, groups, rest, is_calm, deadline)
            .await;
        balanced.is_complete
            && balanced
                .moves
                .iter()
                .all(|group| matches!(group.result, Ok(LeaderMove::Kept { .. })))
    }
}
