//! The routes for replication factors, rebalancing, release switches and comparisons.

use std::collections::{BTreeMap, BTreeSet};

use axum::Json;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode};
use quicraft_manager::replication::Rebalancing;
use quicraft_manager::{Comparison, GroupName, GroupResult, GroupSelection};
use serde::{Deserialize, Serialize};

use super::context::{Body, Context, LONG_TIMEOUT, SHORT_TIMEOUT};
use crate::{Refusal, deadline_of, one_line};

/// A request to set the replication factor of a family of groups.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Factor {
    family: String,
    replicas: usize,
}

pub(super) async fn set_factor(
    State(Context { manager, .. }): State<Context>,
    headers: HeaderMap,
    body: Body<Factor>,
) -> Result<Json<Rebalancing>, Refusal> {
    let Json(Factor { family, replicas }) = body?;
    let state = manager.cluster_state()?;
    // A factor cannot be removed, so do not record one for a misspelled name.
    let is_known = state.groups.keys().any(|name| name.family() == family);
    if !is_known {
        let error = format!("the cluster has no groups named {family:?}");
        return Err(Refusal::new(StatusCode::NOT_FOUND, error));
    }
    let deadline = deadline_of(&headers, SHORT_TIMEOUT)?;
    manager.set_replication(&family, replicas, deadline).await?;
    Ok(Json(manager.rebalancing()?))
}

/// A request to pause or resume rebalancing.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Pause {
    paused: bool,
}

pub(super) async fn pause(
    State(Context { manager, .. }): State<Context>,
    headers: HeaderMap,
    body: Body<Pause>,
) -> Result<Json<Rebalancing>, Refusal> {
    let Json(Pause { paused }) = body?;
    let deadline = deadline_of(&headers, SHORT_TIMEOUT)?;
    manager.pause_rebalancing(paused, deadline).await?;
    Ok(Json(manager.rebalancing()?))
}

/// A request to postpone the switch to a new release, or to activate that release.
#[derive(Deserialize)]
#[serde(tag = "action", rename_all = "lowercase")]
pub(super) enum Switch {
    Hold,
    Activate,
}

#[derive(Serialize)]
pub(super) struct Switched {
    active: u64,
}

pub(super) async fn release(
    State(Context { manager, .. }): State<Context>,
    headers: HeaderMap,
    body: Body<Switch>,
) -> Result<Json<Switched>, Refusal> {
    let deadline = deadline_of(&headers, SHORT_TIMEOUT)?;
    let Json(switch) = body?;
    let active = match switch {
        Switch::Hold => manager.hold_release(deadline).await?,
        Switch::Activate => manager.activate_release(deadline).await?,
    };
    Ok(Json(Switched { active }))
}

/// The result of comparing the replicas of one group.
#[derive(Serialize)]
pub(super) struct Compared {
    group: GroupName,
    /// The nodes whose replicas were compared.
    compared: Vec<u64>,
    /// The nodes whose replicas differ from the majority, or from each other if there is none.
    differing: BTreeSet<u64>,
    /// The nodes that provided no digest, each with the reason.
    skipped: BTreeMap<u64, String>,
    /// The reason why the group could not be compared.
    #[serde(skip_serializing_if = "Option::is_none")]
    problem: Option<String>,
}

impl Compared {
    fn new(GroupResult { group, result, .. }: GroupResult<Comparison>) -> Self {
        match result {
            Ok(comparison) => Self {
                group,
                compared: comparison.digests.keys().copied().collect(),
                differing: comparison.differing(),
                skipped: comparison.skipped,
                problem: None,
            },
            Err(error) => Self {
                group,
                compared: Vec::new(),
                differing: BTreeSet::new(),
                skipped: BTreeMap::new(),
                problem: Some(one_line(&error)),
            },
        }
    }

    fn is_empty(&self) -> bool {
        self.compared.is_empty() && self.skipped.is_empty() && self.problem.is_none()
    }
}

pub(super) async fn compare(
    State(Context { manager, .. }): State<Context>,
    headers: HeaderMap,
) -> Result<Json<Vec<Compared>>, Refusal> {
    let deadline = deadline_of(&headers, LONG_TIMEOUT)?;
    // Select all groups by name. With `GroupSelection::All`, the `meta` group would have a result
    // only if its replicas differ.
    let mut groups = GroupSelection::All;
    if let Ok(state) = manager.cluster_state() {
        let names = state.groups.keys().cloned().chain(manager.group_names());
        groups = GroupSelection::Some(names.collect());
    }
    let results = manager.compare_replicas(groups, deadline).await;
    let mut compared: Vec<_> = results.into_iter().map(Compared::new).collect();
    // Omit empty results, because an application's own `meta` group may provide no digests.
    compared.retain(|group| !group.is_empty());
    Ok(Json(compared))
}

/// A request to rebuild a replica, which is also the response.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Replica {
    group: GroupName,
    node: u64,
    /// The node whose replica is copied, if it is not the leader's.
    #[serde(skip_serializing_if = "Option::is_none")]
    source: Option<u64>,
}

pub(super) async fn rebuild(
    State(context): State<Context>,
    headers: HeaderMap,
    body: Body<Replica>,
) -> Result<Json<Replica>, Refusal> {
    let Json(replica) = body?;
    let options = context.change_options(&headers)?;
    let manager = &context.manager;
    let group = &replica.group;
    if let Some(source) = replica.source {
        Box::pin(manager.rebuild_replica_from(group, replica.node, source, &options)).await?;
    } else {
        Box::pin(manager.rebuild_replica(group, replica.node, &options)).await?;
    }
    Ok(Json(replica))
}
