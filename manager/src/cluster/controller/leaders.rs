//! Evens out the leaders once the cluster has stopped changing.
//!
//! Leaders move only after a change to the cluster or its links, and until every voter has had its
//! share. An operator's own transfer therefore stays in effect for as long as nothing else happens.

use std::future::pending;
use std::sync::Arc;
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
        let (cluster, mut changes) = (&self.cluster, self.cluster.meta.changes());
        let is_enabled = |state: &MetaState| match &state.replication {
            Some(replication) => !replication.is_paused,
            None => cluster.config().balances_leaders,
        };
        let rest = Rest::new();
        while let Ok(state) = changes
            .wait_for(|it| is_enabled(it))
            .await
            .map(|it| Arc::clone(&it))
        {
            let is_calm = self.watch_for_changes(&state);
            let changed = async {
                while is_calm() {
                    sleep(cluster.config().watch_interval).await;
                }
            };
            let passes = async {
                self.make_passes(&state, &rest, &is_calm).await;
                pending().await
            };
            tokio::select! {
                biased;
                () = changed => {}
                () = passes => {}
            }
        }
    }

    /// Records the current observations. The returned function checks that they have not changed, and
    /// that the cluster state is still `state`.
    fn watch_for_changes(&self, state: &Arc<MetaState>) -> impl Fn() -> bool + Sync {
        let (cluster, transport) = (&self.cluster, self.cluster.transport());
        // The number of links that were ever established also reveals a quick restart of a peer.
        let links = move || {
            let nodes = state.admitted().flat_map(|it| NodeId::new(it.record.node));
            let peers = nodes.filter(|&it| it != transport.node_id());
            peers
                .map(|it| transport.peer(it).status().links_total)
                .sum::<u64>()
        };
        let before = (cluster.peers().table(), links());
        move || {
            Arc::ptr_eq(state, &cluster.meta.state())
                && before.0.is_like(&cluster.peers().table())
                && before.1 == links()
        }
    }

    async fn make_passes(&self, state: &MetaState, rest: &Rest, is_calm: &MayMove<'_>) {
        let config = self.cluster.config();
        let mut pause = config.rebalance_delay.max(config.watch_interval);
        loop {
            rest.wait(Instant::now() + pause).await;
            if self.balance(state, rest, is_calm).await {
                return;
            }
            pause = PAUSE_MAX.min(pause * 2);
        }
    }

    /// Balances the leaders of all groups except `meta`. Returns whether they were already even,
    /// over all voters.
    ///
    /// No leader moves unless the cluster still `is_calm`. A node that has just returned has the whole
    /// log within a moment, but needs a few seconds to find out that it is behind in applying it.
    async fn balance(&self, state: &MetaState, rest: &Rest, is_calm: &MayMove<'_>) -> bool {
        let (directory, deadline) = (&self.cluster.directory, Instant::now() + PAUSE_MAX);
        let mut groups = directory.all();
        groups.retain(|it| state.meta.as_ref() != Some(it.name()));
        groups.retain(|it| !self.cluster.progress.is_unused(state, it.name()));
        let balanced = Leaders::new(directory)
            .balance(&self.cluster.monitor, groups, rest, is_calm, deadline)
            .await;
        let mut results = balanced.moves.iter().map(|it| &it.result);
        balanced.is_complete && results.all(|it| matches!(it, Ok(LeaderMove::Kept { .. })))
    }
}
