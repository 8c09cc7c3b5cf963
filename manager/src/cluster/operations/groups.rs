//! Creates and deletes groups, one at a time or as a whole family.

use futures_util::future::BoxFuture;
use futures_util::stream::{self, StreamExt as _, TryStreamExt as _};
use tokio::time::Instant;

use crate::cluster::Cluster;
use crate::cluster::evidence::{check_creation, check_deletion};
use crate::cluster::settings::factors;
use crate::cluster::settings::oldest_protocol::switched_state;
use crate::cluster::spec::check_group_id;
use crate::data::error::ClusterError;
use crate::data::meta::{MetaCommand, MetaRefusal, MetaState, NewGroup};
use crate::data::operations::OperationCommand;
use crate::plan::voters::{Inputs, place};
use crate::requests::control::halfway_to;
use crate::{GroupName, RequestError, ShardFamily};

/// Creates a group, and waits until it is bootstrapped.
pub(crate) fn create(
    cluster: &Cluster,
    mut group: NewGroup,
    deadline: Instant,
) -> BoxFuture<'_, Result<(), ClusterError>> {
    Box::pin(async move {
        check_undeclared(cluster, &group.name)?;
        check_group_id(&group)?;
        let name = group.name.clone();
        let started = Instant::now();
        group.founder = bootstrap_node(cluster, &group, deadline).await;
        cluster
            .record(MetaCommand::CreateGroup(group), deadline)
            .await?;
        await_bootstrap(cluster, &[name], started, deadline).await
    })
}

/// Refuses to create or delete a single group for an application that declares its families. Its nodes
/// could not run a further group, nor a family that lacks one.
pub(crate) fn check_undeclared(cluster: &Cluster, group: &GroupName) -> Result<(), ClusterError> {
    if cluster.progress.families().is_none() {
        return Ok(());
    }
    Err(ClusterError::Refused(MetaRefusal::Invalid(format!(
        "cannot create or delete the single group {group}, because the application declares its \
         shards; use named shards, or create and retire a whole set"
    ))))
}

/// Returns the voter that should bootstrap `group`. This is the requested node, unless that is
/// down and another voter is up. Once the choice is recorded, no other node may take over.
async fn bootstrap_node(cluster: &Cluster, group: &NewGroup, deadline: Instant) -> u64 {
    let voters = &group.voters;
    let requested = group.founder;
    // The meta group refuses a request for a node that is not a voter.
    if voters.len() <= 1 || !voters.contains(&requested) {
        return requested;
    }
    // Try the voters in a circle, starting with the requested one.
    for &node in voters.range(requested..).chain(voters.range(..requested)) {
        let table = cluster.monitor.refresh([node], halfway_to(deadline)).await;
        if table.is_up(node) {
            return node;
        }
    }
    requested
}

async fn await_bootstrap(
    cluster: &Cluster,
    names: &[GroupName],
    started: Instant,
    deadline: Instant,
) -> Result<(), ClusterError> {
    for name in names {
        let is_ready =
            |state: &MetaState| state.groups.get(name).is_some_and(|group| group.founded);
        if cluster.wait_until(deadline, is_ready).await.is_none() {
            return Err(cluster.progress.not_formed(started));
        }
    }
    Ok(())
}

/// Creates the missing groups of `family` on the nodes that the planner chooses, and waits until
/// all of its groups are bootstrapped.
pub(crate) fn create_family<'a>(
    cluster: &'a Cluster,
    family: &'a ShardFamily,
    deadline: Instant,
) -> BoxFuture<'a, Result<(), ClusterError>> {
    Box::pin(async move {
        let names: Vec<_> = family.groups().collect();
        let started = Instant::now();
        // Record the replication factors from this node, because the meta group's leader may not
        // have this family in its settings.
        if cluster.spec.replication.contains_key(family.name()) {
            factors::declare(cluster).await?;
        }
        let formed = cluster.wait_until(deadline, |state| state.uid != 0).await;
        if formed.is_none() {
            return Err(cluster.progress.not_formed(started));
        }

        // The command has no effect if a node is added between reading the state and recording the
        // groups, so repeat both until the groups exist.
        loop {
            let state = switched_state(cluster, deadline).await?;
            let missing: Vec<_> = names
                .iter()
                .filter(|name| !state.groups.contains_key(name))
                .cloned()
                .collect();
            if missing.is_empty() {
                return await_bootstrap(cluster, &names, started, deadline).await;
            }
            check_creation(cluster, family.name(), Some(family.shards()), deadline).await?;
            place_and_record(cluster, &state, &missing, deadline).await?;
        }
    })
}

/// Chooses the voters of the new groups `names` from the nodes in `state`, and records the groups.
async fn place_and_record(
    cluster: &Cluster,
    state: &MetaState,
    names: &[GroupName],
    deadline: Instant,
) -> Result<(), ClusterError> {
    // Do not wait for a read replica, whose condition has no effect on the choice.
    let nodes: Vec<_> = state
        .admitted()
        .map(|entry| entry.record.node)
        .filter(|&node| !state.is_read_replica(node))
        .collect();
    let table = cluster.monitor.refresh(nodes, halfway_to(deadline)).await;
    let groups = place(Inputs::new(state, &table), names)
        .map_err(|nodes| ClusterError::NoMajority { nodes })?;

    let create = OperationCommand::Create(groups.clone());
    // Before the cluster records read replicas, `Create` has no effect unless they vote.
    let has_effect = state.records_read_replicas() || state.learners_of_new_groups().is_empty();
    if has_effect && record_if_fits(cluster, create, deadline).await? {
        return Ok(());
    }
    let mut commands: Vec<_> = groups.into_iter().map(MetaCommand::CreateGroup).collect();
    // Create the last group first, because other nodes derive the size of the family from its shard
    // number.
    if let Some(last) = commands.pop() {
        record_all(cluster, vec![last], deadline).await?;
    }
    record_all(cluster, commands, deadline).await
}

/// Records a command for many groups. Returns `false` if it does not fit into one log entry.
async fn record_if_fits(
    cluster: &Cluster,
    command: OperationCommand,
    deadline: Instant,
) -> Result<bool, ClusterError> {
    let command = MetaCommand::Operation(command);
    match cluster.record(command, deadline).await {
        Ok(_) => Ok(true),
        Err(ClusterError::Meta(RequestError::TooLarge { .. })) => Ok(false),
        Err(error) => Err(error),
    }
}

/// Deletes the groups of the family `name`, unless a node declares it. Returns their number.
pub(crate) fn delete_family<'a>(
    cluster: &'a Cluster,
    name: &'a str,
    deadline: Instant,
) -> BoxFuture<'a, Result<usize, ClusterError>> {
    Box::pin(async move {
        let is_chosen = |group: &GroupName| group.family() == name;
        let state = cluster.current_state(deadline).await?;
        if !state.groups.keys().any(is_chosen) {
            return Ok(0);
        }
        check_deletion(cluster, name, deadline).await?;
        delete(cluster, &is_chosen, deadline).await
    })
}

/// Records that the groups that `is_chosen` selects are deleted, and waits until this node has applied
/// that. Returns their number.
pub(crate) fn delete<'a>(
    cluster: &'a Cluster,
    is_chosen: &'a (dyn Fn(&GroupName) -> bool + Sync),
    deadline: Instant,
) -> BoxFuture<'a, Result<usize, ClusterError>> {
    Box::pin(async move {
        let state = switched_state(cluster, deadline).await?;
        // Include the IDs: after a lost response, a command may be applied again once the name
        // belongs to another group.
        let groups: Vec<_> = state
            .groups
            .iter()
            .filter(|(name, _)| is_chosen(name))
            .map(|(name, record)| (name.clone(), record.id))
            .collect();
        let count = groups.len();

        let retire = OperationCommand::Retire(groups.clone());
        let is_recorded = if count > 1 {
            record_if_fits(cluster, retire, deadline).await?
        } else {
            false
        };
        if !is_recorded {
            let mut commands: Vec<_> = groups
                .into_iter()
                .map(|(group, id)| MetaCommand::RemoveGroup { group, id })
                .collect();
            // Delete the last group last, because other nodes derive the size of the family from
            // its shard number.
            let last = commands.pop();
            record_all(cluster, commands, deadline).await?;
            if let Some(last) = last {
                record_all(cluster, vec![last], deadline).await?;
            }
        }

        // Wait until the deletion is applied locally, because the caller's next operation may check
        // the local state.
        cluster.current_state(deadline).await?;
        Ok(count)
    })
}

async fn record_all(
    cluster: &Cluster,
    commands: Vec<MetaCommand>,
    deadline: Instant,
) -> Result<(), ClusterError> {
    let record = async |command| cluster.record(command, deadline).await.map(drop);
    stream::iter(commands)
        .map(Ok)
        .try_for_each_concurrent(cluster.config().parallelism, record)
        .await
}
