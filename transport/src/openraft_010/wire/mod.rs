//! The Raft messages as they stand on the wire: our own structs around openraft's `Vote`, `LogId`,
//! `Entry` and membership.
//!
//! openraft's own message types are not sent, because a field that a later openraft adds to them
//! would silently change the bytes. Enums carry an explicit tag byte. A change of bytes is a change
//! of [`RAFT_WIRE_VERSION`](super::RAFT_WIRE_VERSION), which travels in the handshake; golden bytes in the tests notice it.
//! This room must not know where messages come from or go to. Messages are checked for what openraft
//! asserts of them, because bytes from a peer must not panic a Raft core.

pub(crate) mod append;
pub(crate) mod beats;
mod entry;
mod heartbeat;
mod snapshot;
mod transfer;
mod varint;
mod vote;

#[cfg(test)]
mod golden;
#[cfg(test)]
mod golden_table;
#[cfg(test)]
mod heartbeat_golden;

use openraft::type_config::alias::{CommittedLeaderIdOf, LogIdOf, VoteOf};
use openraft::vote::{RaftLeaderId, RaftVote};
use openraft::{Membership, RaftTypeConfig};

pub(crate) use self::append::{AppendFrame, AppendReply, AppendSplitter, decode_append, end_of};
pub(crate) use self::heartbeat::{HeartbeatReply, decode_heartbeat, encode_heartbeat};
pub(crate) use self::snapshot::SnapshotHead;
pub(crate) use self::transfer::{TransferReply, TransferRequest};
pub(crate) use self::vote::{VoteReply, VoteRequestBody};
pub(crate) use crate::raft_common::wire::SnapshotOfferRequest;
#[cfg(test)]
pub(crate) use crate::raft_common::wire::SnapshotReply;

use crate::raft_common::line::RaftTypes;
use crate::raft_common::node_ids::NodeIds;
use crate::raft_common::wire::{WireError, check_voters};

/// The numbers of the methods, in the header of a call, a session or a transfer.
pub(crate) mod method {
    /// A session of append frames.
    pub(crate) const APPEND: u16 = 1;
    /// An append without entries; it travels with those of other groups.
    pub(crate) const HEARTBEAT: u16 = 2;
    /// A vote, as a call of the Control lane.
    pub(crate) const VOTE: u16 = 3;
    /// A pre-vote, as a call of the Control lane.
    pub(crate) const PRE_VOTE: u16 = 4;
    /// A transfer of leadership, as a call of the Control lane.
    pub(crate) const TRANSFER_LEADER: u16 = 5;
    /// A snapshot, as a transfer of the Snapshot lane.
    pub(crate) const SNAPSHOT: u16 = 6;
    /// What the receiver has kept of a snapshot, as a call of the Control lane.
    pub(crate) const SNAPSHOT_OFFER: u16 = 7;
    /// [`APPEND`] with entries whose fields have names.
    pub(crate) const APPEND_NAMED: u16 = 8;
    /// [`SNAPSHOT`] with nodes whose fields have names.
    pub(crate) const SNAPSHOT_NAMED: u16 = 9;

    /// A frame of heartbeats of all groups, as a call of the Control lane to the node.
    pub(crate) const BEATS: u16 = 1;
    /// Answers to one that come after its reply, as a call of the Control lane to the node.
    pub(crate) const LATE_ANSWERS: u16 = 2;
}

impl<C: RaftTypeConfig> RaftTypes for C {
    type NodeId = C::NodeId;
    type Vote = VoteOf<C>;
    type Leader = CommittedLeaderIdOf<C>;
    type LogId = LogIdOf<C>;

    const SNAPSHOT_OFFER: u16 = method::SNAPSHOT_OFFER;
    const SNAPSHOT: (u16, u16) = (method::SNAPSHOT, method::SNAPSHOT_NAMED);

    fn is_leader(vote: &VoteOf<C>) -> bool {
        vote.is_committed()
    }

    fn named(vote: &VoteOf<C>, ids: &NodeIds<C::NodeId>) -> u64 {
        ids.number(vote.leader_id().node_id())
    }

    fn leader(vote: &VoteOf<C>) -> CommittedLeaderIdOf<C> {
        vote.leader_id().to_committed()
    }

    fn is_later(entry: &LogIdOf<C>, than: &CommittedLeaderIdOf<C>) -> bool {
        entry.committed_leader_id() > than
    }
}

/// See [`check_voters`].
fn check_membership<C: RaftTypeConfig>(
    membership: &Membership<C::NodeId, C::Node>,
) -> Result<(), WireError> {
    check_voters(membership.get_joint_config(), |id| {
        membership.get_node(id).is_some()
    })
}
