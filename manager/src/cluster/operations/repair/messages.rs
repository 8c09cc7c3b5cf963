//! The messages of a repair (protocol rule M18).
//!
//! The reason why a replica was not inspected is sent as text, which this module parses.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::cluster::{AskError, Cluster};
use crate::group::NewestLogs;
use crate::plan::repair::ReplicaState;
use crate::requests::control::method;

/// The text of [`NotInspected::TakingOver`] on the wire.
const TAKING_OVER: &str = "it is taking the group over";

/// The reason that a node gives in place of the state of a replica.
#[derive(Clone, Debug, thiserror::Error, Serialize, Deserialize)]
#[serde(from = "String", into = "String")]
pub(crate) enum NotInspected {
    /// The node is taking the group over for a repair.
    #[error("{TAKING_OVER}")]
    TakingOver,
    /// The replica is not running, does not respond, or has failed.
    #[error("{0}")]
    Other(String),
}

impl From<String> for NotInspected {
    fn from(text: String) -> Self {
        if text == TAKING_OVER {
            Self::TakingOver
        } else {
            Self::Other(text)
        }
    }
}

impl From<NotInspected> for String {
    fn from(reason: NotInspected) -> Self {
        reason.to_string()
    }
}

/// The state of a replica, and the rank of each position that the request has listed for its group.
pub(super) type Inspected = (ReplicaState, Vec<usize>);

/// A request for the state of all of a node's replicas.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Inspect {
    pub(crate) lost: BTreeSet<u64>,
    /// Whether the lost nodes have been removed, so that the node must already refuse them.
    pub(crate) is_final: bool,
    /// The positions to rank, by group ID.
    pub(crate) positions: BTreeMap<u64, Vec<Bytes>>,
}

/// The response to [`Inspect`]. [`Inspection::outvoted`] follows it on the wire.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Inspection {
    /// A lost node that can still reach this node. No replica is inspected in that case.
    pub(crate) connected: Option<u64>,
    /// The state of each replica and the requested ranks, or the reason why they are unknown.
    pub(crate) replicas: BTreeMap<u64, Result<Inspected, NotInspected>>,
}

/// A request to take over the groups for which a repair has chosen this node. The
/// [`NewestLogs`] of each group follow it on the wire.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct TakeOver {
    pub(crate) operation: u64,
    /// The position at which each replica was inspected, by group ID.
    pub(crate) positions: BTreeMap<u64, Bytes>,
}

impl Inspect {
    pub(super) async fn send(
        &self,
        cluster: &Cluster,
        node: u64,
        deadline: Instant,
    ) -> Result<Inspection, AskError> {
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
        self.replicas
            .iter()
            .filter(|(_, replica)| matches!(replica, Ok((state, _)) if state.is_outvoted))
            .map(|(&id, _)| id)
            .collect()
    }
}

impl TakeOver {
    pub(super) async fn send(
        &self,
        newest: &BTreeMap<u64, NewestLogs>,
        cluster: &Cluster,
        node: u64,
        deadline: Instant,
    ) -> Result<(), AskError> {
        let request = (self, newest);
        cluster
            .ask(node, method::TAKE_OVER, &request, deadline)
            .await
    }
}

#[cfg(test)]
mod tests {
    use quicraft_transport::internal::{Codec as _, RaftCodec};

    use super::*;
    use crate::requests::forward::encoded;

    #[test]
    fn reason_for_a_missing_inspection_is_sent_as_its_text() {
        for (text, is_taking_over) in [("it is taking the group over", true), ("other", false)] {
            let bytes = encoded(&text).unwrap();
            let reason: NotInspected = RaftCodec::decode(&bytes).unwrap();
            assert_eq!(matches!(reason, NotInspected::TakingOver), is_taking_over);
            assert_eq!(encoded(&reason).unwrap(), bytes);
        }
    }
}
