//! Takes over the operations that no node is carrying out.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt as _};
use quicraft_transport::limits::WAIT_MAX;
use tokio::time::{Instant, sleep};

use super::Controller;
use crate::cluster::ChangeOptions;
use crate::data::health::limits::PROBE_INTERVAL;
use crate::data::operations::{Intent, Operation};

/// How long no node may report that it carries out an operation before this node does. A wrong guess
/// only makes two nodes ask for the same steps.
const TAKEOVER_AFTER: Duration = PROBE_INTERVAL.saturating_mul(4);

impl Controller {
    /// Carries out abandoned operations. Runs until the cluster stops.
    pub(super) async fn finish_operations(&self) {
        let (cluster, mut changes) = (&self.cluster, self.cluster.meta.changes());
        let (mut attempts, mut busy) = (FuturesUnordered::new(), BTreeSet::new());
        let mut attended_at = BTreeMap::new();
        while !cluster.stop.is_cancelled() {
            if attempts.is_empty() {
                drop(
                    changes
                        .wait_for(|it| !it.operations.running.is_empty())
                        .await,
                );
            }
            let (state, table, now) = (
                cluster.meta.state(),
                cluster.peers().table(),
                Instant::now(),
            );
            attended_at.retain(|&id, _| state.operations.get(id).is_some());
            for operation in &state.operations.running {
                let (id, at) = (operation.id, attended_at.entry(operation.id).or_insert(now));
                if table.progress_of(id).is_some() {
                    *at = now;
                }
                let is_due = match operation.intent {
                    Intent::Create { .. } | Intent::Retire { .. } => false,
                    Intent::Drain { .. } => true,
                    _ => now - *at >= TAKEOVER_AFTER,
                };
                if is_due && busy.insert(id) {
                    attempts.push(Box::pin(self.attempt_operation(operation.clone())));
                }
            }
            drop(state);
            tokio::select! {
                biased;
                Some(id) = attempts.next() => drop(busy.remove(&id)),
                () = sleep(PROBE_INTERVAL) => {}
            }
        }
    }

    /// Tries to finish an operation until it has ended, and returns its ID.
    async fn attempt_operation(&self, Operation { id, intent, .. }: Operation) -> u64 {
        let (cluster, node) = (&self.cluster, self.cluster.me());
        // Some stuck groups must not keep the others waiting, but a snapshot may take very long.
        let timeout = match intent {
            Intent::Rebuild { .. } => WAIT_MAX,
            _ => cluster.config().change_timeout,
        };
        let options = || ChangeOptions::until(Instant::now() + timeout);
        while let Err(error) = self.membership.resume(id, &options()).await
            && !cluster.stop.is_cancelled()
        {
            tracing::info!(
                target: "quicraft::cluster", node, %error, "operation {id} ({intent}) is not done"
            );
            // Keep the operation attended and its problem visible until the next attempt.
            let _reported = cluster.peers().carry_out(id);
            cluster.peers().set_progress(id, error.to_string());
            sleep(TAKEOVER_AFTER).await;
        }
        id
    }
}
