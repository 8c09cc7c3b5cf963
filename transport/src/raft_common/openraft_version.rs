//! Abstracts over the differences between openraft 0.9 and 0.10.
//!
//! Each version has its own messages and method numbers. The handshake is therefore independent of
//! the openraft version, and one process can run groups on both. Code that does not depend on
//! openraft's types is shared in `raft_common`.

use std::fmt::{self, Debug};

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::node_ids::NodeIds;

/// The vote and ID types of one openraft version. Shared code uses them in messages and to identify
/// a partly received snapshot.
pub(crate) trait RaftTypes: Clone + Debug + Eq + 'static {
    /// A node ID.
    type NodeId: 'static;
    /// A candidate's or leader's vote.
    type Vote: Clone + Debug + PartialEq + Serialize + DeserializeOwned + Send + Sync;
    /// A leader ID. The ID of a leader that was elected later compares as greater.
    type Leader: Clone + Debug + Eq + PartialOrd + Send + Sync + 'static;
    /// A log ID.
    type LogId: Clone
        + Debug
        + PartialOrd
        + Eq
        + Serialize
        + DeserializeOwned
        + Send
        + Sync
        + 'static;

    /// The method number of the request that asks how much of a snapshot the receiver already has.
    const SNAPSHOT_OFFER: u16;
    /// The method number of a snapshot transfer.
    const SNAPSHOT: u16;

    /// Returns whether `vote` is committed, which makes it a leader's vote.
    fn is_leader(vote: &Self::Vote) -> bool;
    /// Returns the certificate ID of the candidate or leader in `vote`. Returns 0 if the vote
    /// contains no node, or if that node has no certificate ID.
    fn certificate_id(vote: &Self::Vote, ids: &NodeIds<Self::NodeId>) -> u64;
    /// Returns the leader ID in `vote`.
    fn leader(vote: &Self::Vote) -> Self::Leader;
    /// Returns whether the log ID `entry` belongs to a later term than `leader`.
    fn is_later(entry: &Self::LogId, leader: &Self::Leader) -> bool;
}

/// An openraft version. Only nodes on the same version can exchange Raft messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OpenraftVersion {
    /// openraft 0.9.
    V09,
    /// openraft 0.10.
    V010,
}

impl OpenraftVersion {
    /// Returns the openraft version that uses the method number `method`, or `None` if the number
    /// is not a Raft method. Protocol rules R4 and R17 list the numbers.
    pub(crate) const fn of(method: u16) -> Option<Self> {
        match method {
            2..=5 | 7..=10 => Some(Self::V010),
            34 | 35 | 39..=41 => Some(Self::V09),
            _ => None,
        }
    }
}

impl fmt::Display for OpenraftVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::V09 => "0.9",
            Self::V010 => "0.10",
        })
    }
}
