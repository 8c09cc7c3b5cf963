//! Works out what a repair would do, without changing anything.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use tokio::time::Instant;

use super::backups::Unread;
use super::survey::{Findings, Obstacle, Survey};
use super::{NOT_SWITCHED, backup_of, read_backup, refused, request};
use crate::cluster::Membership;
use crate::data::backup::GroupHead;
use crate::data::data_loss::RepairReport;
use crate::data::error::ClusterError;
use crate::data::meta::MetaState;
use crate::data::operations::Intent;
use crate::requests::control::at_most;

/// Returns what a repair would do now, or the reason why it cannot be carried out.
pub(crate) async fn plan(
    membership: &Membership,
    nodes: &BTreeSet<u64>,
    backup: Option<&Path>,
    deadline: Instant,
) -> Result<RepairReport, ClusterError> {
    plan_within(membership, nodes, backup, deadline, true).await
}

/// Works like [`plan`]. Unless it `needs_backup`, it leaves out a backup that takes long to read.
pub(super) async fn plan_within(
    membership: &Membership,
    nodes: &BTreeSet<u64>,
    backup: Option<&Path>,
    deadline: Instant,
    needs_backup: bool,
) -> Result<RepairReport, ClusterError> {
    let cluster = &*membership.cluster;
    let current = cluster.current_state(at_most(deadline, cluster.config().step_timeout));
    let mut state = MetaState::clone(&*current.await?);
    if !state.records_operations() {
        return Err(refused(NOT_SWITCHED));
    }
    let request = request(cluster, nodes, backup)?;
    let running = state.operations.repair().cloned();
    let joins = running.as_ref().filter(|it| it.intent.includes(&request));
    let intent = joins.map_or_else(
        || state.with_running_repair(request),
        |it| it.intent.clone(),
    );
    let mut report = RepairReport {
        lost: nodes.clone(),
        groups: Vec::new(),
        skipped: BTreeMap::new(),
        joins: joins.map(|it| it.id),
        backup: backup_of(&intent).cloned(),
    };
    if joins.is_some() {
        return Ok(report);
    }
    state.remove_lost(nodes)?;
    let read_by = if needs_backup {
        deadline
    } else {
        deadline.min(cluster.ask_deadline())
    };
    let backup = match contents(membership, &intent, &state, read_by).await {
        Ok(heads) => heads,
        Err(Unread::Unusable(reason)) => return Err(refused(reason)),
        Err(Unread::Pending(progress)) if needs_backup => {
            return Err(ClusterError::ReadingBackup { progress });
        }
        Err(Unread::Pending(_)) => Vec::new(),
    };
    let survey = Survey {
        cluster,
        local: &membership.repairs,
        state: &state,
        is_final: false,
        backup: &backup,
    };
    // A replica may be opening, and a link to a node that has just died needs a moment to end.
    let patience = deadline.min(cluster.ask_deadline());
    let mut findings = survey.run().await;
    while let Some(reason) = objection(&findings) {
        if Instant::now() >= patience {
            return Err(refused(reason));
        }
        cluster.pause().await;
        findings = survey.run().await;
    }
    report
        .groups
        .extend(findings.lost.into_iter().map(|it| it.report));
    report
        .skipped
        .extend(findings.skipped.into_iter().map(|it| (it.name, it.reason)));
    Ok(report)
}

/// Returns the reason why a repair should not begin now, if there is one.
fn objection(findings: &Findings) -> Option<String> {
    if let Some((node, peer)) = findings.connected {
        return Some(format!(
            "node {node} is not lost, because node {peer} reaches it; remove it instead"
        ));
    }
    // A repair that could only wait was probably given an incomplete list of nodes.
    let waits = findings
        .reason_for(Obstacle::NodeDown)
        .filter(|_| findings.lost.is_empty());
    findings.reason_for(Obstacle::Passing).or(waits)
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
    let (cluster, backups) = (&membership.cluster, &membership.repairs.backups);
    match state.operations.repair().filter(|_| *node != cluster.me()) {
        // Only the repair in progress can have named a file on another node.
        Some(running) => read_backup(membership, running.id, *node).await,
        None => Ok(backups.open(cluster, path, deadline).await?.heads.clone()),
    }
}
