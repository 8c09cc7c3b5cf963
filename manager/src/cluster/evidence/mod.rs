//! Asks every node what it declares and whether its replicas run, before a step that cannot be undone.
//!
//! The steps are a switch to a release or a protocol version, and the creation and the deletion of a
//! family. The nodes are asked when the step is due, because a stored response may be from before a
//! rollback. `own` describes this node, and `rules` decides without I/O.

mod own;
mod rules;

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

pub(crate) use self::own::describe;
pub(super) use self::own::{OwnEvidence, keep_history};
use self::rules::{Obstacle, Response, Responses};
use super::Cluster;
use crate::GroupName;
use crate::data::config::STEP_TIMEOUT;
use crate::data::error::ClusterError;
use crate::data::meta::{MetaState, NodeStanding};
use crate::node::directory::NAMED_COUNT;
use crate::requests::control::{at_most, halfway_to, is_before, method};

/// The first protocol version with [`method::EVIDENCE`].
const EVIDENCE_SINCE: u16 = 10;

/// Protocol rule M24: what a node declares, and whether its replicas run.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Evidence {
    /// The release that the node runs.
    pub(crate) release: u64,
    /// The number of groups in each family that the application declares, by name, or [`NAMED_COUNT`]. It is `None` for
    /// an application that runs whichever groups the cluster has.
    pub(crate) declared: Option<BTreeMap<String, u32>>,
    /// The highest release that has declared each family on the node.
    pub(crate) last_declared: BTreeMap<String, u64>,
    /// The node's replicas, by group ID.
    pub(crate) replicas: BTreeMap<u64, Replica>,
}

/// Whether a replica works with the release that its node runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Replica {
    /// The replica has loaded its state and applied its log.
    Running,
    /// The replica is still loading its state or applying its log.
    Starting,
    /// The replica has stopped or cannot be opened.
    Failed,
    /// The replica has failed, and already did so in an earlier release while that was active.
    FailedBefore,
    /// The application does not declare the group.
    Unused,
}

/// Checks that the replicas on all nodes work with `release`. Waits for those that are starting until
/// the time `until`.
pub(super) async fn check_switch(
    cluster: &Cluster,
    release: u64,
    until: Instant,
) -> Result<(), ClusterError> {
    let rule = |state: &MetaState, responses: &Responses| rules::switch(state, responses, release);
    check(cluster, &rule, until)
        .await
        .map_err(|obstacle| ClusterError::NotUpgraded {
            node: obstacle.node,
            reason: obstacle.cause.to_string(),
        })
}

/// Checks that every node that responds declares the family `name` with `count` groups, or as a set of
/// named shards if that is `None`.
pub(super) async fn check_creation(
    cluster: &Cluster,
    name: &str,
    count: Option<u32>,
    deadline: Instant,
) -> Result<(), ClusterError> {
    let count = count.unwrap_or(NAMED_COUNT);
    let rule = |_: &MetaState, responses: &Responses| rules::creation(responses, name, count);
    check_family(cluster, name, &rule, deadline).await
}

/// Checks that no node declares the family `name`.
pub(super) async fn check_deletion(
    cluster: &Cluster,
    name: &str,
    deadline: Instant,
) -> Result<(), ClusterError> {
    let rule = |state: &MetaState, responses: &Responses| rules::deletion(state, responses, name);
    check_family(cluster, name, &rule, deadline).await
}

/// Returns the families that the nodes which respond by `deadline` declare. Asks nobody if this node runs
/// all groups in `state`.
pub(super) async fn declared_elsewhere(
    cluster: &Cluster,
    state: &MetaState,
    deadline: Instant,
) -> BTreeSet<String> {
    let mut families = BTreeSet::new();
    let is_unused = |name: &GroupName| cluster.progress.is_unused(state, name);
    if !state.groups.keys().any(is_unused) {
        return families;
    }
    for response in collect(cluster, state, deadline).await.into_values() {
        if let Response::Evidence(evidence) = response {
            families.extend(evidence.declared.unwrap_or_default().into_keys());
        }
    }
    families
}

/// One of the [`rules`].
type Rule<'a> = &'a (dyn Fn(&MetaState, &Responses) -> Result<(), Obstacle> + Sync);

async fn check_family(
    cluster: &Cluster,
    name: &str,
    rule: Rule<'_>,
    deadline: Instant,
) -> Result<(), ClusterError> {
    if cluster.progress.families().is_none() {
        return Ok(());
    }
    // An operator often calls just after a restart, when some links are still coming up.
    let until = at_most(halfway_to(deadline), STEP_TIMEOUT);
    check(cluster, rule, until)
        .await
        .map_err(|obstacle| ClusterError::OtherDeclaration {
            node: obstacle.node,
            family: name.to_owned(),
            reason: obstacle.cause.to_string(),
        })
}

/// Applies `rule` to the responses of all nodes. Repeats that until the time `until`, for as long as
/// the obstacle may pass by itself.
fn check<'a>(
    cluster: &'a Cluster,
    rule: Rule<'a>,
    until: Instant,
) -> BoxFuture<'a, Result<(), Obstacle>> {
    Box::pin(async move {
        loop {
            let state = cluster.meta.state();
            let responses = collect(cluster, &state, cluster.ask_deadline()).await;
            match rule(&state, &responses) {
                Err(obstacle) if obstacle.cause.may_pass() && Instant::now() < until => {}
                outcome => return outcome,
            }
            cluster.pause().await;
        }
    })
}

/// Asks the nodes in `state`, including this one.
async fn collect(cluster: &Cluster, state: &MetaState, deadline: Instant) -> Responses {
    let is_outdated = |node: u64| is_before(cluster.transport(), node, EVIDENCE_SINCE);
    // A node that is leaving has lost its votes, and one that has not registered has no replicas.
    let nodes: Vec<u64> = state
        .admitted()
        .filter(|entry| entry.standing != NodeStanding::Leaving && entry.seated)
        .map(|entry| entry.record.node)
        .collect();
    let asked: Vec<u64> = nodes
        .iter()
        .copied()
        .filter(|&node| !is_outdated(node))
        .collect();
    let mut replies = cluster
        .ask_all::<Evidence>(asked, method::EVIDENCE, &(), deadline)
        .await;
    replies.insert(cluster.me(), Ok(describe(cluster)));

    let mut responses = Responses::new();
    for node in nodes {
        let response = match replies.remove(&node) {
            Some(Ok(evidence)) => Response::Evidence(evidence),
            _ if is_outdated(node) => Response::Outdated,
            _ => Response::Silent,
        };
        responses.insert(node, response);
    }
    responses
}
