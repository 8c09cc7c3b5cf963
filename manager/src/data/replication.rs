//! Replication factors, with which the manager chooses the nodes of each group.
//!
//! Give a family of groups a factor with
//! [`ClusterSpec::with_replication`](crate::ClusterSpec::with_replication) or
//! [`RaftManager::set_replication`](crate::RaftManager::set_replication). The leader of the `meta`
//! group then keeps that many voters in each of those groups, and spreads the voters and the
//! leaders evenly over the nodes and across [zones](crate::zones).
//! [`RaftManager::rebalancing`](crate::RaftManager::rebalancing) reports the progress.
//!
//! `docs/scaling.md` in the repository describes the rules in full.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::GroupName;
pub use crate::data::meta::replication::{
    MoveStage, MoveStep, ReplicaMove, Replication, ReplicationCommand,
};

/// The progress of rebalancing, as one node sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Rebalancing {
    /// Whether an operator has paused rebalancing.
    pub is_paused: bool,
    /// The moves in progress.
    pub moves: BTreeMap<GroupName, ReplicaMove>,
    /// The number of moves that have not begun. This is an estimate while other moves are in
    /// progress, and leaves out moves that need a node which is down.
    pub planned: usize,
    /// A node that has no zone although other nodes have one. Replicas are not evened out until
    /// that node has a zone too.
    pub awaits_zone: Option<u64>,
    /// The groups whose replicas are neither moved nor deleted for the sake of balance, because one
    /// replica has failed or all replicas are in doubt. A missing replica is still added, and may
    /// then be a copy of a doubtful one. See `docs/replicas.md` in the repository.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub held: Vec<GroupName>,
}

impl Rebalancing {
    /// Returns whether no move is in progress or planned.
    pub fn is_done(&self) -> bool {
        self.moves.is_empty() && self.planned == 0
    }
}
