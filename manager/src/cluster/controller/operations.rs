//! Takes over the operations that no node is carrying out.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt as _};
use quicraft_transport::internal::limits::WAIT_MAX;
use tokio::time::{Instant, sleep};

use super::Controller;
use crate::cluster::ChangeOptions;
use crate::data::health::limits::PROBE_INTERVAL;
use crate::data::operations::{Intent, Operation};

/// This node takes over an operation once no node has reported working on it for this long. A
/// premature takeover is harmless, because two nodes then only request the same steps.
const TAKEOVER_AFTER: Duration = PROBE_INTERVAL.saturating_mul(4);

impl Controller {
    /// Carries out abandoned operations. Runs until the cluster stops.
    pub(super) async fn finish_operations(&self) {
        let cluster = &self.cluster;
        let mut changes = cluster.meta.changes();
        let mut attempts = FuturesUnordered::new();
        let mut busy = BTreeSet::new();
        let mut attended_at = BTreeMap::new();
        while !cluster.stop.is_cancelled() {
            if attempts.is_empty() {
                let has_operations = changes.wait_for(|state| !state.operations.running.is_empty());
                drop(has_operations.await);
            }

            let state = cluster.meta.state();
            let table = cluster.peers().table();
            let now = Instant::now();
            attended_at.retain(|&id, _| state.operations.get(id).is_some());
            for operation in &state.operations.running {
                let id = operation.id;
                let last_attended = attended_at.entry(id).or_insert(now);
                if table.progress_of(id).is_some() {
                    *last_attended = now;
                }
                let is_due = match operation.intent {
                    Intent::Create { .. } | Intent::Retire { .. } => false,
                    Intent::Drain { .. } => true,
                    _ => now - *last_attended >= TAKEOVER_AFTER,
                };
                if is_due && !busy.contains(&id) {
                    busy.insert(id);
                    attempts.push(Box::pin(self.attempt_operation(operation.clone())));
                }
            }
            drop(state);
            debug_assert_eq!(
                attempts.len(),
                busy.len(),
                "each busy operation must have one attempt"
            );

            tokio::select! {
                biased;
                Some(id) = attempts.next() => {
                    busy.remove(&id);
                }
                () = sleep(PROBE_INTERVAL) => {}
            }
        }
    }

    /// Tries to finish an operation until it has ended, and returns its ID.
    async fn attempt_operation(&self, operation: Operation) -> u64 {
        let Operation { id, intent, .. } = operation;
        let cluster = &self.cluster;
        let node = cluster.me();
        // Limit each attempt, so that stuck groups do not block the other groups. A rebuild gets
        // the maximum timeout, because its snapshot may take very long.
        let timeout = match intent {
            Intent::Rebuild { .. } => WAIT_MAX,
            _ => cluster.config().change_timeout,
        };
        loop {
            let options = ChangeOptions::until(Instant::now() + timeout);
            let Err(error) = self.membership.resume(id, &options).await else {
                return id;
            };
            if cluster.stop.is_cancelled() {
                return id;
            }
            tracing::info!(
                target: "quicraft::cluster", node, %error, "operation {id} ({intent}) is not done"
            );
            // Until the next attempt, keep reporting that this node works on the operation, and
            // keep its error visible.
            let _reported = cluster.peers().carry_out(id);
            cluster.peers().set_progress(id, error.to_string());
            sleep(TAKEOVER_AFTER).await;
        }
    }
}
