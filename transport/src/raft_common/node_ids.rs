//! Maps between openraft node IDs and the node IDs in certificates.

use std::fmt;
use std::sync::Arc;

use quicraft_identity::NodeId;

type ToCertificate<I> = dyn Fn(&I) -> Option<NodeId> + Send + Sync;
type ToRaft<I> = dyn Fn(NodeId) -> Option<I> + Send + Sync;

/// A two-way mapping between an application's node IDs and the node IDs in certificates.
///
/// Certificates use `u64` IDs starting at 1. If openraft uses the same IDs, no mapping is needed.
/// If its IDs start at 0, use [`NodeIds::from_zero`]. Otherwise, provide both conversions:
///
/// ```
/// use quicraft_transport::{NodeId, openraft_010::NodeIds};
///
/// let ids = NodeIds::new(
///     |name: &String| NodeId::new(name.strip_prefix("node-")?.parse().ok()?).ok(),
///     |node| format!("node-{node}"),
/// );
/// ```
///
/// All nodes in a group must use the same mapping, and the two conversions must be inverses. A peer
/// whose ID does not map to its own certificate is refused for impersonating another node.
///
/// For IDs that are chosen at run time, such as UUIDs, use [`NodeIds::lookup`].
pub struct NodeIds<I> {
    to_certificate: Arc<ToCertificate<I>>,
    to_raft: Arc<ToRaft<I>>,
    is_fixed: bool,
}

impl<I> NodeIds<I> {
    /// Creates a mapping from two conversion functions.
    ///
    /// `certificate` converts an openraft node ID to a certificate node ID. If it returns `None`,
    /// the node cannot be a peer. `raft` is the inverse conversion. Both are called often and must
    /// not block.
    pub fn new(
        certificate: impl Fn(&I) -> Option<NodeId> + Send + Sync + 'static,
        raft: impl Fn(NodeId) -> I + Send + Sync + 'static,
    ) -> Self {
        Self {
            to_certificate: Arc::new(certificate),
            to_raft: Arc::new(move |node| Some(raft(node))),
            is_fixed: true,
        }
    }

    /// Creates a mapping that looks up IDs in a table that the application maintains. The table may
    /// change while the group runs, and each group can have its own table.
    ///
    /// Both functions return `None` for a node that is not in the table. They are called for every
    /// RPC and must not block. RPCs between two nodes fail, and are retried, until both nodes have
    /// each other in their tables. This node's own entry must exist before the group is served.
    ///
    /// The table must be one-to-one. Remove a replica from the group's membership before you start
    /// another replica of that group on the same node. Otherwise the leader attributes the new
    /// replica's acknowledgements to the old replica.
    ///
    /// Do not store the table only in the group's own log. A lagging follower must be able to
    /// recognize a new leader before it has received the log entry that adds that leader.
    ///
    /// ```
    /// use std::collections::BTreeMap;
    /// use std::sync::{Arc, RwLock};
    ///
    /// use quicraft_transport::{NodeId, openraft_010::NodeIds};
    ///
    /// let table = Arc::new(RwLock::new(BTreeMap::<u128, NodeId>::new()));
    /// let forward = Arc::clone(&table);
    /// let backward = Arc::clone(&table);
    /// let ids = NodeIds::lookup(
    ///     move |uuid| forward.read().ok()?.get(uuid).copied(),
    ///     move |node| {
    ///         let table = backward.read().ok()?;
    ///         let (uuid, _) = table.iter().find(|(_, known)| **known == node)?;
    ///         Some(*uuid)
    ///     },
    /// );
    ///
    /// let uuid = 0x936d_a01f_9abd_4d9d_80c7_02af_85c8_22a8;
    /// let node = NodeId::new(4)?;
    /// assert_eq!(ids.try_raft(node), None);
    /// table.write().unwrap().insert(uuid, node);
    /// assert_eq!(ids.try_raft(node), Some(uuid));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn lookup(
        certificate: impl Fn(&I) -> Option<NodeId> + Send + Sync + 'static,
        raft: impl Fn(NodeId) -> Option<I> + Send + Sync + 'static,
    ) -> Self {
        Self {
            to_certificate: Arc::new(certificate),
            to_raft: Arc::new(raft),
            is_fixed: false,
        }
    }

    /// Returns the certificate node ID for an openraft node ID, or 0 if it has none. No certificate
    /// has the ID 0.
    pub fn number(&self, id: &I) -> u64 {
        (self.to_certificate)(id).map_or(0, NodeId::get)
    }

    /// Returns the openraft node ID for a certificate node ID.
    ///
    /// # Panics
    ///
    /// Panics if the mapping was created with [`NodeIds::lookup`] and does not contain `node`. Use
    /// [`NodeIds::try_raft`] with such a mapping.
    pub fn raft(&self, node: NodeId) -> I {
        self.try_raft(node)
            .unwrap_or_else(|| panic!("`NodeIds` has no Raft ID for node {node}"))
    }

    /// Returns the openraft node ID for a certificate node ID, or `None` if it is not known.
    pub fn try_raft(&self, node: NodeId) -> Option<I> {
        (self.to_raft)(node)
    }

    /// Returns `true` if the mapping never changes, covers every node, and is the same on all
    /// nodes. Returns `false` for a mapping that was created with [`NodeIds::lookup`].
    pub(crate) const fn is_fixed(&self) -> bool {
        self.is_fixed
    }
}

impl NodeIds<u64> {
    /// Returns the identity mapping, in which openraft and the certificates use the same IDs.
    pub fn same() -> Self {
        Self::new(|&id| NodeId::new(id).ok(), NodeId::get)
    }

    /// Returns the mapping for openraft IDs that start at 0. Node 0 uses certificate 1, node 1 uses
    /// certificate 2, and so on.
    pub fn from_zero() -> Self {
        Self::new(
            |&id| NodeId::new(id.checked_add(1)?).ok(),
            |node| node.get() - 1,
        )
    }
}

impl<I> Clone for NodeIds<I> {
    fn clone(&self) -> Self {
        Self {
            to_certificate: Arc::clone(&self.to_certificate),
            to_raft: Arc::clone(&self.to_raft),
            is_fixed: self.is_fixed,
        }
    }
}

impl<I> fmt::Debug for NodeIds<I> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("NodeIds")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn zero_based_ids_map_to_one_based_certificates() {
        let ids = NodeIds::from_zero();
        assert_eq!((ids.number(&0), ids.number(&6)), (1, 7));
        // `u64::MAX + 1` is not a valid certificate node ID.
        assert_eq!(ids.number(&u64::MAX), 0);
        assert_eq!(ids.raft(NodeId::new(1).unwrap()), 0);
    }
}
