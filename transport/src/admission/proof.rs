//! The proof that a peer was admitted.

use std::fmt;

use quicraft_identity::NodeId;

/// A node whose certificate and handshake have passed admission.
///
/// Only admission can create this type, so code that holds one does not need to verify the peer's
/// identity again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct AuthenticatedNode {
    node: NodeId,
}

impl AuthenticatedNode {
    pub(super) const fn new(node: NodeId) -> Self {
        Self { node }
    }

    /// Creates a value without a handshake, for testing the layers above admission.
    #[cfg(test)]
    pub(crate) const fn for_tests(node: NodeId) -> Self {
        Self { node }
    }

    /// Returns the node's ID.
    pub const fn node(self) -> NodeId {
        self.node
    }
}

impl fmt::Display for AuthenticatedNode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.node.fmt(f)
    }
}
