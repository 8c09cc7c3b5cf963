//! Lists and cancels the cluster's [operations](crate::operations).

pub(super) mod change;
pub(crate) mod drain;
pub(crate) mod groups;
pub(super) mod joining;
pub(super) mod membership;
pub(super) mod planner;
pub(crate) mod rebuild;
pub(crate) mod repair;

use futures_util::future::BoxFuture;
use tokio::time::Instant;

use super::Cluster;
use super::settings::oldest_protocol::switched_state;
use crate::data::error::ClusterError;
use crate::data::meta::{MetaCommand, MetaState};
use crate::data::operations::{Intent, Operation, OperationCommand, OperationStatus, Outcome};
use crate::observation::peers::Table;

/// Returns the operations in the locally applied state, ordered by ID.
pub(crate) fn list(cluster: &Cluster) -> Vec<OperationStatus> {
    let state = cluster.meta.state();
    let table = cluster.peers().table();
    let mut all = Vec::new();
    for operation in &state.operations.running {
        all.push(OperationStatus {
            id: operation.id,
            intent: operation.intent.clone(),
            outcome: None,
            progress: progress(cluster, &state, &table, operation),
            can_cancel: state.can_cancel(operation),
        });
    }
    for (operation, outcome) in &state.operations.ended {
        all.push(OperationStatus {
            id: operation.id,
            intent: operation.intent.clone(),
            outcome: Some(outcome.clone()),
            progress: String::new(),
            can_cancel: false,
        });
    }
    all.sort_by_key(|status| status.id);
    all
}

/// Describes how far a running operation has come, or what it waits for.
fn progress(cluster: &Cluster, state: &MetaState, table: &Table, operation: &Operation) -> String {
    let is_awaited = |node: &u64| state.nodes.get(node).is_some_and(|entry| !entry.seated);
    match (&operation.intent, table.progress_of(operation.id)) {
        (Intent::Drain { node, .. }, _) => format!("it lasts until node {node} has restarted"),
        (Intent::Create { family }, _) => {
            let waiting: Vec<_> = state
                .groups
                .iter()
                .filter(|(name, group)| name.family() == family && !group.founded)
                .collect();
            let example = match waiting.first() {
                Some((name, group)) => format!(", including {name} by node {}", group.founder),
                None => String::new(),
            };
            let count = waiting.len();
            format!("{count} groups have yet to be bootstrapped{example}")
        }
        (_, Some("")) => "it is starting".to_owned(),
        (_, Some(progress)) => progress.to_owned(),
        // An addition spends most of its time waiting for the node to register, so report that even
        // between two attempts.
        (intent, None) => match intent.added().filter(is_awaited) {
            Some(node) => joining::obstacle(cluster, node),
            None => "the leader of the meta group is about to take it over".to_owned(),
        },
    }
}

/// Cancels the operation `id`. The controller then undoes what the operation has done.
pub(crate) fn cancel(
    cluster: &Cluster,
    id: u64,
    deadline: Instant,
) -> BoxFuture<'_, Result<(), ClusterError>> {
    Box::pin(async move {
        let state = switched_state(cluster, deadline).await?;
        if state.operations.get(id).is_some() {
            let end = MetaCommand::Operation(OperationCommand::End {
                id,
                outcome: Outcome::Cancelled,
            });
            cluster.record_and_apply(end, deadline).await?;
        }
        match cluster.meta.state().operations.outcome(id) {
            Some(Outcome::Cancelled) => Ok(()),
            _ => Err(ClusterError::UnknownOperation { id }),
        }
    })
}
