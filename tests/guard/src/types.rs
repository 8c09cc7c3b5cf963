//! The Raft types of the measured requests. The test harness's types are not used because they
//! would pull in the complete cluster code.

use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

openraft::declare_raft_types!(
    /// Raft types with opaque commands and an empty response.
    pub(crate) TypeConfig: D = Command, R = (), NodeId = u64, Node = openraft::BasicNode
);

/// Bytes to replicate.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Command(pub(crate) Bytes);

impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.0.len())
    }
}
