//! Parses the labels in a node's JSON responses. No other module of the command compares a label.
//!
//! The node may run an earlier or a later version, so an unknown label is never an error.

use std::fmt;

use quicraft_admin::overview::{MemberSeen, NodeSeen};
use serde::{Deserialize, Serialize};

/// The state of an operation.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum OperationState {
    Running,
    Done,
    Failed,
    /// The operation has ended in another way, such as `cancelled`.
    #[serde(untagged)]
    Other(String),
}

impl fmt::Display for OperationState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Running => "running",
            Self::Done => "done",
            Self::Failed => "failed",
            Self::Other(label) => label,
        })
    }
}

/// The state shown for a group member: `Dead` or `Failed` if it is down, and otherwise its role.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MemberState {
    Dead,
    Failed,
    Learner,
    Joining,
    Voter,
}

impl MemberState {
    pub(crate) fn of(member: &MemberSeen) -> Self {
        match (member.life.as_str(), member.role.as_str()) {
            ("dead", _) => Self::Dead,
            ("failed", _) => Self::Failed,
            (_, "learner") => Self::Learner,
            (_, "coming") => Self::Joining,
            _ => Self::Voter,
        }
    }
}

/// Returns whether `node` has been removed from the cluster.
pub(crate) fn is_removed(node: &NodeSeen) -> bool {
    node.standing.as_deref() == Some("removed")
}
