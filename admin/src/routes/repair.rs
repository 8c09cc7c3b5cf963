//! The route that repairs groups that have lost their majority.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use axum::Json;
use axum::extract::State;
use axum::extract::rejection::JsonRejection;
use axum::http::HeaderMap;
use quicraft_manager::GroupName;
use serde::{Deserialize, Serialize};

use super::context::Context;
use crate::Refusal;

/// A request to repair the cluster, or only to report what a repair would do.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Repair {
    nodes: BTreeSet<u64>,
    /// The path of a backup on this node.
    backup: Option<PathBuf>,
    /// For each group, the node whose failed replica may be deleted.
    #[serde(default)]
    delete: BTreeMap<GroupName, u64>,
    /// Whether to only report the plan. The field is required, so that omitting it cannot start a
    /// repair that loses writes.
    dry_run: bool,
}

#[derive(Serialize)]
pub(super) struct Response {
    nodes: BTreeSet<u64>,
    #[serde(flatten)]
    plan: Option<Plan>,
}

#[derive(Serialize)]
struct Plan {
    groups: Vec<LostGroup>,
    /// The groups that the repair cannot help now, each with the reason.
    skipped: BTreeMap<GroupName, String>,
    /// The ID of the operation that is already repairing this loss, or `null`.
    joins: Option<u64>,
    /// The whole report as a table.
    text: String,
}

#[derive(Serialize)]
struct LostGroup {
    group: GroupName,
    /// The node whose replica is used, or `null` if the backup is used or there is no copy.
    source: Option<u64>,
    last_index: Option<u64>,
    may_lose: String,
    /// The nodes whose replica is known to be wrong.
    outvoted: BTreeSet<u64>,
    /// The node whose failed replica is deleted, or `null`.
    failed: Option<u64>,
}

pub(super) async fn repair(
    State(context): State<Context>,
    headers: HeaderMap,
    body: Result<Json<Repair>, JsonRejection>,
) -> Result<Json<Response>, Refusal> {
    let Json(Repair {
        nodes,
        backup,
        delete,
        dry_run,
    }) = body?;
    let manager = &context.manager;
    let options = context.change_options(&headers)?;
    if !dry_run {
        Box::pin(manager.repair_deleting(nodes.clone(), backup.as_deref(), &delete, &options))
            .await?;
        return Ok(Json(Response { nodes, plan: None }));
    }
    let report = Box::pin(manager.plan_repair(&nodes, backup.as_deref(), options.deadline)).await?;
    let groups = report
        .groups
        .iter()
        .map(|group| LostGroup {
            group: group.name.clone(),
            source: group.chosen.and_then(|copy| copy.node),
            last_index: group.chosen.map(|copy| copy.last_index),
            may_lose: group.loss.to_string(),
            outvoted: group.outvoted.clone(),
            failed: group.failed,
        })
        .collect();
    let plan = Plan {
        groups,
        skipped: report.skipped.clone(),
        joins: report.joins,
        text: report.to_string(),
    };
    Ok(Json(Response {
        nodes,
        plan: Some(plan),
    }))
}
