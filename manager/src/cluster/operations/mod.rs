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
use crate::data::error::ClusterError;
use crate::data::meta::{MetaCommand, MetaState};
use crate::data::operations::{Intent, Operation, OperationCommand, OperationStatus, Outcome};
use crate::observation::peers::Table;

/// Returns the operations in the locally applied state, ordered by ID.
pub(crate) fn list(cluster: &Cluster) -> Vec<OperationStatus> {
    let (state, table) = (cluster.meta.state(), cluster.peers().table());
    let running = state.operations.running.iter().map(|it| OperationStatus {
        id: it.id,
        intent: it.intent.clone(),
        outcome: None,
        progress: progress(cluster, &state, &table, it),
        can_cancel: state.can_cancel(it),
    });
    let ended = state
        .operations
        .ended
        .iter()
        .map(|(it, outcome)| OperationStatus {
            id: it.id,
            intent: it.intent.clone(),
            outcome: Some(outcome.clone()),
            progress: String::new(),
            can_cancel: false,
        });
    let mut all = Vec::from_iter(running.chain(ended));
    all.sort_by_key(|it| it.id);
    all
}

fn progress(cluster: &Cluster, state: &MetaState, table: &Table, operation: &Operation) -> String {
    let is_awaited = |node: &u64| state.nodes.get(node).is_some_and(|it| !it.seated);
    match (&operation.intent, table.progress_of(operation.id)) {
        (Intent::Drain { node, .. }, _) => format!("it lasts until node {node} has restarted"),
        (Intent::Create { family }, _) => {
            let groups = state.groups.iter();
            let waiting =
                Vec::from_iter(groups.filter(|it| it.0.family() == family && !it.1.founded));
            let (count, first) = (waiting.len(), waiting.first());
            let first =
                first.map(|(name, it)| format!(", including {name} by node {}", it.founder));
            format!(
                "{count} groups have yet to be bootstrapped{}",
                first.unwrap_or_default()
            )
        }
        (_, Some("")) => "it is starting".to_owned(),
        (_, Some(progress)) => progress.to_owned(),
        // An addition spends most of its time here, also between two attempts.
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
        let state = cluster.current_state(deadline).await?;
        if let Some(operation) = state.operations.get(id) {
            // Before protocol version 8, the log would accept the cancellation of a repair.
            state.check_cancellation(operation)?;
            let outcome = Outcome::Cancelled;
            let end = MetaCommand::Operation(OperationCommand::End { id, outcome });
            cluster.record_and_apply(end, deadline).await?;
        }
        match cluster.meta.state().operations.outcome(id) {
            Some(Outcome::Cancelled) => Ok(()),
            _ => Err(ClusterError::UnknownOperation { id }),
        }
    })
}
