//! Cancels recorded operations as an operator would, and leaves all others to the cluster.

use std::collections::BTreeSet;
use std::time::Duration;

use quicraft_manager::operations::{Intent, Operation, Outcome};
use quicraft_manager::{NodeStanding, RaftManager};
use tokio::time::{Instant, sleep, timeout};

use super::Injector;
use super::members::CHANGE_TIMEOUT;

/// How long the operator waits for an operation to appear, in order to cancel it.
const APPEARANCE_TIMEOUT: Duration = Duration::from_secs(1);
/// The pause between two looks at the operations. Some can be cancelled for only a few milliseconds.
const APPEARANCE_INTERVAL: Duration = Duration::from_millis(2);

/// Returns the node that an operation adds, removes, drains or rebuilds. A replacement is a repair,
/// which the operator never gives up.
fn subject(operation: &Operation) -> Option<u64> {
    match &operation.intent {
        Intent::Add { record, .. } => Some(record.node),
        Intent::Remove { node } | Intent::Drain { node, .. } | Intent::Rebuild { node, .. } => {
            Some(*node)
        }
        _ => None,
    }
}

/// Waits until `manager` knows of an operation that concerns `node`, and returns its ID.
async fn next_operation_of(manager: &RaftManager, node: u64) -> u64 {
    loop {
        if let Ok(state) = manager.cluster_state() {
            let mut running = state.operations.running.iter();
            if let Some(operation) = running.find(|operation| subject(operation) == Some(node)) {
                return operation.id;
            }
        }
        sleep(APPEARANCE_INTERVAL).await;
    }
}

impl Injector {
    /// Returns the operations that any member knows to be in progress.
    pub(super) fn running_operations(&self) -> Vec<Operation> {
        let members = self
            .members
            .iter()
            .filter_map(|&it| self.cluster.running(it));
        let running = members.flat_map(|it| it.cluster_state().operations.running.clone());
        running.collect()
    }

    /// Asks the next running member to cancel the operations that concern `node`. If none has begun yet,
    /// cancels the first one that does.
    pub(super) fn cancel_operations_of(&mut self, node: u64) {
        self.given_up.insert(node);
        let is_chosen = |operation: &Operation| subject(operation) == Some(node);
        if self.running_operations().iter().any(is_chosen) {
            self.cancel(node + 1, is_chosen);
            return;
        }
        self.call(node + 1, move |manager| async move {
            if let Ok(id) = timeout(APPEARANCE_TIMEOUT, next_operation_of(&manager, node)).await {
                let deadline = Instant::now() + CHANGE_TIMEOUT;
                drop(manager.cancel_operation(id, deadline).await);
            }
        });
    }

    /// Asks the manager of `by`, or of the next running member, to cancel the chosen operations.
    fn cancel(&self, by: u64, is_chosen: impl Fn(&Operation) -> bool) {
        let running = self.running_operations().into_iter();
        let ids = BTreeSet::from_iter(running.filter(is_chosen).map(|it| it.id));
        let deadline = Instant::now() + CHANGE_TIMEOUT;
        for id in ids {
            self.call(by, move |it| async move {
                drop(it.cancel_operation(id, deadline).await);
            });
        }
    }

    /// Stops counting on the nodes whose addition was cancelled in time.
    pub(in crate::simulation) fn follow_cancellations(&mut self) {
        for id in self.given_up.clone() {
            let is_out = self.cluster.nodes().any(|node| {
                let state = node.cluster_state();
                let mut running = state.operations.running.iter();
                matches!(
                    state.standing(id),
                    Some(NodeStanding::Leaving | NodeStanding::Removed)
                ) || running.any(|it| it.intent == Intent::Remove { node: id })
            });
            if is_out {
                self.members.remove(&id);
            }
        }
    }

    /// Checks that no cancelled removal has begun again, unless the operator has repeated the request.
    pub(in crate::simulation) fn watch_cancellations(&self) -> Option<String> {
        let mut cases = self.given_up.iter().flat_map(|&id| {
            let states = self.cluster.nodes().map(|node| node.cluster_state());
            states.map(move |state| (id, state))
        });
        cases.find_map(|(node, state)| {
            let is_removal = |it: &&Operation| it.intent == Intent::Remove { node };
            let ended = state
                .operations
                .ended
                .iter()
                .filter(|it| is_removal(&&it.0));
            let was_cancelled = ended.clone().any(|it| it.1 == Outcome::Cancelled);
            let removals =
                ended.count() + state.operations.running.iter().filter(is_removal).count();
            let requests = self.change_requests.get(&node).copied().unwrap_or(0);
            (was_cancelled && removals > requests).then(|| {
                format!(
                    "the removal of node {node} was cancelled, but has begun {removals} times for \
                     {requests} requests"
                )
            })
        })
    }

    /// Ends the drains, and returns whether the cluster has finished all other operations. The
    /// operator repeats none of them.
    pub(super) fn has_finished_operations(&self) -> bool {
        self.cancel(1, |it| matches!(it.intent, Intent::Drain { .. }));
        self.running_operations().is_empty()
    }
}
