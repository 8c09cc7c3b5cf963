//! The facts that a node reports about itself, for the tables of its peers (PROTOCOL.md, M14).

use std::collections::{BTreeMap, BTreeSet};

use quicraft_storage::CopyProgress;
use serde::{Deserialize, Serialize};

use crate::observation::compare::Doubt;

/// The first protocol version in which [`Trouble::Outvoted`] may also mean that a replica is suspended.
const SUSPENSIONS_SINCE: u16 = 10;

/// The state of a node's disks, from best to worst.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Disk {
    #[default]
    Working,
    /// A disk has less free space than its reserve.
    Low,
    Stalled,
}

impl Disk {
    pub(crate) const fn new(is_stalled: bool, is_low: bool) -> Self {
        if is_stalled {
            Self::Stalled
        } else if is_low {
            Self::Low
        } else {
            Self::Working
        }
    }
}

/// The reason why a replica does not serve normally, from least to most serious.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Trouble {
    /// The replica needs longer than the grace period to apply what has been committed.
    Behind,
    /// The replica needs more than twice that time.
    Stuck,
    /// The replica's state differs from that of the majority or, while there is none, from the one
    /// that serves.
    Outvoted,
    /// The replica stores no entries, because its disk is almost full.
    Full,
    /// The replica has stopped or cannot be opened.
    Failed,
}

/// The condition of a node. Healthy replicas are left out, so idle groups cost nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Condition {
    /// Whether the node cannot serve at all, for example because it is stopping, has lost its disk,
    /// or is configured for other groups than the cluster has.
    pub(crate) is_out: bool,
    /// The number of bytes that the node can store before it is low on space. It is negative below
    /// the reserve, and `None` if no disk is watched.
    pub(crate) room: Option<i64>,
    /// The replicas that do not serve normally, by group ID.
    pub(crate) troubles: BTreeMap<u64, Trouble>,
    /// The progress of each operation that the node is carrying out, by the operation's ID.
    pub(crate) operations: BTreeMap<u64, String>,
    /// Whether the node has trouble in a group that other nodes serve.
    pub(crate) is_impaired: bool,
    /// The members to which the node has no link.
    pub(crate) down: BTreeSet<u64>,
    /// The snapshots that the node is saving, sending, receiving or loading.
    pub(crate) copies: Vec<CopyProgress>,
    /// The evidence that comparisons have found against the node's replicas, by group ID. It is sent
    /// after the condition.
    #[serde(skip)]
    pub(crate) doubts: BTreeMap<u64, Doubt>,
}

impl Condition {
    /// Returns the condition for a peer with the protocol version `version`. An older peer would take a
    /// suspended replica for a wrong one and might delete it, so it learns only that it cannot serve.
    pub(crate) fn for_version(mut self, version: u16) -> Self {
        if version >= SUSPENSIONS_SINCE {
            return self;
        }
        for (id, trouble) in &mut self.troubles {
            if *trouble == Trouble::Outvoted && self.doubts.get(id) != Some(&Doubt::Outvoted) {
                *trouble = Trouble::Stuck;
            }
        }
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Protocol rule M14.
    #[test]
    fn protocol_9_does_not_call_a_suspended_replica_outvoted() {
        let condition = Condition {
            troubles: [(1, Trouble::Outvoted), (2, Trouble::Outvoted)].into(),
            doubts: [(1, Doubt::Outvoted), (2, Doubt::Disputed)].into(),
            ..Condition::default()
        };
        assert_eq!(condition.clone().for_version(10), condition);
        let expected = [(1, Trouble::Outvoted), (2, Trouble::Stuck)].into();
        assert_eq!(condition.for_version(9).troubles, expected);
    }
}
