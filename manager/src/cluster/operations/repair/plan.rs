//! Works out what a repair would do, without changing anything.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use tokio::time::Instant;

use super::backups::Unread;
use super::survey::{Connection, Findings, Obstacle, Survey};
use super::{backup_of, read_backup, refused, request};
use crate::cluster::Membership;
use crate::cluster::settings::oldest_protocol::switched_state;
use crate::data::backup::GroupHead;
use crate::data::config::STEP_TIMEOUT;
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
    let current = switched_state(cluster, at_most(deadline, STEP_TIMEOUT));
    let mut state = MetaState::clone(&*current.await?);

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
    let findings = survey_until_settled(&survey, deadline).await?;
    for lost in findings.lost {
        report.groups.push(lost.report);
    }
    for skipped in findings.skipped {
        report.skipped.insert(skipped.name, skipped.reason);
    }
    Ok(report)
}

/// Repeats `survey` until nothing speaks against a repair, or until waiting longer is pointless.
async fn survey_until_settled(
    survey: &Survey<'_>,
    deadline: Instant,
) -> Result<Findings, ClusterError> {
    let cluster = survey.cluster;
    // A replica may be opening.
    let mut patience = cluster.ask_deadline();
    loop {
        let findings = survey.run().await;
        let Some(reason) = objection(&findings) else {
            return Ok(findings);
        };
        // No fixed time is long enough for the links of a dead node to close, because their timeout
        // grows with the round-trip time. Keep waiting for as long as the node does not respond.
        if let Some(Connection { lost, .. }) = findings.connected {
            let table = cluster.monitor.refresh([lost], deadline).await;
            if !table.is_up(lost) {
                patience = cluster.ask_deadline();
            }
        }
        if Instant::now() >= patience.min(deadline) {
            return Err(refused(reason));
        }
        cluster.pause().await;
    }
}

/// Returns the reason why a repair should not begin now, if there is one.
fn objection(findings: &Findings) -> Option<String> {
    if let Some(Connection { lost, survivor }) = findings.connected {
        return Some(format!(
            "node {lost} is still connected to node {survivor}; stop it, or remove it instead"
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
