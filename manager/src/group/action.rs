//! Actions that an operator can run on one member of a group, and their outcomes.

use serde::{Deserialize, Serialize};

/// An action that runs on the node that receives it, rather than on the group's leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub enum GroupAction {
    /// Builds a snapshot of everything that the node has applied.
    Snapshot,
    /// Purges the log up to `upto`, or up to the latest snapshot if that is older.
    Purge {
        /// The index of the last entry to purge.
        upto: u64,
    },
    /// Starts an election. A pre-vote runs first, so a healthy leader is not displaced. To move
    /// leadership, use a leadership transfer instead.
    Elect,
    /// Transfers this node's leadership to the voter with the least replication lag.
    StepDown,
}

/// The result of a [`GroupAction`], reported after the action has finished.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum ActionOutcome {
    /// A snapshot is available.
    Snapshot {
        /// The index of the last entry in the snapshot.
        index: u64,
    },
    /// The log was purged.
    Purged {
        /// The index of the last purged entry.
        upto: u64,
    },
    /// This node is the leader.
    Leads {
        /// The term, as formatted by openraft.
        term: String,
    },
    /// This node stepped down, and another node is the leader.
    SteppedDown {
        /// The new leader's node ID.
        leader: u64,
    },
    /// The action had no effect.
    Nothing {
        /// The reason why the action had no effect.
        reason: String,
    },
}
