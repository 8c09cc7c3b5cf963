//! The mistakes of a careless operator, as plain data.

use serde::{Deserialize, Serialize};

/// An action that an operator takes without regard for the state of the cluster.
///
/// Nodes are named by the IDs of the bootstrap nodes, which also stand for their replacements.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mistake {
    /// The operator's action.
    pub action: RiskyAction,
    /// The node that is missing in the meantime, if any.
    pub absence: Option<Absence>,
    /// The replica that is damaged in the meantime, if any.
    pub damage: Option<StateDamage>,
}

/// An action that makes the cluster choose among the copies of a group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum RiskyAction {
    /// Starts nodes on copies of their data, of any age.
    Restore(Restore),
    /// Sets the replication factor.
    SetFactor(u8),
    /// Repairs the cluster after the loss of two nodes.
    Repair(Repair),
    /// Does nothing until the absent node returns or is replaced.
    Wait,
    /// Does exactly what the status advises, until the status is OK.
    Obey(Casualties),
}

/// The nodes that an [obedient](RiskyAction::Obey) operator has to bring back, as disjoint bit sets.
///
/// The crashed, stopped and lost nodes together must be at most two, so that each shard keeps a running
/// replica. The lost nodes must be a minority.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Casualties {
    /// The nodes that have crashed, and can be started again.
    pub crashed: u64,
    /// The nodes that have been shut down gracefully.
    pub stopped: u64,
    /// The nodes that have been started on their latest copies.
    pub restored: u64,
    /// The nodes that are lost for good.
    pub lost: u64,
}

/// A restore of any number of nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restore {
    /// The restored nodes, as a bit set.
    pub nodes: u64,
    /// The nodes on which the operator runs `finish-restore` without waiting, as a bit set.
    pub finished: u64,
    /// Whether the operator first runs that command while the nodes are still refused.
    pub is_hasty: bool,
}

/// The loss and the repair of all voters of a shard but one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Repair {
    /// The shard.
    pub group: u32,
    /// The number of changes of leader that the survivor misses. If there are any, a backup is taken
    /// after them, whose last entry has a higher term than the survivor's.
    pub missed_terms: u8,
    /// The age of the backup that the operator passes, if any. The latest backup has the age 0, and
    /// the ages wrap around.
    pub backup_age: Option<u8>,
}

/// A node that is missing during a [`Mistake`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Absence {
    /// The node crashes, and starts again afterwards.
    Down(u64),
    /// The node keeps running and serving clients, but reaches no other node until afterwards.
    CutOff(u64),
    /// The node runs the previous protocol version, and is upgraded again afterwards. The cluster has
    /// switched to the current version, so its peers must refuse it.
    RolledBack(u64),
    /// The node crashes, and is replaced afterwards.
    Dead(u64),
}

impl Absence {
    /// Returns the missing node.
    pub const fn node(self) -> u64 {
        let (Self::Down(node) | Self::CutOff(node) | Self::RolledBack(node) | Self::Dead(node)) =
            self;
        node
    }
}

/// Damage to the state of one replica, which a comparison finds before the operator acts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct StateDamage {
    /// The shard.
    pub group: u32,
    /// The damaged node. If it has no replica, the next voter is damaged instead.
    pub node: u64,
    /// Whether the replica is made the leader first.
    pub leads: bool,
    /// Whether the digest fails instead of differing, provided that the state is durable.
    pub is_unreadable: bool,
}
