//! The types that the meta group replicates: cluster changes and the application's notes.

use std::fmt;

use quicraft_manager::{MetaCommand, MetaReply};
use serde::{Deserialize, Serialize};

use crate::raft::SeededRuntime;

openraft::declare_raft_types!(
    /// Raft types for a meta group that stores application notes alongside the cluster state.
    pub MetaTypes:
        D = MetaEntry,
        R = MetaAnswer,
        NodeId = u64,
        Node = openraft::BasicNode,
        AsyncRuntime = SeededRuntime,
);

/// A command of the meta group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum MetaEntry {
    /// A change to the cluster.
    Cluster(Box<MetaCommand>),
    /// An application note.
    Note(String),
}

impl From<MetaCommand> for MetaEntry {
    fn from(command: MetaCommand) -> Self {
        Self::Cluster(Box::new(command))
    }
}

impl fmt::Display for MetaEntry {
    /// Prints only the kind of entry, because logs must not contain payloads.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Cluster(_) => "a change of the cluster",
            Self::Note(_) => "a note",
        })
    }
}

/// The result of applying a [`MetaEntry`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum MetaAnswer {
    /// The response to a cluster change.
    Cluster(MetaReply),
    /// The response to a note or to one of openraft's own entries.
    Noted,
}

impl TryFrom<MetaAnswer> for MetaReply {
    type Error = MetaAnswer;

    fn try_from(answer: MetaAnswer) -> Result<Self, MetaAnswer> {
        match answer {
            MetaAnswer::Cluster(reply) => Ok(reply),
            other @ MetaAnswer::Noted => Err(other),
        }
    }
}
