//! The admin API, for adding and removing nodes, setting zones and moving leaders. Any node can
//! serve it.
//!
//! Every change can be retried on any node, and resumes where it stopped. The `x-deadline-ms`
//! header sets how long to wait for a change, and the default is two minutes. A node started with
//! `--drill-changes` crashes at the point named by the `die-at` header.
//!
//! | Status | Meaning |
//! | --- | --- |
//! | 200 | Done, now or earlier. `balance` and `drain` return the outcome for each group. |
//! | 403 | `die-at` is not enabled, or the request is cross-origin. Nothing was changed. |
//! | 400, 404, 415, 422 | Invalid node, unknown group or malformed body. |
//! | 409 | The cluster refused the change. Nothing was changed. |
//! | 421 | The `Host` header is not a name of this node. |
//! | 503 with `Retry-After` | The change did not finish in time. Retry on any node. |

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use axum::extract::rejection::{JsonRejection, PathRejection};
use axum::extract::{Path, State};
use axum::http::{HeaderMap, StatusCode};
use axum::routing::{delete, get, post};
use axum::{Json, Router};
use quicraft_manager::zones::{Zone, ZonePolicy};
use quicraft_manager::{
    ChangeOptions, ChangeReport, ClusterError, GroupName, GroupResult, GroupRole, GroupSelection,
    GroupView, LeaderMove, MetaRefusal, NodeView, OperationError, Problem,
};
use serde::{Deserialize, Serialize};

use super::abort::AbortAt;
use super::deadline::deadline_of;
use super::refusal::Refusal;
use super::{Front, Shared, wrong_method};
use crate::kv::folder::Layout;
use crate::kv::process::one_line;
use crate::kv::status::millis;
use crate::kv::types::{KvNode, RELEASE};

/// The default timeout of a membership change. Changing a thousand groups takes about a minute on a
/// busy machine.
const CHANGE: Duration = Duration::from_secs(120);

/// The default timeout of a leadership transfer or a change of zones. It is long enough for two
/// elections.
const TRANSFER: Duration = Duration::from_secs(10);

/// The default timeout for collecting the status of the other nodes.
pub(super) const STATUS_TIMEOUT: Duration = Duration::from_secs(5);

/// The name of the header that tells this node to crash at a given step of a membership change, for
/// fault-injection tests. See [`AbortAt`] for the syntax of its value.
const DIE_AT: &str = "die-at";

/// Returns the admin routes.
pub(super) fn routes() -> Router<Arc<Front>> {
    Router::new()
        .route("/admin/nodes", post(add).fallback(wrong_method))
        .route("/admin/nodes/{node}", delete(remove).fallback(wrong_method))
        .route("/admin/address", post(address).fallback(wrong_method))
        .route("/admin/zone", post(zone).fallback(wrong_method))
        .route("/admin/zone-policy", post(policy).fallback(wrong_method))
        .route("/admin/place", post(place).fallback(wrong_method))
        .route("/admin/transfer", post(transfer).fallback(wrong_method))
        .route("/admin/balance", post(balance).fallback(wrong_method))
        .route("/admin/drain", post(drain).fallback(wrong_method))
        .route("/admin/move-logs", post(move_logs).fallback(wrong_method))
        .route("/admin/status", get(status).fallback(wrong_method))
}

/// A request to add a node.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct NewNode {
    node: u64,
    raft: String,
    http: String,
}

/// The response to a membership change.
#[derive(Serialize)]
struct Changed {
    node: u64,
    groups: usize,
    /// The number of groups that this request changed.
    changed: usize,
    took_ms: u64,
}

impl Changed {
    fn of(report: &ChangeReport) -> Json<Self> {
        let groups = report.groups.values();
        Json(Self {
            node: report.node,
            groups: report.groups.len(),
            changed: groups.filter(|group| !group.steps.is_empty()).count(),
            took_ms: millis(report.took),
        })
    }
}

async fn add(
    State(front): Shared,
    headers: HeaderMap,
    body: Result<Json<NewNode>, JsonRejection>,
) -> Result<Json<Changed>, Refusal> {
    let Json(new) = body.map_err(unreadable)?;
    let record = KvNode::new(new.raft, new.http).record(new.node);
    let options = change_options(&front, &headers)?;
    let manager = front.host.manager();
    let added = manager
        .add_node(record, GroupSelection::All, &options)
        .await;
    Ok(Changed::of(&added.map_err(|error| changing(&error))?))
}

async fn remove(
    State(front): Shared,
    node: Result<Path<u64>, PathRejection>,
    headers: HeaderMap,
) -> Result<Json<Changed>, Refusal> {
    let Path(node) = node.map_err(|error| bad(error.body_text()))?;
    let options = change_options(&front, &headers)?;
    let removed = front.host.manager().remove_node(node, &options).await;
    Ok(Changed::of(&removed.map_err(|error| changing(&error))?))
}

/// A request to change the address at which the other nodes reach a node.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct NewAddress {
    node: u64,
    raft: String,
}

async fn address(
    State(front): Shared,
    headers: HeaderMap,
    body: Result<Json<NewAddress>, JsonRejection>,
) -> Result<Json<Changed>, Refusal> {
    let Json(NewAddress { node, raft }) = body.map_err(unreadable)?;
    let options = change_options(&front, &headers)?;
    let manager = front.host.manager();
    let moved = manager.change_address(node, vec![raft], &options).await;
    Ok(Changed::of(&moved.map_err(|error| changing(&error))?))
}

/// A request to set a node's zone, which is also the response.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct NodeZone {
    node: u64,
    /// The zone, or `null` to clear it. The field is required, so that no zone is cleared by mistake.
    #[serde(deserialize_with = "Option::deserialize")]
    zone: Option<Zone>,
}

async fn zone(
    State(front): Shared,
    headers: HeaderMap,
    body: Result<Json<NodeZone>, JsonRejection>,
) -> Result<Json<NodeZone>, Refusal> {
    let Json(new) = body.map_err(unreadable)?;
    let (manager, deadline) = (front.host.manager(), deadline_of(&headers, TRANSFER)?);
    let set = manager.set_zone(new.node, new.zone.clone(), deadline).await;
    set.map_err(|error| changing(&error))?;
    Ok(Json(new))
}

/// A request to replace the zone policy of some groups, or of all groups if `groups` is absent.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct NewPolicy {
    groups: Option<BTreeSet<GroupName>>,
    leader_zones: Vec<Zone>,
    spread: Option<bool>,
}

async fn policy(
    State(front): Shared,
    headers: HeaderMap,
    body: Result<Json<NewPolicy>, JsonRejection>,
) -> Result<Json<ZonePolicy>, Refusal> {
    let Json(new) = body.map_err(unreadable)?;
    let groups = new.groups.map_or(GroupSelection::All, GroupSelection::Some);
    let mut policy = ZonePolicy::leaders_in(new.leader_zones);
    policy.spread = new.spread.unwrap_or(policy.spread);
    let (manager, deadline) = (front.host.manager(), deadline_of(&headers, TRANSFER)?);
    let set = manager.set_zone_policy(groups, policy.clone(), deadline);
    set.await.map_err(|error| changing(&error))?;
    Ok(Json(policy))
}

/// Builds the options for a membership change from the request headers. The headers can set a
/// deadline, and a step at which this node should crash.
fn change_options(front: &Front, headers: &HeaderMap) -> Result<ChangeOptions, Refusal> {
    let options = ChangeOptions::until(deadline_of(headers, CHANGE)?);
    let Some(at) = headers.get(DIE_AT) else {
        return Ok(options);
    };
    if !front.host.config().drill_changes {
        let error = "this node does not accept the die-at header; start it with --drill-changes";
        return Err(Refusal::new(StatusCode::FORBIDDEN, error));
    }
    if cfg!(without_drills) {
        let error = "this kv cannot inject faults; build it without `--cfg without_drills`";
        return Err(bad(error.to_owned()));
    }
    let at = at.to_str().map_err(|error| bad(error.to_string()))?;
    let at: AbortAt = at.parse().map_err(bad)?;
    Ok(options.observed(Arc::new(at)))
}

/// A request to set a node's role in all shard groups.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Placed {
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

async fn place(
    State(front): Shared,
    headers: HeaderMap,
    body: Result<Json<Placed>, JsonRejection>,
) -> Result<Json<Changed>, Refusal> {
    let Json(Placed { node, role }) = body.map_err(unreadable)?;
    let role = match role {
        Role::Voter => Some(GroupRole::Voter),
        Role::Learner => Some(GroupRole::Learner),
        Role::None => None,
    };
    let options = change_options(&front, &headers)?;
    let state = front.host.cluster().state();
    let groups = state
        .groups
        .keys()
        .filter(|&name| state.meta.as_ref() != Some(name));
    let groups = GroupSelection::Some(groups.cloned().collect());
    let manager = front.host.manager();
    let placed = manager.place(node, groups, role, &options).await;
    Ok(Changed::of(&placed.map_err(|error| changing(&error))?))
}

/// A request to transfer a group's leadership.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Handover {
    group: GroupName,
    to: u64,
}

/// The response to a leadership transfer.
#[derive(Serialize)]
struct Moved {
    group: GroupName,
    from: u64,
    to: u64,
    took_ms: u64,
}

async fn transfer(
    State(front): Shared,
    headers: HeaderMap,
    body: Result<Json<Handover>, JsonRejection>,
) -> Result<Json<Moved>, Refusal> {
    let Json(Handover { group, to }) = body.map_err(unreadable)?;
    let deadline = deadline_of(&headers, TRANSFER)?;
    let moved = front.host.manager().transfer(&group, to, deadline).await;
    let moved = moved.map_err(|error| operating(&error))?;
    Ok(Json(Moved {
        group,
        from: moved.from,
        to: moved.to,
        took_ms: millis(moved.took),
    }))
}

/// The result for one group in the response to `/admin/balance` or `/admin/drain`.
#[derive(Serialize)]
struct LeaderSeen {
    group: GroupName,
    /// The current leader, if known.
    leader: Option<u64>,
    moved: bool,
    /// The error message, if the group's leadership should have been transferred but the transfer
    /// failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    problem: Option<String>,
}

impl LeaderSeen {
    fn all(results: Vec<GroupResult<LeaderMove>>) -> Json<Vec<Self>> {
        let seen = results
            .into_iter()
            .map(|GroupResult { group, result, .. }| {
                let (leader, moved, problem) = match result {
                    Ok(LeaderMove::Moved(moved)) => (Some(moved.to), true, None),
                    Ok(LeaderMove::Kept { leader }) => (leader, false, None),
                    Ok(_) => (None, false, None),
                    Err(error) => (None, false, Some(one_line(&error))),
                };
                Self {
                    group,
                    leader,
                    moved,
                    problem,
                }
            });
        Json(seen.collect())
    }
}

async fn balance(
    State(front): Shared,
    headers: HeaderMap,
) -> Result<Json<Vec<LeaderSeen>>, Refusal> {
    let deadline = deadline_of(&headers, CHANGE)?;
    let moved = front.host.manager().balance(deadline).await;
    Ok(LeaderSeen::all(moved))
}

/// A request to move the leadership of every group that a node leads to other nodes.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Drained {
    node: u64,
}

async fn drain(
    State(front): Shared,
    headers: HeaderMap,
    body: Result<Json<Drained>, JsonRejection>,
) -> Result<Json<Vec<LeaderSeen>>, Refusal> {
    let Json(Drained { node }) = body.map_err(unreadable)?;
    let deadline = deadline_of(&headers, TRANSFER)?;
    let moved = front.host.manager().drain(node, deadline).await;
    Ok(LeaderSeen::all(moved))
}

/// The response to `/admin/move-logs`, which says where the node's Raft logs are stored.
#[derive(Serialize)]
struct Logs {
    logs: &'static str,
}

/// Requests that this node move its Raft logs from the database into files when it next starts.
/// Files are faster to write, but release 0 of `kv` (commit `25a1ee9`) cannot read them.
async fn move_logs(State(front): Shared) -> Result<Json<Logs>, Refusal> {
    let (manager, store) = (front.host.manager(), front.host.store());
    if store.layout() == Layout::LogsInFiles {
        return Ok(Json(Logs { logs: "in files" }));
    }
    if manager
        .lowest_release()
        .is_none_or(|lowest| lowest < RELEASE)
    {
        let error = "a node runs an earlier release or has not been seen yet; upgrade and start \
                     all nodes first, because the move cannot be undone";
        return Err(Refusal::new(StatusCode::CONFLICT, error));
    }
    let noted = store.folder().move_logs_at_next_start();
    noted.map_err(|error| Refusal::new(StatusCode::INTERNAL_SERVER_ERROR, one_line(&error)))?;
    let logs = "in files when this node starts the next time";
    Ok(Json(Logs { logs }))
}

/// The cluster's status, as its nodes currently report it.
#[derive(Serialize)]
struct ClusterSeen {
    /// The cluster ID as 32 hexadecimal digits, or all zeros until the cluster is bootstrapped. It
    /// is a string because JSON parsers would round such a large number.
    uid: String,
    /// Whether every node and group is in its desired state, as seen by this node.
    formed: bool,
    nodes: Vec<NodeView>,
    groups: Vec<GroupView>,
    problems: Vec<Problem>,
    /// The groups that would not survive the loss of a zone, each with the zones that it depends on.
    at_risk: BTreeMap<GroupName, BTreeSet<Zone>>,
    /// The oldest `kv` release that any node runs, as far as this node knows.
    lowest_release: Option<u64>,
}

async fn status(State(front): Shared, headers: HeaderMap) -> Result<Json<ClusterSeen>, Refusal> {
    let manager = front.host.manager();
    let formed = manager.formation().map_err(|error| changing(&error))?;
    let status = manager.status(deadline_of(&headers, STATUS_TIMEOUT)?).await;
    let status = status.map_err(|error| changing(&error))?;
    Ok(Json(ClusterSeen {
        uid: format!("{:032x}", status.uid),
        formed: formed.is_done(),
        nodes: status.nodes,
        groups: status.groups,
        problems: status.problems,
        at_risk: status.at_risk,
        lowest_release: status.lowest_release,
    }))
}

/// Returns the metrics of this process in the Prometheus text format.
pub(super) async fn metrics() -> Result<String, Refusal> {
    let none = "metrics are unavailable because another recorder was installed first";
    let text = crate::kv::metrics::text();
    text.ok_or_else(|| Refusal::new(StatusCode::SERVICE_UNAVAILABLE, none))
}

pub(super) fn bad(error: String) -> Refusal {
    Refusal::new(StatusCode::BAD_REQUEST, error)
}

fn unreadable(error: JsonRejection) -> Refusal {
    Refusal::new(error.status(), error.body_text())
}

/// Converts the error of a failed cluster change into a response.
pub(super) fn changing(error: &ClusterError) -> Refusal {
    let status = match error {
        ClusterError::Node(_) | ClusterError::Name(_) => StatusCode::BAD_REQUEST,
        // The library's message names a method, where an operator needs the route.
        ClusterError::Refused(MetaRefusal::OtherAddress { node, known }) => {
            let error = format!(
                "node {node} is already a member at {known}; to change its address, POST its \
                 \"node\" and \"raft\" to /admin/address"
            );
            return Refusal::new(StatusCode::CONFLICT, error);
        }
        ClusterError::Refused(_) | ClusterError::UpgradeNeeded { .. } => StatusCode::CONFLICT,
        ClusterError::NotStarted | ClusterError::ShuttingDown => StatusCode::SERVICE_UNAVAILABLE,
        error if error.is_retryable() => StatusCode::SERVICE_UNAVAILABLE,
        _ => StatusCode::INTERNAL_SERVER_ERROR,
    };
    Refusal::new(status, one_line(error))
}

/// Converts the error of a failed leadership transfer into a response.
fn operating(error: &OperationError) -> Refusal {
    let status = match error {
        OperationError::UnknownGroup { .. } => StatusCode::NOT_FOUND,
        OperationError::Timeout { .. } => StatusCode::SERVICE_UNAVAILABLE,
        _ => StatusCode::CONFLICT,
    };
    Refusal::new(status, one_line(error))
}
