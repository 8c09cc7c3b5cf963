//! Works out what a repair would do, without changing anything.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use tokio::time::Instant;

use super::backups::Unread;
use super::survey::{Connection, Findings, Obstacle, Survey};
use super::{NOT_SWITCHED, backup_of, read_backup, refused, request};
use crate::cluster::Membership;
use crate::data::backup::GroupHead;
use crate::data::data_loss::RepairReport;
use crate::data::error::ClusterError;
use crate::data::meta::MetaState;
use crate::data::operations::Intent;
use crate::requests::control::at_most;

/// What a plan does about a backup that takes long to read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SlowBackup {
    /// Waits for the backup, and fails if it is not verified by the deadline.
    Await,
    /// Plans without the backup.
    LeaveOut,
}

/// Returns what a repair would do now, or the reason why it cannot be carried out.
pub(crate) async fn plan(
    membership: &Membership,
    nodes: &BTreeSet<u64>,
    backup: Option<&Path>,
    deadline: Instant,
) -> Result<RepairReport, ClusterError> {
    plan_within(membership, nodes, backup, deadline, SlowBackup::Await).await
}

/// Works like [`plan`], but can leave out a backup that takes long to read.
pub(super) async fn plan_within(
    membership: &Membership,
    nodes: &BTreeSet<u64>,
    backup: Option<&Path>,
    deadline: Instant,
    slow_backup: SlowBackup,
) -> Result<RepairReport, ClusterError> {
    let cluster = &*membership.cluster;
    let current = cluster.current_state(at_most(deadline, cluster.config().step_timeout));
    let mut state = MetaState::clone(&*current.await?);
    if !state.records_operations() {
        return Err(refused(NOT_SWITCHED));
    }

    let request = request(cluster, nodes, backup)?;
    let joined = state
        .operations
        .repair()
        .filter(|running| running.intent.includes(&request));
    let intent = match joined {
        Some(running) => running.intent.clone(),
        None => state.with_running_repair(request),
    };
    let mut report = RepairReport {
        lost: nodes.clone(),
        groups: Vec::new(),
        skipped: BTreeMap::new(),
        joins: joined.map(|running| running.id),
        backup: backup_of(&intent).cloned(),
    };
    if report.joins.is_some() {
        return Ok(report);
    }

    state.remove_lost(nodes)?;
    let read_by = match slow_backup {
        SlowBackup::Await => deadline,
        SlowBackup::LeaveOut => deadline.min(cluster.ask_deadline()),
    };
    let backup = match contents(membership, &intent, &state, read_by).await {
        Ok(heads) => heads,
        Err(Unread::Unusable(reason)) => return Err(refused(reason)),
        Err(Unread::Pending(progress)) => match slow_backup {
            SlowBackup::Await => return Err(ClusterError::ReadingBackup { progress }),
            SlowBackup::LeaveOut => Vec::new(),
        },
    };

    let survey = Survey {
        cluster,
        local: &membership.repairs,
        state: &state,
        is_final: false,
        backup: &backup,
    };
    // Repeat the survey for a while before refusing, because a replica may be opening, and a link
    // to a node that has just died takes a moment to close.
    let patience = deadline.min(cluster.ask_deadline());
    let mut findings = survey.run().await;
    while let Some(reason) = objection(&findings) {
        if Instant::now() >= patience {
            return Err(refused(reason));
        }
        cluster.pause().await;
        findings = survey.run().await;
    }

    for lost in findings.lost {
        report.groups.push(lost.report);
    }
    for skipped in findings.skipped {
        report.skipped.insert(skipped.name, skipped.reason);
    }
    Ok(report)
}

/// Returns the reason why a repair should not begin now, if there is one.
fn objection(findings: &Findings) -> Option<String> {
    if let Some(Connection { lost, survivor }) = findings.connected {
        return Some(format!(
            "node {lost} is still connected to node {survivor}; if node {lost} has just failed, \
             try again in a few seconds, and if it is running, remove it instead"
        ));
    }
    if let Some(reason) = findings.reason_for(Obstacle::Passing) {
        return Some(reason);
    }
    // Refuse a repair that would only wait for a node that is down, because the list of lost nodes
    // is probably incomplete.
    if findings.lost.is_empty() {
        return findings.reason_for(Obstacle::NodeDown);
    }
    None
}

/// Returns the groups in the backup of `intent`, waiting for them until `deadline`.
async fn contents(
    membership: &Membership,
    intent: &Intent,
    state: &MetaState,
    deadline: Instant,
) -> Result<Vec<GroupHead>, Unread> {
    let Some((node, path)) = backup_of(intent) else {
        return Ok(Vec::new());
    };
    let cluster = &membership.cluster;
    // Only the repair in progress can have named a file on another node.
    if *node != cluster.me()
        && let Some(running) = state.operations.repair()
    {
        return read_backup(membership, running.id, *node).await;
    }
    let file = membership
        .repairs
        .backups
        .open(cluster, path, deadline)
        .await?;
    Ok(file.heads.clone())
}
