//! The messages of a repair, in each protocol version (protocol rule M18).

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::cluster::Cluster;
use crate::data::meta::operations::FINAL_REPAIRS_SINCE;
use crate::group::NewestLogs;
use crate::plan::repair::ReplicaState;
use crate::requests::control::{is_before, method};

/// The reason that a node gives in place of the state of a replica that it is taking over.
pub(super) const TAKING_OVER: &str = "it is taking the group over";

/// A request for the state of all of a node's replicas.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Inspect {
    pub(crate) lost: BTreeSet<u64>,
    /// Whether the lost nodes have been removed, so that the node must already refuse them.
    pub(crate) is_final: bool,
    /// The positions to rank, by group ID.
    pub(crate) positions: BTreeMap<u64, Vec<Bytes>>,
}

/// The response to [`Inspect`]. Since protocol version 8, [`Inspection::outvoted`] follows it.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Inspection {
    /// A lost node that can still reach this node. No replica is inspected in that case.
    pub(crate) connected: Option<u64>,
    /// The state of each replica and the requested ranks, or the reason why they are unknown.
    pub(crate) replicas: BTreeMap<u64, Result<(ReplicaState, Vec<usize>), String>>,
}

/// A request to take over the groups for which a repair has chosen this node. Since protocol version
/// 8, the [`NewestLogs`] of each group follow it.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct TakeOver {
    pub(crate) operation: u64,
    /// The position at which each replica was inspected, by group ID.
    pub(crate) positions: BTreeMap<u64, Bytes>,
}

/// Returns whether the link to `node` has the messages of protocol version 7. If the link changes
/// before the request is sent, a message cannot be decoded, and the repair asks again.
fn has_old_messages(cluster: &Cluster, node: u64) -> bool {
    is_before(cluster.transport(), node, FINAL_REPAIRS_SINCE)
}

impl Inspect {
    pub(super) async fn send(
        &self,
        cluster: &Cluster,
        node: u64,
        deadline: Instant,
    ) -> Result<Inspection, String> {
        if has_old_messages(cluster, node) {
            return cluster.ask(node, method::INSPECT, self, deadline).await;
        }
        let (mut inspection, outvoted): (Inspection, BTreeSet<u64>) =
            cluster.ask(node, method::INSPECT, self, deadline).await?;
        for (id, replica) in &mut inspection.replicas {
            if let Ok((state, _)) = replica {
                state.is_outvoted = outvoted.contains(id);
            }
        }
        Ok(inspection)
    }
}

impl Inspection {
    /// Returns the IDs of the groups whose replica is outvoted.
    pub(crate) fn outvoted(&self) -> BTreeSet<u64> {
        let replicas = self.replicas.iter();
        let outvoted = replicas.filter(|it| it.1.as_ref().is_ok_and(|it| it.0.is_outvoted));
        outvoted.map(|it| *it.0).collect()
    }
}

impl TakeOver {
    pub(super) async fn send(
        &self,
        newest: &BTreeMap<u64, NewestLogs>,
        cluster: &Cluster,
        node: u64,
        deadline: Instant,
    ) -> Result<(), String> {
        if has_old_messages(cluster, node) {
            return cluster.ask(node, method::TAKE_OVER, self, deadline).await;
        }
        let request = (self, newest);
        cluster
            .ask(node, method::TAKE_OVER, &request, deadline)
            .await
    }
}
