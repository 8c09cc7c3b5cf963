//! The types that the test Raft groups replicate.

use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

openraft::declare_raft_types!(
    /// Raft types for groups that replicate opaque bytes between nodes with `u64` IDs.
    pub TypeConfig:
        D = Command,
        R = Recorded,
        NodeId = u64,
        Node = openraft::BasicNode,
);

/// Opaque bytes to replicate. Cloning shares the bytes instead of copying them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Command(pub Bytes);

impl Command {
    /// Creates a command from `bytes`.
    pub fn new(bytes: impl Into<Bytes>) -> Self {
        Self(bytes.into())
    }
}

impl fmt::Display for Command {
    /// Prints only the length, because logs must not contain payloads.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.0.len())
    }
}

/// The response to a command: its position in the log.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Recorded {
    /// The index of the log entry.
    pub index: u64,
}
