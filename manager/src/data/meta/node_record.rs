//! The cluster's record of one node, and its validation.

use std::fmt;

use quicraft_transport::internal::limits::ADDRESSES_MAX;
use quicraft_transport::{InvalidAddress, NodeId, PeerAddress};
use serde::{Deserialize, Serialize};

use crate::data::label::Label;

/// The maximum size of the application's data about a node: 4 KiB.
///
/// That is enough for an address and a few labels. The limit is small because a node's
/// record appears in every membership of every group.
pub const DATA_BYTES_MAX: usize = 4 << 10;

/// The membership state of a node in the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub enum NodeStanding {
    /// The node is admitted and is being added to its groups.
    Joining,
    /// The node has joined its groups.
    Member,
    /// The node is still admitted, and is being removed from its groups.
    Leaving,
    /// The node may never rejoin, and its ID is never reused.
    Removed,
}

impl Label for NodeStanding {
    const ALL: &'static [Self] = &[Self::Joining, Self::Member, Self::Leaving, Self::Removed];

    fn label(self) -> &'static str {
        match self {
            Self::Joining => "joining",
            Self::Member => "member",
            Self::Leaving => "leaving",
            Self::Removed => "removed",
        }
    }
}

impl fmt::Display for NodeStanding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.label())
    }
}

/// The description of a node that the `meta` group stores. Once the node is in the cluster, only
/// its addresses can be changed, with
/// [`RaftManager::change_address`](crate::RaftManager::change_address).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
#[must_use]
pub struct NodeRecord {
    /// The node ID. Must not be 0.
    pub node: u64,
    /// The addresses at which peers reach the node, as `host:port` or `[v6]:port`. There must be at
    /// least one, and at most 16.
    pub addresses: Vec<String>,
    /// The SHA-256 hash of the public key that the node must use, or `None` if the record pins no
    /// key. The hash covers the certificate's subject public key info.
    pub pin: Option<[u8; 32]>,
    /// Application data about the node, such as the address at which it serves clients. At most
    /// [`DATA_BYTES_MAX`] bytes. The manager does not interpret it.
    pub data: String,
}

/// The reason why a node record is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum InvalidNode {
    /// The node ID is 0.
    #[error("0 is not a valid node ID; number the nodes from 1")]
    Zero,
    /// The node has no address.
    #[error("node {node} has no address")]
    NoAddress {
        /// The node's ID.
        node: u64,
    },
    /// The node has too many addresses.
    #[error("node {node} has {count} addresses; the limit is {ADDRESSES_MAX}")]
    TooManyAddresses {
        /// The node's ID.
        node: u64,
        /// The number of addresses in the record.
        count: usize,
    },
    /// An address cannot be parsed.
    #[error("node {node} has an invalid address: {source}")]
    Address {
        /// The node's ID.
        node: u64,
        /// The parse error.
        #[source]
        source: InvalidAddress,
    },
    /// An address is listed twice.
    #[error("node {node} has the address {address} twice")]
    AddressTwice {
        /// The node's ID.
        node: u64,
        /// The duplicate address.
        address: String,
    },
    /// The application data is too large.
    #[error("node {node} has {size} bytes of data; the limit is {DATA_BYTES_MAX}")]
    DataTooLarge {
        /// The node's ID.
        node: u64,
        /// The size of the data in bytes.
        size: usize,
    },
}

impl NodeRecord {
    /// Creates the record of a node that is reachable at `addresses`.
    pub fn new(node: u64, addresses: impl IntoIterator<Item = impl Into<String>>) -> Self {
        Self {
            node,
            addresses: addresses.into_iter().map(Into::into).collect(),
            pin: None,
            data: String::new(),
        }
    }

    /// Sets the application data.
    pub fn with_data(mut self, data: impl Into<String>) -> Self {
        self.data = data.into();
        self
    }

    /// Pins the node to the public key with this SHA-256 hash.
    pub const fn pinned(mut self, key_hash: [u8; 32]) -> Self {
        self.pin = Some(key_hash);
        self
    }

    /// Validates the record on its own, without comparing it to other nodes.
    ///
    /// # Errors
    ///
    /// Returns an [`InvalidNode`] that names the invalid value.
    pub fn validate(&self) -> Result<(), InvalidNode> {
        let node = self.node;
        NodeId::new(node).map_err(|_| InvalidNode::Zero)?;
        let count = self.addresses.len();
        if count == 0 {
            return Err(InvalidNode::NoAddress { node });
        }
        if count > ADDRESSES_MAX {
            return Err(InvalidNode::TooManyAddresses { node, count });
        }
        for (position, address) in self.addresses.iter().enumerate() {
            if let Err(source) = address.parse::<PeerAddress>() {
                return Err(InvalidNode::Address { node, source });
            }
            if self.addresses[..position].contains(address) {
                return Err(InvalidNode::AddressTwice {
                    node,
                    address: address.clone(),
                });
            }
        }
        let size = self.data.len();
        if size > DATA_BYTES_MAX {
            return Err(InvalidNode::DataTooLarge { node, size });
        }
        Ok(())
    }

    /// Returns the node's addresses, parsed for use with the transport. Addresses that do not parse
    /// are skipped. That cannot happen if the record has been validated.
    pub fn peer_addresses(&self) -> Vec<PeerAddress> {
        self.addresses
            .iter()
            .filter_map(|address| address.parse().ok())
            .collect()
    }
}

/// An openraft `Node` type that can be built from the cluster's record of a node.
///
/// Implement this trait if your type config uses a custom `Node` type. A given record must always
/// produce the same value on every node, because the manager keeps updating a group's membership
/// until the membership holds that value.
pub trait ClusterNode: openraft::Node {
    /// Builds the `Node` value for `record`.
    fn of(record: &NodeRecord) -> Self;
}

impl ClusterNode for openraft::BasicNode {
    fn of(record: &NodeRecord) -> Self {
        Self::new(record.addresses.first().cloned().unwrap_or_default())
    }
}

impl ClusterNode for openraft::EmptyNode {
    fn of(_: &NodeRecord) -> Self {
        Self::new()
    }
}

impl ClusterNode for () {
    fn of(_: &NodeRecord) -> Self {}
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(address: &str) -> NodeRecord {
        NodeRecord::new(3, [address])
    }

    #[test]
    fn invalid_record_is_rejected() {
        at("10.0.0.3:4000").validate().unwrap();
        assert_eq!(
            NodeRecord::new(0, ["a:1"]).validate(),
            Err(InvalidNode::Zero)
        );
        let none = NodeRecord::new(3, Vec::<String>::new());
        assert_eq!(none.validate(), Err(InvalidNode::NoAddress { node: 3 }));
        for malformed in ["", "host", "host:0", "::1:4000", "host:x"] {
            let invalid = at(malformed).validate();
            assert!(
                matches!(invalid, Err(InvalidNode::Address { node: 3, .. })),
                "{malformed:?}: {invalid:?}"
            );
        }
        let twice = NodeRecord::new(3, ["a:1", "b:1", "a:1"]).validate();
        assert!(matches!(twice, Err(InvalidNode::AddressTwice { .. })));
    }

    #[test]
    fn address_count_and_data_size_are_limited() {
        let many = |count: usize| NodeRecord::new(3, (1..=count).map(|port| format!("a:{port}")));
        many(ADDRESSES_MAX).validate().unwrap();
        let over = many(ADDRESSES_MAX + 1).validate();
        assert!(matches!(
            over,
            Err(InvalidNode::TooManyAddresses { count: 17, .. })
        ));
        let data = |bytes: usize| at("a:1").with_data("x".repeat(bytes));
        data(DATA_BYTES_MAX).validate().unwrap();
        let over = data(DATA_BYTES_MAX + 1).validate();
        assert!(matches!(
            over,
            Err(InvalidNode::DataTooLarge { size: 4097, .. })
        ));
    }
}
