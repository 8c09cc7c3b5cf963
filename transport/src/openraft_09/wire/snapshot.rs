//! Encodes and decodes the header of a snapshot transfer.

use openraft09::{Node, NodeId, SnapshotMeta, StoredMembership};
use serde::{Deserialize, Serialize};

use super::{Ids, LogId, Vote};
use crate::raft_common::host_value::{ValueForm, decode_value};
use crate::raft_common::snapshot::Claim;
use crate::raft_common::wire::{self, WireError, check_snapshot, check_voters};

/// A request asking how much of a snapshot the receiver already has.
pub(crate) type SnapshotOfferRequest<I> = wire::SnapshotOfferRequest<Ids<I>>;
/// The response to a snapshot transfer. It holds the receiver's vote, and is sent after the
/// receiver has installed the snapshot or rejected it because of a higher vote.
#[cfg(test)]
pub(crate) type SnapshotReply<I> = wire::SnapshotReply<Ids<I>>;

/// The header that precedes the snapshot data.
#[derive(Debug, Serialize, Deserialize)]
#[serde(bound = "")]
pub(crate) struct SnapshotHead<I: NodeId, N: Node> {
    pub(crate) vote: Vote<I>,
    last_log_id: Option<LogId<I>>,
    last_membership: StoredMembership<I, N>,
    snapshot_id: String,
    length: u64,
    pub(crate) offset: u64,
}

impl<I: NodeId, N: Node> SnapshotHead<I, N> {
    /// Creates the header for a snapshot of `length` bytes that is sent starting at `offset`.
    pub(crate) fn new(vote: Vote<I>, meta: SnapshotMeta<I, N>, length: u64, offset: u64) -> Self {
        Self {
            vote,
            last_log_id: meta.last_log_id,
            last_membership: meta.last_membership,
            snapshot_id: meta.snapshot_id,
            length,
            offset,
        }
    }

    /// Decodes a header and checks that a correct leader could have sent it.
    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, WireError> {
        let head: Self = decode_value(ValueForm::Named, bytes)?;
        check_snapshot::<Ids<I>>(&head.vote, head.last_log_id.as_ref())?;
        let membership = head.last_membership.membership();
        check_voters(membership.get_joint_config(), |id| {
            membership.get_node(id).is_some()
        })?;
        if head.offset > head.length {
            return Err(WireError::Implausible("a snapshot offset past the end"));
        }
        Ok(head)
    }

    /// Returns a value that identifies the snapshot and the leader that is sending it.
    pub(crate) fn claim(&self) -> Claim<Ids<I>> {
        Claim::new(&self.vote, self.last_log_id.clone(), self.length)
    }

    /// Returns the vote and the snapshot metadata for openraft.
    pub(crate) fn into_parts(self) -> (Vote<I>, SnapshotMeta<I, N>) {
        let meta = SnapshotMeta {
            last_log_id: self.last_log_id,
            last_membership: self.last_membership,
            snapshot_id: self.snapshot_id,
        };
        (self.vote, meta)
    }
}

#[cfg(test)]
impl<I: NodeId> From<openraft09::raft::SnapshotResponse<I>> for SnapshotReply<I> {
    fn from(response: openraft09::raft::SnapshotResponse<I>) -> Self {
        Self {
            vote: response.vote,
        }
    }
}
