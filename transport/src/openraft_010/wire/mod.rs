//! The wire format of Raft messages, built from our own structs around openraft's `Vote`, `LogId`,
//! `Entry` and membership types.
//!
//! openraft's message types are not sent directly, because a field added in a later openraft
//! version would silently change the bytes. Enums have an explicit tag byte. Any change to the
//! bytes requires a new [`RAFT_WIRE_VERSION`](crate::frame::RAFT_WIRE_VERSION), which is sent in the
//! handshake, and golden tests detect such changes.
//!
//! Decoding also checks the conditions that openraft asserts, so that a peer's bytes cannot make a
//! Raft core panic.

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

use openraft::RaftTypeConfig;
use openraft::type_config::alias::{CommittedLeaderIdOf, LogIdOf, VoteOf};
use openraft::vote::{RaftLeaderId, RaftVote};

pub(crate) use self::append::{AppendFrame, AppendReply, AppendSplitter, decode_append, end_of};
pub(crate) use self::heartbeat::{HeartbeatReply, decode_heartbeat, encode_heartbeat};
pub(crate) use self::snapshot::SnapshotHead;
pub(crate) use self::transfer::{TransferReply, TransferRequest};
pub(crate) use self::vote::{
    TransferClaim, VoteReply, VoteRequestBody, decode_vote, encode_vote, is_authorized,
};
pub(crate) use crate::raft_common::wire::SnapshotOfferRequest;
#[cfg(test)]
pub(crate) use crate::raft_common::wire::SnapshotReply;

use crate::openraft_010::membership::StandardMembership;
use crate::raft_common::node_ids::NodeIds;
use crate::raft_common::openraft_version::RaftTypes;
use crate::raft_common::wire::{WireError, check_voters};

/// The method numbers that identify the kind of a Raft message. The number is sent in the header of
/// each call, append stream and snapshot transfer.
pub(crate) mod method {
    /// A heartbeat, which is an append without entries. It is sent in a batch with the heartbeats
    /// of other groups.
    pub(crate) const HEARTBEAT: u16 = 2;
    /// A vote request, sent as a call on the Control lane.
    pub(crate) const VOTE: u16 = 3;
    /// A pre-vote request, sent as a call on the Control lane.
    pub(crate) const PRE_VOTE: u16 = 4;
    /// A leadership transfer, sent as a call on the Control lane.
    pub(crate) const TRANSFER_LEADER: u16 = 5;
    /// A call on the Control lane that asks how much of a snapshot the receiver already has.
    pub(crate) const SNAPSHOT_OFFER: u16 = 7;
    /// A stream of append requests, which replicates log entries.
    pub(crate) const APPEND: u16 = 8;
    /// A snapshot, sent as a transfer on the Snapshot lane.
    pub(crate) const SNAPSHOT: u16 = 9;
    /// Like [`VOTE`], but names the leader that has transferred its leadership to the candidate.
    pub(crate) const TRANSFER_VOTE: u16 = 10;

    /// A batch of heartbeats from any number of groups. It is sent as a call on the Control lane,
    /// addressed to the peer's heartbeat service rather than to one group.
    pub(crate) const BEATS: u16 = 1;
    /// A batch of heartbeat responses that were not ready when the reply to their heartbeat frame
    /// was sent. It is sent as a separate call on the Control lane, addressed to the peer's
    /// heartbeat service.
    pub(crate) const LATE_ANSWERS: u16 = 2;
}

impl<C: RaftTypeConfig> RaftTypes for C {
    type NodeId = C::NodeId;
    type Vote = VoteOf<C>;
    type Leader = CommittedLeaderIdOf<C>;
    type LogId = LogIdOf<C>;

    const SNAPSHOT_OFFER: u16 = method::SNAPSHOT_OFFER;
    const SNAPSHOT: u16 = method::SNAPSHOT;

    fn is_leader(vote: &VoteOf<C>) -> bool {
        vote.is_committed()
    }

    fn certificate_id(vote: &VoteOf<C>, ids: &NodeIds<C::NodeId>) -> u64 {
        ids.number(vote.leader_id().node_id())
    }

    fn leader(vote: &VoteOf<C>) -> CommittedLeaderIdOf<C> {
        vote.leader_id().to_committed()
    }

    fn is_later(entry: &LogIdOf<C>, leader: &CommittedLeaderIdOf<C>) -> bool {
        entry.committed_leader_id() > leader
    }
}

/// Checks that a membership has no empty voter set, and has a `Node` entry for every voter (see
/// [`check_voters`]).
///
/// A custom membership type is always accepted. Such a type has its own rules, which only its
/// `Deserialize` implementation can check.
fn check_membership<C: RaftTypeConfig>(membership: &C::Membership) -> Result<(), WireError> {
    let Some(standard) = StandardMembership::<C>::check() else {
        return Ok(());
    };
    let membership = standard.get(membership);
    check_voters(membership.get_joint_config(), |id| {
        membership.get_node(id).is_some()
    })
}
