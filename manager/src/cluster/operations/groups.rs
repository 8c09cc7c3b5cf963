//! Creates and deletes groups, one at a time or as a whole family.

use futures_util::future::BoxFuture;
use futures_util::stream::{self, StreamExt as _, TryStreamExt as _};
use tokio::time::Instant;

use crate::cluster::Cluster;
use crate::cluster::settings::factors;
use crate::cluster::spec::check_group_id;
use crate::data::error::ClusterError;
use crate::data::meta::{MetaCommand, MetaState, NewGroup};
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
        check_group_id(&group)?;
        let (name, started) = (group.name.clone(), Instant::now());
        group.founder = bootstrap_node(cluster, &group, deadline).await;
        cluster
            .record(MetaCommand::CreateGroup(group), deadline)
            .await?;
        await_bootstrap(cluster, &[name], started, deadline).await
    })
}

/// Returns the voter that should bootstrap `group`. This is the requested node, unless that is
/// down and another voter is up. Once the choice is recorded, no other node may take over.
async fn bootstrap_node(cluster: &Cluster, group: &NewGroup, deadline: Instant) -> u64 {
    let (voters, requested) = (&group.voters, group.founder);
    // The meta group refuses a request for a node that is not a voter.
    if voters.len() > 1 && voters.contains(&requested) {
        for &node in voters.range(requested..).chain(voters.range(..requested)) {
            if cluster
                .monitor
                .refresh([node], halfway_to(deadline))
                .await
                .is_up(node)
            {
                return node;
            }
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
        let is_ready = |state: &MetaState| state.groups.get(name).is_some_and(|it| it.founded);
        let ready = cluster.wait_until(deadline, is_ready).await;
        ready.ok_or_else(|| cluster.progress.not_formed(started))?;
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
        let (names, started) = (Vec::from_iter(family.groups()), Instant::now());
        // The meta group's leader may not have this family in its settings.
        if cluster.spec.replication.contains_key(family.name()) {
            factors::declare(cluster).await?;
        }
        let is_formed = cluster.wait_until(deadline, |state| state.uid != 0).await;
        is_formed.ok_or_else(|| cluster.progress.not_formed(started))?;
        let state = cluster.current_state(deadline).await?;
        let missing = names.iter().filter(|it| !state.groups.contains_key(it));
        let missing = Vec::from_iter(missing.cloned());
        if !missing.is_empty() {
            let nodes = Vec::from_iter(state.admitted().map(|it| it.record.node));
            let table = cluster.monitor.refresh(nodes, halfway_to(deadline)).await;
            let groups = place(Inputs::new(&state, &table), &missing);
            let mut groups = groups.map_err(|nodes| ClusterError::NoMajority { nodes })?;
            let create = OperationCommand::Create(groups.clone());
            if !state.records_operations() || !record_if_fits(cluster, create, deadline).await? {
                // The last group comes first, because its number tells other nodes how many there
                // are.
                let last = Vec::from_iter(groups.pop());
                for groups in [last, groups] {
                    let commands = groups.into_iter().map(MetaCommand::CreateGroup);
                    record_all(cluster, commands.collect(), deadline).await?;
                }
            }
        }
        await_bootstrap(cluster, &names, started, deadline).await
    })
}

/// Records a command for many groups. Returns `false` if it does not fit into one log entry.
async fn record_if_fits(
    cluster: &Cluster,
    command: OperationCommand,
    deadline: Instant,
) -> Result<bool, ClusterError> {
    match cluster
        .record(MetaCommand::Operation(command), deadline)
        .await
    {
        Err(ClusterError::Meta(RequestError::TooLarge { .. })) => Ok(false),
        recorded => recorded.map(|_| true),
    }
}

/// Records that the groups that `is_chosen` selects are deleted, and waits until this node has applied
/// that. Returns their number.
pub(crate) fn delete<'a>(
    cluster: &'a Cluster,
    is_chosen: &'a (dyn Fn(&GroupName) -> bool + Sync),
    deadline: Instant,
) -> BoxFuture<'a, Result<usize, ClusterError>> {
    Box::pin(async move {
        let state = cluster.current_state(deadline).await?;
        // Include the IDs: after a lost response, a command may be applied again once the name
        // belongs to another group.
        let chosen = state.groups.iter().filter(|it| is_chosen(it.0));
        let mut groups = Vec::from_iter(chosen.map(|(name, record)| (name.clone(), record.id)));
        let count = groups.len();
        let retire = OperationCommand::Retire(groups.clone());
        let is_set = state.records_operations() && count > 1;
        if !is_set || !record_if_fits(cluster, retire, deadline).await? {
            // The last group goes last, because its number tells other nodes how many there are.
            let last = Vec::from_iter(groups.pop());
            for groups in [groups, last] {
                let commands = groups
                    .into_iter()
                    .map(|(group, id)| MetaCommand::RemoveGroup { group, id });
                record_all(cluster, commands.collect(), deadline).await?;
            }
        }
        // The caller's next operation may check the local state.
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
    let commands = stream::iter(commands).map(Ok);
    commands
        .try_for_each_concurrent(cluster.config().parallelism, record)
        .await
}
