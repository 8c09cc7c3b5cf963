//! Sends an operator's request to several nodes concurrently, and collects the result from each
//! node.

use std::collections::BTreeSet;

use futures_util::future::{BoxFuture, join};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::GroupName;
use crate::cluster::Cluster;
use crate::data::meta::GroupSelection;
use crate::group::{ActionOutcome, GroupAction};
use crate::node::local_groups::LocalGroups;
use crate::node::many::each_group;
use crate::requests::control::method;

/// A request to run an action on a node's replicas of some groups.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Act {
    pub(crate) groups: GroupSelection,
    pub(crate) action: GroupAction,
}

/// The result of an action in one group on one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct GroupActed {
    /// The group's name.
    pub group: GroupName,
    /// The action's outcome, or an error message.
    pub outcome: Result<ActionOutcome, String>,
}

/// The result of an action on one node.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct NodeActed {
    /// The node's ID.
    pub node: u64,
    /// The result in each selected group on the node, or the reason why the node did not respond.
    pub groups: Result<Vec<GroupActed>, String>,
}

/// Runs `action` in the selected groups on `nodes`, or on every node if `nodes` is `None`.
pub(crate) fn act(
    cluster: &Cluster,
    nodes: Option<BTreeSet<u64>>,
    groups: GroupSelection,
    action: GroupAction,
    deadline: Instant,
) -> BoxFuture<'_, Vec<NodeActed>> {
    Box::pin(async move {
        let state = cluster.meta.state();
        let asked: BTreeSet<_> = state
            .admitted()
            .map(|entry| entry.record.node)
            .filter(|node| nodes.as_ref().is_none_or(|nodes| nodes.contains(node)))
            .collect();
        let act = Act { groups, action };
        let own = async {
            if !asked.contains(&cluster.me()) {
                return None;
            }
            Some(act_locally(&cluster.local, &act.groups, action, deadline).await)
        };
        let others = cluster.ask_all(asked.iter().copied(), method::ACT, &act, deadline);
        let (own, mut responses) = join(own, others).await;

        if let Some(groups) = own {
            responses.insert(cluster.me(), Ok(groups));
        }
        responses
            .into_iter()
            .map(|(node, response)| NodeActed {
                node,
                groups: response.map_err(|error| error.to_string()),
            })
            .collect()
    })
}

/// Runs `action` in the selected groups on this node, with bounded concurrency.
pub(crate) async fn act_locally(
    local: &LocalGroups,
    groups: &GroupSelection,
    action: GroupAction,
    deadline: Instant,
) -> Vec<GroupActed> {
    let selected = local
        .running()
        .into_iter()
        .filter(|group| groups.has(group.name()))
        .map(|group| (group.name().clone(), group))
        .collect();
    let results = each_group(selected, local.config.parallelism, |group| async move {
        group.act(action, deadline).await
    })
    .await;
    results
        .into_iter()
        .map(|acted| GroupActed {
            group: acted.group,
            outcome: acted.result.map_err(|error| error.to_string()),
        })
        .collect()
}
