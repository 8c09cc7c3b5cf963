//! Removes lost nodes, and continues the groups that have no majority without them, while all other
//! groups keep serving.
//!
//! 1. The meta group removes the lost nodes. Every survivor then refuses them, so they can no longer
//!    change a surviving replica.
//! 2. A [`survey`] finds the lost groups, and the most recent copy of each.
//! 3. The meta group records one source for each lost group, so that two nodes that carry out the
//!    repair cannot choose two. The source makes itself the group's only voter.
//! 4. Every group is made to match its record, which brings the other survivors back.
//!
//! A repair is final. It cannot be cancelled, and a request that names no further node joins it. Only
//! the loss of more nodes begins a new operation, which keeps the backup, and which waits for the
//! takeovers that the earlier one has started (see [`RepairService`]). Each group is decided
//! separately. A repair fails only if the operator has to accept a greater loss than the [`plan`] has
//! shown, because the backup is gone or further replicas have failed.

mod backups;
pub(crate) mod messages;
mod plan;
mod service;
mod survey;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use futures_util::future::join_all;
use tokio::time::Instant;

use self::backups::Unread;
use self::messages::TakeOver;
pub(crate) use self::plan::plan;
use self::plan::plan_within;
pub(crate) use self::service::RepairService;
use self::survey::{Findings, LostGroup, Obstacle, Survey, intact_replica};
use super::change::{Change, ChangeOptions, match_record};
use crate::GroupName;
use crate::cluster::{Cluster, Membership};
use crate::data::backup::GroupHead;
use crate::data::data_loss::GroupRecovery;
use crate::data::error::ClusterError;
use crate::data::meta::{GroupRole, MetaCommand, MetaState};
use crate::data::operations::{Intent, OperationCommand, Outcome};
use crate::node::many::each_group;
use crate::requests::control::{at_most, method};

const NOT_SWITCHED: &str = "the cluster has not switched to protocol version 7; recover it instead";

fn refused(reason: impl ToString) -> ClusterError {
    let reason = reason.to_string();
    ClusterError::NotRepaired { reason }
}

/// Returns the request to repair the loss of `nodes` with the file `backup` on this node.
fn request(
    cluster: &Cluster,
    nodes: &BTreeSet<u64>,
    backup: Option<&Path>,
) -> Result<Intent, ClusterError> {
    let located = |path: &Path| {
        let absolute = std::path::absolute(path).map_err(refused)?;
        match absolute.into_os_string().into_string() {
            Ok(text) => Ok((cluster.me(), text)),
            Err(_) => Err(refused(format!("the path {} is not UTF-8", path.display()))),
        }
    };
    if nodes.is_empty() {
        return Err(refused("no lost node was named"));
    }
    Ok(Intent::Repair {
        nodes: nodes.clone(),
        backup: backup.map(located).transpose()?,
    })
}

/// Returns the backup of a repair: the node that has the file, and its path.
const fn backup_of(intent: &Intent) -> Option<&(u64, String)> {
    match intent {
        Intent::Repair { backup, .. } => backup.as_ref(),
        _ => None,
    }
}

/// Returns the groups in the backup of the repair `id`, which is a file on `node`.
async fn read_backup(
    membership: &Membership,
    id: u64,
    node: u64,
) -> Result<Vec<GroupHead>, Unread> {
    let cluster = &membership.cluster;
    // A node of version 0.1.4 responds only after it has read the whole file.
    let deadline = Instant::now() + cluster.config().change_timeout;
    if node == cluster.me() {
        return membership.repairs.backup_contents(id, deadline).await;
    }
    let asked = cluster.ask(node, method::BACKUP_CONTENTS, &id, deadline);
    asked.await.map_err(|error| Unread::received(node, error))
}

/// Records a repair or joins the one in progress, and carries it out. `deletions` has the failed
/// replicas that it may delete.
pub(crate) async fn repair(
    membership: &Membership,
    nodes: BTreeSet<u64>,
    path: Option<&Path>,
    deletions: &BTreeMap<GroupName, u64>,
    options: &ChangeOptions,
) -> Result<(), ClusterError> {
    let cluster = &*membership.cluster;
    let request = request(cluster, &nodes, path)?;
    let state = cluster.meta.state();
    if state.operations.begun(u64::MAX, &request).is_none() {
        // A large backup is verified after the repair has been recorded.
        let plan = plan_within(membership, &nodes, path, options.deadline, false);
        for group in Box::pin(plan).await?.groups {
            // A replica may have failed since the plan that the operator has accepted.
            if group.failed == deletions.get(&group.name).copied() {
                rebuild_failed_replica(membership, group, options).await?;
            }
        }
    }
    drop(state);
    loop {
        let mut change = membership.change(cluster.me(), options);
        let state = change.current_state().await?;
        change
            .begin(&state.with_running_repair(request.clone()))
            .await?;
        let Some(id) = change.operation else {
            return Err(refused(NOT_SWITCHED));
        };
        let result = Box::pin(membership.resume(id, options)).await;
        // A repair of more nodes has replaced this one, so follow that.
        if cluster.meta.state().operations.outcome(id) != Some(&Outcome::Cancelled) {
            return result;
        }
    }
}

/// Records the rebuild of the replica that a plan gives up, which permits its deletion.
async fn rebuild_failed_replica(
    membership: &Membership,
    group: GroupRecovery,
    options: &ChangeOptions,
) -> Result<(), ClusterError> {
    let (Some(node), Some(source)) = (group.failed, intact_replica(&group)) else {
        return Ok(());
    };
    let role = membership.cluster.meta.state().role_in(&group.name, node);
    let intent = Intent::Rebuild {
        group: group.name,
        node,
        role: role.unwrap_or(GroupRole::Voter),
        source,
        is_trusted: false,
    };
    match membership.change(node, options).begin(&intent).await {
        // The repair then reports that it cannot help this group.
        Err(ClusterError::Refused(_)) => Ok(()),
        recorded => recorded,
    }
}

/// Carries out the repair `intent`, from wherever it has got to.
pub(super) async fn carry_out(
    membership: &Membership,
    change: Change<'_>,
    intent: &Intent,
) -> Result<(), ClusterError> {
    let Some(id) = change.operation else {
        return Ok(());
    };
    let cluster = change.cluster;
    let repair = Repair {
        membership,
        cluster,
        id,
        backup_node: backup_of(intent).map(|it| it.0),
    };
    loop {
        let state = change.current_state().await?;
        if state.operations.get(id).is_none() {
            return Ok(());
        }
        let Err(progress) = Box::pin(repair.attempt(&state, change.options)).await else {
            return Ok(());
        };
        change.report(format_args!("{progress}"));
        if Instant::now() >= change.options.deadline {
            return Err(ClusterError::RepairUnfinished { progress });
        }
        cluster.pause().await;
    }
}

struct Repair<'a> {
    membership: &'a Membership,
    cluster: &'a Cluster,
    id: u64,
    /// The node that has the operator's backup.
    backup_node: Option<u64>,
}

impl Repair<'_> {
    /// Takes the steps that are possible now. Unless the repair is done, returns what it waits for.
    async fn attempt(&self, state: &MetaState, options: &ChangeOptions) -> Result<(), String> {
        let survey = Survey {
            cluster: self.cluster,
            local: &self.membership.repairs,
            state,
            is_final: true,
            backup: &[],
        };
        let mut findings = survey.run().await;
        let is_new = |group: &LostGroup| self.source_of(state, group).is_none();
        if findings.lost.iter().any(is_new) {
            if let Some(node) = self.backup_node {
                let backup = match read_backup(self.membership, self.id, node).await {
                    Ok(backup) => backup,
                    Err(unread) => {
                        return Err(self.membership.repairs.give_up_on(self.id, unread).await);
                    }
                };
                let survey = Survey {
                    backup: &backup,
                    ..survey
                };
                findings = survey.run().await;
            }
            self.choose_sources(state, &findings.lost).await?;
        }
        if !findings.lost.is_empty() {
            self.take_over(&findings.lost).await?;
            return Err("the groups are electing their leaders".to_owned());
        }
        findings.reason_for(Obstacle::Passing).map_or(Ok(()), Err)?;
        let matched = self.match_records(state, &findings, options).await;
        findings
            .reason_for(Obstacle::NodeDown)
            .map_or(matched, Err)?;
        match findings.reason_for(Obstacle::Failed) {
            Some(reason) => {
                let reason = format!("not every group could be repaired: {reason}");
                Err(self.membership.repairs.fail(self.id, reason).await)
            }
            None => Ok(()),
        }
    }

    fn source_of(&self, state: &MetaState, group: &LostGroup) -> Option<u64> {
        let repaired = state.operations.repaired.get(&group.id)?;
        (repaired.operation == self.id).then_some(repaired.source)
    }

    async fn choose_sources(&self, state: &MetaState, lost: &[LostGroup]) -> Result<(), String> {
        let sources = lost.iter().filter_map(|group| {
            let source = match group.report.chosen {
                Some(copy) => copy.node.or(self.backup_node)?,
                None => *state.groups.get(&group.report.name)?.voters.first()?,
            };
            Some((group.id, source))
        });
        let (id, sources) = (self.id, sources.collect());
        let command = MetaCommand::Operation(OperationCommand::Continue { id, sources });
        let recorded = self
            .cluster
            .record_and_apply(command, self.cluster.ask_deadline());
        recorded.await.map_err(|error| error.to_string())
    }

    /// Asks the source of each lost group to take it over, if its replica is running by now, and the
    /// replica that the group gives up is gone.
    async fn take_over(&self, lost: &[LostGroup]) -> Result<(), String> {
        let (cluster, state) = (self.cluster, self.cluster.meta.state());
        let mut requests = BTreeMap::<_, (BTreeMap<_, _>, BTreeMap<_, _>)>::new();
        for group in lost.iter().filter(|it| it.report.failed.is_none()) {
            if let Some(source) = self.source_of(&state, group)
                && let Some(position) = group.positions.get(&source)
            {
                let (positions, newest) = requests.entry(source).or_default();
                positions.insert(group.id, position.clone());
                newest.insert(group.id, group.newest.clone());
            }
        }
        let deadline = Instant::now() + cluster.config().step_timeout;
        let asked = requests
            .into_iter()
            .map(|(node, (positions, newest))| async move {
                let request = TakeOver {
                    operation: self.id,
                    positions,
                };
                let taken = match node == cluster.me() {
                    true => self.membership.repairs.take_over(request, newest).await,
                    false => request.send(&newest, cluster, node, deadline).await,
                };
                taken.map_err(|error| format!("node {node} has not taken over its groups: {error}"))
            });
        join_all(Vec::from_iter(asked)).await.into_iter().collect()
    }

    /// Removes the lost nodes from every group, and gives the survivors their roles back.
    async fn match_records(
        &self,
        state: &MetaState,
        findings: &Findings,
        options: &ChangeOptions,
    ) -> Result<(), String> {
        let (cluster, mut options) = (self.cluster, options.clone());
        options.deadline = at_most(options.deadline, cluster.config().step_timeout);
        let skipped = BTreeSet::from_iter(findings.skipped.iter().map(|it| &it.name));
        let names = state
            .groups
            .keys()
            .filter(|it| !skipped.contains(it) && !cluster.progress.is_unused(state, it));
        let names = names.map(|name| (name.clone(), name.clone())).collect();
        let (replicas, options) = (&self.membership.replicas, &options);
        let matched = each_group(names, cluster.config().parallelism, |name| async move {
            // The controller finishes a move, which cannot be done while its source is outvoted.
            let is_moving = |node| state.is_moving(&name, node) && state.stays(node);
            let rebuild = state.operations.rebuild_in(&name);
            let is_rebuilt =
                |it| matches!(rebuild, Some(&Intent::Rebuild { node, .. }) if node == it);
            let is_chosen = |node, _| !is_moving(node) && !is_rebuilt(node);
            Ok(match_record(cluster, replicas, &name, options, is_chosen).await)
        });
        let mut errors = matched
            .await
            .into_iter()
            .filter_map(|it| it.result.ok()?.err());
        errors.next().map_or(Ok(()), |error| Err(error.to_string()))
    }
}
