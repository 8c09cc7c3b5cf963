//! The routes that add, remove and replace nodes, and change their addresses, zones and roles.

use std::collections::BTreeSet;

use axum::Json;
use axum::extract::rejection::PathRejection;
use axum::extract::{Path, State};
use axum::http::{HeaderMap, StatusCode};
use quicraft_manager::zones::{Zone, ZonePolicy};
use quicraft_manager::{ChangeReport, GroupName, GroupRole, GroupSelection, NodeRecord};
use serde::{Deserialize, Serialize};

use super::context::{Body, Context, SHORT_TIMEOUT};
use crate::{Refusal, deadline_of, links, millis};

/// A request to add a node.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct NewNode {
    node: u64,
    raft: String,
    /// The node's HTTP address, if the application records one.
    http: Option<String>,
}

impl NewNode {
    fn record(self, context: &Context) -> Result<NodeRecord, Refusal> {
        if self.http.is_none() && context.application.has_http_addresses() {
            let error = "missing field `http`: this application needs the new node's HTTP address";
            return Err(Refusal::new(StatusCode::UNPROCESSABLE_ENTITY, error));
        }
        Ok(NodeRecord::new(self.node, [self.raft]).with_data(self.http.unwrap_or_default()))
    }
}

/// The response to a membership change.
#[derive(Serialize)]
pub(super) struct Changed {
    node: u64,
    groups: usize,
    /// The number of groups that this request changed.
    changed: usize,
    took_ms: u64,
}

impl Changed {
    fn of(report: &ChangeReport) -> Json<Self> {
        Json(Self {
            node: report.node,
            groups: report.groups.len(),
            changed: report
                .groups
                .values()
                .filter(|group| !group.steps.is_empty())
                .count(),
            took_ms: millis(report.took),
        })
    }
}

pub(super) async fn add(
    State(context): State<Context>,
    headers: HeaderMap,
    body: Body<NewNode>,
) -> Result<Json<Changed>, Refusal> {
    let Json(new) = body?;
    let record = new.record(&context)?;
    let options = context.change_options(&headers)?;
    let report = context
        .manager
        .add_node(record, GroupSelection::All, &options)
        .await?;
    Ok(Changed::of(&report))
}

pub(super) async fn add_read_replica(
    State(context): State<Context>,
    headers: HeaderMap,
    body: Body<NewNode>,
) -> Result<Json<Changed>, Refusal> {
    let Json(new) = body?;
    let record = new.record(&context)?;
    let options = context.change_options(&headers)?;
    let report = context.manager.add_read_replica(record, &options).await?;
    Ok(Changed::of(&report))
}

pub(super) async fn remove(
    State(context): State<Context>,
    node: Result<Path<u64>, PathRejection>,
    headers: HeaderMap,
) -> Result<Json<Changed>, Refusal> {
    let Path(node) = node?;
    let options = context.change_options(&headers)?;
    let report = context.manager.remove_node(node, &options).await?;
    Ok(Changed::of(&report))
}

/// A request to replace a lost node.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Replacement {
    old: u64,
    new: NewNode,
}

pub(super) async fn replace(
    State(context): State<Context>,
    headers: HeaderMap,
    body: Body<Replacement>,
) -> Result<Json<Changed>, Refusal> {
    let Json(Replacement { old, new }) = body?;
    if old == new.node {
        let error = format!("node {old} cannot replace itself; give the new node a new ID");
        return Err(Refusal::new(StatusCode::BAD_REQUEST, error));
    }
    let record = new.record(&context)?;
    let options = context.change_options(&headers)?;
    let (added, _) = Box::pin(context.manager.replace_node(old, record, &options)).await?;
    Ok(Changed::of(&added))
}

/// A request to change the address at which the other nodes reach a node.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct NewAddress {
    node: u64,
    raft: String,
}

pub(super) async fn address(
    State(context): State<Context>,
    headers: HeaderMap,
    body: Body<NewAddress>,
) -> Result<Json<Changed>, Refusal> {
    let Json(NewAddress { node, raft }) = body?;
    let options = context.change_options(&headers)?;
    let report = context
        .manager
        .change_address(node, vec![raft], &options)
        .await?;
    Ok(Changed::of(&report))
}

/// A request to set a node's zone, which is also the response.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct NodeZone {
    node: u64,
    /// The zone, or `null` to clear it. The field is required, so that no zone is cleared by mistake.
    #[serde(deserialize_with = "Option::deserialize")]
    zone: Option<Zone>,
}

pub(super) async fn zone(
    State(context): State<Context>,
    headers: HeaderMap,
    body: Body<NodeZone>,
) -> Result<Json<NodeZone>, Refusal> {
    let Json(new) = body?;
    let deadline = deadline_of(&headers, SHORT_TIMEOUT)?;
    context
        .manager
        .set_zone(new.node, new.zone.clone(), deadline)
        .await?;
    Ok(Json(new))
}

/// A request to replace the zone policy of some groups, or of all groups if `groups` is absent.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct NewPolicy {
    groups: Option<BTreeSet<GroupName>>,
    leader_zones: Vec<Zone>,
    spread: Option<bool>,
}

pub(super) async fn policy(
    State(context): State<Context>,
    headers: HeaderMap,
    body: Body<NewPolicy>,
) -> Result<Json<ZonePolicy>, Refusal> {
    let Json(new) = body?;
    let groups = new.groups.map_or(GroupSelection::All, GroupSelection::Some);
    let mut policy = ZonePolicy::leaders_in(new.leader_zones);
    if let Some(spread) = new.spread {
        policy.spread = spread;
    }
    let deadline = deadline_of(&headers, SHORT_TIMEOUT)?;
    context
        .manager
        .set_zone_policy(groups, policy.clone(), deadline)
        .await?;
    Ok(Json(policy))
}

/// A request to set a node's role in all shard groups.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Placed {
    node: u64,
    role: Role,
}

#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum Role {
    Voter,
    Learner,
    /// The node is removed from the shard groups. It remains in the cluster, so it can rejoin the
    /// groups later.
    None,
}

pub(super) async fn place(
    State(context): State<Context>,
    headers: HeaderMap,
    body: Body<Placed>,
) -> Result<Json<Changed>, Refusal> {
    let Json(Placed { node, role }) = body?;
    let role = match role {
        Role::Voter => Some(GroupRole::Voter),
        Role::Learner => Some(GroupRole::Learner),
        Role::None => None,
    };
    let options = context.change_options(&headers)?;
    let state = context.manager.cluster_state()?;
    let shards = state
        .groups
        .keys()
        .filter(|&name| state.meta.as_ref() != Some(name))
        .cloned()
        .collect();
    let report = context
        .manager
        .place(node, GroupSelection::Some(shards), role, &options)
        .await?;
    Ok(Changed::of(&report))
}

/// A request or a response that only names a node.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Named {
    node: u64,
}

pub(super) async fn forget(
    State(context): State<Context>,
    body: Body<Named>,
) -> Result<Json<Named>, Refusal> {
    let peer = body?;
    if !links::forget(context.manager.transport(), peer.node) {
        let error = format!("node {} is not a peer of this node", peer.node);
        return Err(Refusal::new(StatusCode::NOT_FOUND, error));
    }
    Ok(peer)
}

/// The response to a request to finish a restore.
#[derive(Serialize)]
pub(super) struct FinishedRestore {
    node: u64,
    /// The outcome in the node's groups, with one line for each distinct outcome.
    report: String,
}

pub(super) async fn finish_restore(
    State(context): State<Context>,
    headers: HeaderMap,
) -> Result<Json<FinishedRestore>, Refusal> {
    let deadline = deadline_of(&headers, SHORT_TIMEOUT)?;
    let report = context
        .manager
        .finish_restore(deadline)
        .await
        .map_err(|error| Refusal::new(StatusCode::CONFLICT, error.to_string()))?;
    Ok(Json(FinishedRestore {
        node: context.manager.transport().node_id().get(),
        report: report.to_string(),
    }))
}
