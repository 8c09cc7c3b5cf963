//! The wire format of openraft 0.9 messages (PROTOCOL.md, R17 and R18).
//!
//! The messages are our own structs around openraft's `Vote`, `LogId`, `Entry` and membership
//! types, with the same layout as for 0.10. A message has no version field, so any change to the
//! bytes requires new method numbers.

mod append;
mod snapshot;
mod vote;

#[cfg(test)]
mod golden;

pub(super) use self::append::{
    AppendFrame, AppendRange, AppendReply, decode_append, encode_append, encode_head,
};
#[cfg(test)]
pub(super) use self::snapshot::SnapshotReply;
pub(super) use self::snapshot::{SnapshotHead, SnapshotOfferRequest};
pub(super) use self::vote::{VoteReply, VoteRequestBody};

use std::marker::PhantomData;

use openraft09::NodeId;

use crate::raft_common::node_ids::NodeIds;
use crate::raft_common::openraft_version::RaftTypes;

pub(super) use openraft09::{LogId, Vote};

/// The method numbers that identify openraft 0.9 messages. Each number is 32 higher than the number
/// of the same method for openraft 0.10.
pub(super) mod method {
    /// An append without entries, sent as a call on the Control lane.
    pub(crate) const HEARTBEAT: u16 = 34;
    /// A vote request, sent as a call on the Control lane.
    pub(crate) const VOTE: u16 = 35;
    /// A call on the Control lane that asks how much of a snapshot the receiver already has.
    pub(crate) const SNAPSHOT_OFFER: u16 = 39;
    /// A stream of append requests, which replicates log entries.
    pub(crate) const APPEND: u16 = 40;
    /// A snapshot, sent as a transfer on the Snapshot lane.
    pub(crate) const SNAPSHOT: u16 = 41;
}

/// The vote, leader ID and log ID types of openraft 0.9, for the node ID type `I`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Ids<I>(PhantomData<I>);

/// Identifies a leader. Leaders are ordered by their term first.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd)]
pub(crate) struct Leader<I> {
    term: u64,
    node: Option<I>,
}

impl<I: NodeId> RaftTypes for Ids<I> {
    type NodeId = I;
    type Vote = Vote<I>;
    type Leader = Leader<I>;
    type LogId = LogId<I>;

    const SNAPSHOT_OFFER: u16 = method::SNAPSHOT_OFFER;
    const SNAPSHOT: u16 = method::SNAPSHOT;

    fn is_leader(vote: &Vote<I>) -> bool {
        vote.is_committed()
    }

    fn certificate_id(vote: &Vote<I>, ids: &NodeIds<I>) -> u64 {
        match vote.leader_id().voted_for() {
            Some(node) => ids.number(&node),
            None => 0,
        }
    }

    fn leader(vote: &Vote<I>) -> Leader<I> {
        let leader_id = vote.leader_id();
        Leader {
            term: leader_id.get_term(),
            node: leader_id.voted_for(),
        }
    }

    fn is_later(entry: &LogId<I>, leader: &Leader<I>) -> bool {
        entry.leader_id.term > leader.term
    }
}
