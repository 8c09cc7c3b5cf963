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
//! A repair is final. It cannot be cancelled. A new request joins the running repair if that repair
//! already covers all of the request's nodes. Only the loss of more nodes begins a new operation,
//! which keeps the backup, and waits for the takeovers that the earlier repair has started (see
//! [`RepairService`]). Each group is decided separately. A repair fails only if the operator has to
//! accept a greater loss than the [`plan`] has shown, because the backup is gone or further
//! replicas have failed.

mod backups;
pub(crate) mod messages;
mod plan;
mod service;
mod survey;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use bytes::Bytes;
use futures_util::future::join_all;
use tokio::time::Instant;

use self::backups::Unread;
use self::messages::TakeOver;
pub(crate) use self::plan::plan;
use self::plan::{SlowBackup, plan_within};
pub(crate) use self::service::RepairService;
use self::service::TakeOverError;
use self::survey::{Findings, LostGroup, Obstacle, Survey, intact_replica};
use super::change::{Change, ChangeOptions, match_record};
use crate::GroupName;
use crate::cluster::{Cluster, Membership};
use crate::data::backup::GroupHead;
use crate::data::config::STEP_TIMEOUT;
use crate::data::data_loss::GroupRecovery;
use crate::data::error::ClusterError;
use crate::data::meta::{GroupRole, MetaCommand, MetaState};
use crate::data::operations::{Intent, OperationCommand, Outcome};
use crate::group::NewestLogs;
use crate::node::many::each_group;
use crate::requests::control::{at_most, method};

fn refused(reason: impl ToString) -> ClusterError {
    ClusterError::NotRepaired {
        reason: reason.to_string(),
    }
}

/// Returns the request to repair the loss of `nodes` with the file `backup` on this node.
fn request(
    cluster: &Cluster,
    nodes: &BTreeSet<u64>,
    backup: Option<&Path>,
) -> Result<Intent, ClusterError> {
    if nodes.is_empty() {
        return Err(refused("no lost node was named"));
    }
    let backup = match backup {
        Some(path) => Some((cluster.me(), absolute_text(path)?)),
        None => None,
    };
    Ok(Intent::Repair {
        nodes: nodes.clone(),
        backup,
    })
}

/// Returns `path` in the form in which the meta group records it.
fn absolute_text(path: &Path) -> Result<String, ClusterError> {
    let absolute = std::path::absolute(path).map_err(refused)?;
    absolute
        .into_os_string()
        .into_string()
        .map_err(|_| refused(format!("the path {} is not UTF-8", path.display())))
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
    let deadline = Instant::now() + cluster.config().change_timeout;
    if node == cluster.me() {
        return membership.repairs.backup_contents(id, deadline).await;
    }
    cluster
        .ask(node, method::BACKUP_CONTENTS, &id, deadline)
        .await
        .map_err(|error| Unread::received(node, &error))
}

/// Records a repair or joins the one in progress, and carries it out. `deletions` maps a group to
/// the node whose failed replica the repair may delete.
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
    // No ID exceeds `u64::MAX`, so only a repair that is still running can match.
    if state.operations.begun(u64::MAX, &request).is_none() {
        // Do not wait for a large backup here. It is verified after the repair has been recorded.
        let plan = plan_within(
            membership,
            &nodes,
            path,
            options.deadline,
            SlowBackup::LeaveOut,
        );
        for group in Box::pin(plan).await?.groups {
            // Delete only the replicas that the operator has accepted. Another replica may have
            // failed since the operator saw the plan.
            if group.failed == deletions.get(&group.name).copied() {
                rebuild_failed_replica(membership, group, options).await?;
            }
        }
    }
    drop(state);

    loop {
        let mut change = membership.change(cluster.me(), options);
        let state = change.current_state().await?;
        let id = change
            .begin(&state.with_running_repair(request.clone()))
            .await?;
        let result = Box::pin(membership.resume(id, options)).await;
        // If a repair of more nodes has cancelled and replaced this one, loop to join that repair.
        if cluster.meta.state().operations.outcome(id) != Some(&Outcome::Cancelled) {
            return result;
        }
    }
}

/// Records a rebuild of the group's failed replica, which permits the deletion of that replica.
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
        // Ignore a refusal. The repair later reports that it cannot help this group.
        Err(ClusterError::Refused(_)) => Ok(()),
        recorded => recorded.map(drop),
    }
}

/// Carries out the repair `intent`, resuming after the steps that are already done.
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
        backup_node: backup_of(intent).map(|&(node, _)| node),
    };
    loop {
        let state = change.current_state().await?;
        if state.operations.get(id).is_none() {
            return Ok(());
        }
        let progress = match Box::pin(repair.attempt(&state, change.options)).await {
            Ok(()) => return Ok(()),
            Err(unfinished) => unfinished.to_string(),
        };
        change.report(format_args!("{progress}"));
        if Instant::now() >= change.options.deadline {
            return Err(ClusterError::RepairUnfinished { progress });
        }
        cluster.pause().await;
    }
}

/// The reason why an attempt has not finished a repair.
#[derive(Debug, thiserror::Error)]
enum Unfinished {
    /// The backup is still being read, or is unusable.
    #[error(transparent)]
    Backup(#[from] Unread),
    /// The sources could not be recorded, or a group does not match its record yet.
    #[error(transparent)]
    Cluster(#[from] ClusterError),
    #[error("node {node} has not taken over its groups: {error}")]
    NotTakenOver { node: u64, error: TakeOverError },
    #[error("the groups are electing their leaders")]
    Electing,
    /// The survey has skipped a group for now, for this reason.
    #[error("{0}")]
    Skipped(String),
    /// The survey has skipped a group for good, for this reason.
    #[error("not every group could be repaired: {0}")]
    Failed(String),
}

/// The groups that one node has to take over.
#[derive(Default)]
struct Assignment {
    /// The position at which each replica was inspected, by group ID.
    positions: BTreeMap<u64, Bytes>,
    newest: BTreeMap<u64, NewestLogs>,
}

/// A repair that this node is carrying out.
struct Repair<'a> {
    membership: &'a Membership,
    cluster: &'a Cluster,
    id: u64,
    /// The node that has the operator's backup.
    backup_node: Option<u64>,
}

impl Repair<'_> {
    /// Takes the steps that are possible now. Unless the repair is done, returns what it waits for.
    async fn attempt(&self, state: &MetaState, options: &ChangeOptions) -> Result<(), Unfinished> {
        let repairs = &self.membership.repairs;
        let survey = Survey {
            cluster: self.cluster,
            local: repairs,
            state,
            is_final: true,
            backup: &[],
        };
        let mut findings = survey.run().await;

        let lacks_source = |group: &LostGroup| self.source_of(state, group).is_none();
        if findings.lost.iter().any(lacks_source) {
            if let Some(node) = self.backup_node {
                let backup = match read_backup(self.membership, self.id, node).await {
                    Ok(backup) => backup,
                    Err(unread) => return Err(repairs.give_up_on(self.id, unread).await.into()),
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
            return Err(Unfinished::Electing);
        }
        if let Some(reason) = findings.reason_for(Obstacle::Passing) {
            return Err(Unfinished::Skipped(reason));
        }

        // Make the other groups match their records even while a skipped group waits for a node.
        let matched = self.match_records(state, &findings, options).await;
        if let Some(reason) = findings.reason_for(Obstacle::NodeDown) {
            return Err(Unfinished::Skipped(reason));
        }
        matched?;

        if let Some(reason) = findings.reason_for(Obstacle::Failed) {
            let failed = Unfinished::Failed(reason);
            repairs.fail(self.id, failed.to_string()).await;
            return Err(failed);
        }
        Ok(())
    }

    /// Returns the source that this repair has recorded for `group`.
    fn source_of(&self, state: &MetaState, group: &LostGroup) -> Option<u64> {
        let repaired = state.operations.repaired.get(&group.id)?;
        if repaired.operation != self.id {
            return None;
        }
        Some(repaired.source)
    }

    /// Records the node from which each of the `lost` groups continues.
    async fn choose_sources(
        &self,
        state: &MetaState,
        lost: &[LostGroup],
    ) -> Result<(), ClusterError> {
        let sources = lost.iter().filter_map(|group| {
            let source = match group.report.chosen {
                Some(copy) => copy.node.or(self.backup_node)?,
                // A group without any copy starts empty on its first voter.
                None => *state.groups.get(&group.report.name)?.voters.first()?,
            };
            Some((group.id, source))
        });
        let command = MetaCommand::Operation(OperationCommand::Continue {
            id: self.id,
            sources: sources.collect(),
        });
        self.cluster
            .record_and_apply(command, self.cluster.ask_deadline())
            .await
    }

    /// Asks the source of each lost group to take the group over. Skips a group if the source's
    /// replica is not running yet, or if a failed replica still has to be deleted.
    async fn take_over(&self, lost: &[LostGroup]) -> Result<(), Unfinished> {
        let state = self.cluster.meta.state();
        let mut assignments = BTreeMap::<u64, Assignment>::new();
        for group in lost {
            if group.report.failed.is_none()
                && let Some(source) = self.source_of(&state, group)
                && let Some(position) = group.positions.get(&source)
            {
                let assignment = assignments.entry(source).or_default();
                assignment.positions.insert(group.id, position.clone());
                assignment.newest.insert(group.id, group.newest.clone());
            }
        }

        let deadline = Instant::now() + STEP_TIMEOUT;
        let mut requests = Vec::new();
        for (node, assignment) in assignments {
            requests.push(self.ask_to_take_over(node, assignment, deadline));
        }
        join_all(requests).await.into_iter().collect()
    }

    async fn ask_to_take_over(
        &self,
        node: u64,
        assignment: Assignment,
        deadline: Instant,
    ) -> Result<(), Unfinished> {
        let Assignment { positions, newest } = assignment;
        let request = TakeOver {
            operation: self.id,
            positions,
        };
        let result = if node == self.cluster.me() {
            self.membership.repairs.take_over(request, newest).await
        } else {
            request
                .send(&newest, self.cluster, node, deadline)
                .await
                .map_err(TakeOverError::Request)
        };
        result.map_err(|error| Unfinished::NotTakenOver { node, error })
    }

    /// Removes the lost nodes from every group, and gives the survivors their roles back.
    async fn match_records(
        &self,
        state: &MetaState,
        findings: &Findings,
        options: &ChangeOptions,
    ) -> Result<(), ClusterError> {
        let cluster = self.cluster;
        let replicas = &self.membership.replicas;
        let mut options = options.clone();
        options.deadline = at_most(options.deadline, STEP_TIMEOUT);
        let options = &options;

        let skipped: BTreeSet<_> = findings.skipped.iter().map(|group| &group.name).collect();
        let names = state
            .groups
            .keys()
            .filter(|name| !skipped.contains(name) && !cluster.progress.is_unused(state, name))
            .map(|name| (name.clone(), name.clone()))
            .collect();
        let matched = each_group(names, cluster.config().parallelism, |name| async move {
            // Leave moving replicas to the controller. The repair must not wait for a move, because
            // a move cannot finish while its source is outvoted.
            let is_moving = |node| state.is_moving(&name, node) && state.is_joining_or_member(node);
            let rebuilt = match state.operations.rebuild_in(&name) {
                Some(&Intent::Rebuild { node, .. }) => Some(node),
                _ => None,
            };
            let is_chosen = |node, _| !is_moving(node) && rebuilt != Some(node);
            Ok(match_record(cluster, replicas, &name, options, is_chosen).await)
        });

        for group in matched.await {
            if let Ok(Err(error)) = group.result {
                return Err(error);
            }
        }
        Ok(())
    }
}
