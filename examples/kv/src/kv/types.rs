//! The key-value store's Raft types: commands, responses and node addresses.

use std::fmt;

use bytes::Bytes;
use quicraft_manager::{ClusterNode, MetaCommand, MetaReply, NodeRecord};
use serde::{Deserialize, Serialize};

/// The release number of this version of `kv`, which increases with each release.
///
/// A node starts writing a new data format only after every node runs a release that can read it.
/// The `kv` of version 0.1.0 had no release number, and counts as release 0.
pub const RELEASE: u64 = 1;

openraft::declare_raft_types!(
    /// The openraft type configuration that all groups of the store use.
    pub TypeConfig:
        D = Command,
        R = Applied,
        NodeId = u64,
        Node = KvNode,
);

/// A log ID: the leader that proposed an entry, and the entry's index.
pub type LogId = openraft::type_config::alias::LogIdOf<TypeConfig>;
/// A Raft log entry.
pub type Entry = openraft::type_config::alias::EntryOf<TypeConfig>;
/// A Raft vote.
pub type Vote = openraft::type_config::alias::VoteOf<TypeConfig>;
/// A membership and the log ID of the entry that contains it.
pub type StoredMembership = openraft::type_config::alias::StoredMembershipOf<TypeConfig>;
/// The metadata of a snapshot.
pub type SnapshotMeta = openraft::type_config::alias::SnapshotMetaOf<TypeConfig>;

/// A change to the store, as proposed by a client and stored in the log.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Command {
    /// Sets `key` to `value`, replacing any previous value.
    Put {
        /// The key, which must not be empty.
        key: Bytes,
        /// The value, which may be empty.
        value: Bytes,
    },
    /// Removes `key`. Does nothing if the key does not exist.
    Delete {
        /// The key, which must not be empty.
        key: Bytes,
    },
    /// Changes the cluster's nodes or groups. Only the `meta` group receives this command.
    Meta(Box<MetaCommand>),
}

impl From<MetaCommand> for Command {
    fn from(command: MetaCommand) -> Self {
        Self::Meta(Box::new(command))
    }
}

impl Command {
    /// Creates a command that sets `key` to `value`.
    pub fn put(key: impl Into<Bytes>, value: impl Into<Bytes>) -> Self {
        Self::Put {
            key: key.into(),
            value: value.into(),
        }
    }

    /// Creates a command that removes `key`.
    pub fn delete(key: impl Into<Bytes>) -> Self {
        Self::Delete { key: key.into() }
    }
}

/// Shows lengths rather than contents, so that log lines stay short and do not leak values.
impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Put { key, value } => {
                write!(
                    f,
                    "put(key of {} bytes, value of {} bytes)",
                    key.len(),
                    value.len()
                )
            }
            Self::Delete { key } => write!(f, "delete(key of {} bytes)", key.len()),
            Self::Meta(command) => write!(f, "meta({command:?})"),
        }
    }
}

impl fmt::Debug for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// The response to an applied entry.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Applied {
    /// Whether the key had a value before the command was applied. This is `false` for entries that
    /// do not refer to a key.
    pub existed: bool,
    /// The result of a cluster change. Set only for [`Command::Meta`].
    pub meta: Option<MetaReply>,
}

/// The error returned when an [`Applied`] is converted to a [`MetaReply`], but is not the response
/// to a cluster change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the response is not the result of a cluster change")]
pub struct NotMeta;

impl TryFrom<Applied> for MetaReply {
    type Error = NotMeta;

    fn try_from(applied: Applied) -> Result<Self, NotMeta> {
        applied.meta.ok_or(NotMeta)
    }
}

impl Applied {
    /// Creates the response to a put or delete. Pass `true` if the key had a value before the
    /// command was applied.
    pub const fn new(existed: bool) -> Self {
        Self {
            existed,
            meta: None,
        }
    }

    /// Creates the response to a cluster change.
    pub const fn of_meta(reply: MetaReply) -> Self {
        Self {
            existed: false,
            meta: Some(reply),
        }
    }
}

/// A node's addresses, as stored in a group's membership.
///
/// The membership includes the HTTP address, so every node can redirect clients without a lookup.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct KvNode {
    /// The node's QUIC address, as `host:port`.
    pub raft: String,
    /// The node's HTTP address, as `host:port`.
    pub http: String,
}

impl KvNode {
    /// Creates a node that peers reach at `raft` and clients reach at `http`.
    pub fn new(raft: impl Into<String>, http: impl Into<String>) -> Self {
        Self {
            raft: raft.into(),
            http: http.into(),
        }
    }
}

impl KvNode {
    /// Returns the [`NodeRecord`] that describes the node with ID `node` in the cluster state. The
    /// HTTP address is stored in the record's application data.
    pub fn record(&self, node: u64) -> NodeRecord {
        NodeRecord::new(node, [self.raft.clone()]).with_data(self.http.clone())
    }
}

impl ClusterNode for KvNode {
    fn of(record: &NodeRecord) -> Self {
        let raft = record.addresses.first().cloned();
        Self::new(raft.unwrap_or_default(), record.data.clone())
    }
}

impl fmt::Display for KvNode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "raft {}, http {}", self.raft, self.http)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_round_trips_through_its_cluster_record() {
        let node = KvNode::new("h:1", "h:2");
        let record = node.record(3);
        record.validate().unwrap();
        assert_eq!((record.node, KvNode::of(&record)), (3, node));
    }

    #[test]
    fn only_a_meta_response_converts_to_a_meta_reply() {
        let done = MetaReply::Done;
        assert_eq!(Applied::of_meta(done.clone()).try_into(), Ok(done));
        assert_eq!(MetaReply::try_from(Applied::new(true)), Err(NotMeta));
    }
}
