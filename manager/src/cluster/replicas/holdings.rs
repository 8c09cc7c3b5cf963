//! Asks other nodes what they hold of one group, and responds to that request (protocol rule M20).
//! Unlike the requests of a repair, this works while the `meta` group has no leader.

use std::collections::BTreeSet;

use quicraft_transport::internal::lock;
use quicraft_transport::{GroupId, LinkState, NodeId};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, timeout_at};

use super::Replicas;
use crate::GroupName;
use crate::cluster::Cluster;
use crate::cluster::inspection::refusals::LinkRefusal;
use crate::plan::repair::ReplicaState;
use crate::requests::control::method;

/// The state of a node's replica of a group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Holding {
    /// The node has no data of the group, or will never run it.
    Nothing,
    /// The replica is opening, is busy, has failed or cannot be opened. It may hold writes, so the node
    /// should be asked again.
    Pending,
    /// The replica has stopped, because its leader has contradicted its committed entries.
    Contradicted,
    Running(ReplicaState),
}

/// The reason why a node has not described its replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::cluster) enum Unanswered {
    /// The node cannot be reached.
    Absent,
    /// The node is running or is still being dialled, but has not responded.
    Silent,
}

impl Replicas {
    /// Describes this node's replica of a group.
    pub(crate) async fn holding(&self, name: &GroupName, id: u64, deadline: Instant) -> Holding {
        let cluster = &self.cluster;
        if cluster.local.contradictions.contains(GroupId::new(id)) && self.stores(name, id) {
            return Holding::Contradicted;
        }
        let replica = lock(&cluster.local.repairable).get(name).cloned();
        if let Some(replica) = replica.filter(|replica| replica.id().get() == id) {
            return match timeout_at(cluster.reply_deadline(deadline), replica.inspect()).await {
                Ok(Ok(state)) => Holding::Running(state),
                Ok(Err(_)) | Err(_) => Holding::Pending,
            };
        }
        let never_opens = cluster.progress.is_removed()
            || cluster.progress.has_lost_its_disk()
            || (*name != cluster.meta_name && !self.factory.runs(name));
        if self.stores(name, id) && !never_opens {
            Holding::Pending
        } else {
            Holding::Nothing
        }
    }

    /// Returns whether this node may have data of a group.
    fn stores(&self, name: &GroupName, id: u64) -> bool {
        if *name == self.cluster.meta_name {
            // A joining node stores the cluster ID first, and queries its peers only while it has no log.
            let is_blank = !self.cluster.progress.awaited_peers().is_empty();
            return self.cluster.transport().cluster_uid() != 0 && !is_blank;
        }
        self.inventory.stores(id)
    }
}

impl Cluster {
    /// Asks another `node` to describe its replica of a group.
    pub(in crate::cluster) async fn holding_of(
        &self,
        node: NodeId,
        name: &GroupName,
        id: u64,
    ) -> Result<Holding, Unanswered> {
        let deadline = self.ask_deadline();
        let asked = self
            .ask(node.get(), method::HOLDING, &(name, id), deadline)
            .await;
        let link = self.transport().peer(node).status().state;
        match (asked, link) {
            (Ok(holding), _) => Ok(holding),
            _ if self.refusal_of(node.get()) == Some(LinkRefusal::ThisNodeIsStale) => {
                Err(Unanswered::Silent)
            }
            (_, LinkState::Down(_) | LinkState::Parked(_)) => Err(Unanswered::Absent),
            _ => Err(Unanswered::Silent),
        }
    }

    /// Returns the other nodes that this node admits.
    pub(in crate::cluster) fn other_members(&self) -> BTreeSet<NodeId> {
        self.transport()
            .roster()
            .members()
            .into_iter()
            .filter(|node| node.get() != self.me())
            .collect()
    }
}
