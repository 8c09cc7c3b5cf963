//! Defines [`AuthenticatedNode`], a type which proves that a peer passed the admission checks.

use std::fmt;

use quicraft_identity::NodeId;

/// A node whose certificate and handshake have passed the admission checks.
///
/// Only the transport's admission checks can create this type, so code that holds an
/// `AuthenticatedNode` does not need to verify the peer's identity again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct AuthenticatedNode {
    node: NodeId,
}

impl AuthenticatedNode {
    pub(super) const fn new(node: NodeId) -> Self {
        Self { node }
    }

    /// Creates an `AuthenticatedNode` without a handshake, for tests of code that runs after
    /// admission.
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
