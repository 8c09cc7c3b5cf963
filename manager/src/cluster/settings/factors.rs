//! Records replication factors and pauses in the meta group, once every node can read them.

use futures_util::future::BoxFuture;
use tokio::time::{Instant, sleep};

use crate::cluster::Cluster;
use crate::cluster::settings::oldest_protocol::switched_state;
use crate::data::config::{ASK_TIMEOUT, STEP_TIMEOUT};
use crate::data::error::ClusterError;
use crate::data::meta::{MetaCommand, MetaState};
use crate::data::replication::ReplicationCommand;

/// Protocol rule M11: records `command`, and waits until this node has applied it.
pub(crate) fn record(
    cluster: &Cluster,
    command: ReplicationCommand,
    deadline: Instant,
) -> BoxFuture<'_, Result<(), ClusterError>> {
    Box::pin(async move {
        let command = MetaCommand::Replication(command);
        let state = switched_state(cluster, deadline).await?;
        state.check(&command)?;
        cluster.record_and_apply(command, deadline).await
    })
}

/// Records the configured factor of each family that has no factor yet, unless that would delete
/// replicas. Only an operator may decide to delete replicas. The settings of whichever node happens
/// to lead must not cause that.
pub(in crate::cluster) async fn declare(cluster: &Cluster) -> Result<(), ClusterError> {
    for (family, &replicas) in &cluster.spec.replication {
        let deadline = Instant::now() + STEP_TIMEOUT;
        // An outdated state may lack a factor that an operator has set.
        let state = cluster.current_state(deadline).await?;
        let has_factor = state
            .replication
            .as_ref()
            .is_some_and(|replication| replication.factors.contains_key(family));
        if has_factor {
            continue;
        }
        let existing = most_replicas(&state, family);
        if existing > replicas {
            tracing::warn!(
                target: "quicraft::cluster", node = cluster.me(),
                "ignoring this node's replication factor of {replicas} for {family}, which already \
                 has {existing} replicas; to delete the others, run `quicraft replicas {family} \
                 {replicas}`"
            );
            continue;
        }
        let command = ReplicationCommand::Factor {
            family: family.clone(),
            replicas,
        };
        record(cluster, command, deadline).await?;
    }
    Ok(())
}

/// Returns the highest number of replicas that any group of `family` has.
fn most_replicas(state: &MetaState, family: &str) -> usize {
    state
        .groups
        .iter()
        .filter(|(name, _)| name.family() == family)
        .map(|(_, group)| group.voters.len() + group.learners.len())
        .max()
        .unwrap_or(0)
}

/// Works like [`declare`], and retries until that has succeeded.
pub(in crate::cluster) async fn declare_until_recorded(cluster: &Cluster) {
    let mut last_logged = String::new();
    while let Err(error) = declare(cluster).await {
        if error.to_string() != last_logged {
            last_logged = error.to_string();
            tracing::warn!(
                target: "quicraft::cluster",
                node = cluster.me(), %error, "the replication factor is not recorded yet"
            );
        }
        // A rolling upgrade may take hours, so do not retry quickly.
        sleep(ASK_TIMEOUT).await;
    }
}
