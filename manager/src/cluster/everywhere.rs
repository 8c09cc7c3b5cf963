//! Sends an operator's request to several nodes concurrently, and collects the result from each
//! node.

use std::collections::BTreeSet;

use futures_util::future::{OptionFuture, join};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::error::ClusterError;
use crate::control::wire::{Act, method};
use crate::group::{ActionOutcome, GroupAction};
use crate::many::each_group;
use crate::meta::GroupSelection;
use crate::watch::{ClusterStatus, assemble};
use crate::{GroupName, RaftManager};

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

impl RaftManager {
    /// Returns the status of the whole cluster, by requesting a report from every node
    /// concurrently.
    ///
    /// A node that does not respond before `deadline` is listed with the reason. Nothing is cached,
    /// so a dead node is never shown with stale data.
    ///
    /// # Errors
    ///
    /// Returns [`ClusterError::NotStarted`] if the cluster was not started on this node.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub async fn status(&self, deadline: Instant) -> Result<ClusterStatus, ClusterError> {
        let cluster = self.cluster()?;
        let state = cluster.meta().state();
        let nodes = state.admitted().map(|entry| entry.record.node);
        // Include this node's report even if it is not, or no longer, in the cluster.
        let own = self.report();
        let mut reports = cluster.ask_all(nodes, method::STATUS, &(), deadline).await;
        reports.insert(cluster.me(), Ok(own));
        let mut status = assemble(reports, &state);
        status.lowest_release = self.lowest_release();
        Ok(status)
    }

    /// Runs `action` in the selected groups on this node, with bounded concurrency.
    pub(crate) async fn act_here(
        &self,
        groups: &GroupSelection,
        action: GroupAction,
        deadline: Instant,
    ) -> Vec<GroupActed> {
        let meant = self.running().into_iter();
        let meant = meant.filter(|group| groups.has(group.name()));
        let meant = meant.map(|group| (group.name().clone(), group));
        let parallelism = self.config().parallelism;
        let acted = each_group(meant.collect(), parallelism, |group| async move {
            group.act(action, deadline).await
        });
        let acted = acted.await.into_iter().map(|acted| GroupActed {
            group: acted.group,
            outcome: acted.result.map_err(|error| error.to_string()),
        });
        acted.collect()
    }

    /// Runs `action` (a snapshot, purge, election or step-down) in the selected groups on `nodes`,
    /// or on every node if `nodes` is `None`.
    ///
    /// Each node reports the outcome after the action has finished. A node that does not respond is
    /// listed with the reason, and a node that is not in the cluster is omitted.
    ///
    /// # Errors
    ///
    /// Returns [`ClusterError::NotStarted`] if the cluster was not started on this node.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, nodes that have received the request continue with the action.
    pub async fn act_everywhere(
        &self,
        nodes: Option<BTreeSet<u64>>,
        groups: GroupSelection,
        action: GroupAction,
        deadline: Instant,
    ) -> Result<Vec<NodeActed>, ClusterError> {
        let cluster = self.cluster()?;
        let state = cluster.meta().state();
        let known = state.admitted().map(|entry| entry.record.node);
        let asked = known.filter(|node| nodes.as_ref().is_none_or(|it| it.contains(node)));
        let asked: BTreeSet<_> = asked.collect();
        let act = Act { groups, action };
        let own = asked.contains(&cluster.me());
        let own = own.then(|| self.act_here(&act.groups, action, deadline));
        let others = cluster.ask_all(asked.iter().copied(), method::ACT, &act, deadline);
        let (own, mut acted) = join(OptionFuture::from(own), others).await;
        acted.extend(own.map(|groups| (cluster.me(), Ok(groups))));
        let acted = acted.into_iter();
        Ok(acted
            .map(|(node, groups)| NodeActed { node, groups })
            .collect())
    }
}
