//! Encodes and decodes the header of a snapshot transfer, and the response to the transfer.
//!
//! The sender writes the header, then the raw snapshot bytes from `offset` to `length`, and finally
//! the BLAKE3 hash of the whole snapshot. The hash comes last so that the sender has to read a file
//! only once.

use openraft::RaftTypeConfig;
#[cfg(test)]
use openraft::raft::SnapshotResponse;
use openraft::type_config::alias::{LogIdOf, SnapshotMetaOf, StoredMembershipOf, VoteOf};
use serde::{Deserialize, Serialize};

#[cfg(test)]
use super::SnapshotReply;
use super::check_membership;
use crate::raft_common::host_value::{ValueForm, decode_value};
use crate::raft_common::snapshot::Claim;
use crate::raft_common::wire::{WireError, check_snapshot};

/// The header that precedes the snapshot data.
#[derive(Debug, Serialize, Deserialize)]
#[serde(bound = "")]
pub(crate) struct SnapshotHead<C: RaftTypeConfig> {
    pub(crate) vote: VoteOf<C>,
    last_log_id: Option<LogIdOf<C>>,
    last_membership: StoredMembershipOf<C>,
    /// The size of the snapshot in bytes, excluding the hash.
    pub(crate) length: u64,
    /// The offset at which the transfer starts. The receiver already has the bytes before this
    /// offset, so they are not sent.
    pub(crate) offset: u64,
}

impl<C: RaftTypeConfig> SnapshotHead<C> {
    /// Creates the header for a snapshot of `length` bytes that is sent starting at `offset`.
    pub(crate) fn new(vote: VoteOf<C>, meta: SnapshotMetaOf<C>, length: u64, offset: u64) -> Self {
        Self {
            vote,
            last_log_id: meta.last_log_id,
            last_membership: meta.last_membership,
            length,
            offset,
        }
    }

    /// Decodes a header and checks that a correct leader could have sent it.
    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, WireError> {
        let head: Self = decode_value(ValueForm::Named, bytes)?;
        check_snapshot::<C>(&head.vote, head.last_log_id.as_ref())?;
        check_membership::<C>(head.last_membership.membership())?;
        if head.offset > head.length {
            return Err(WireError::Implausible("a snapshot offset past the end"));
        }
        Ok(head)
    }

    /// Returns a value that identifies the snapshot and the leader that is sending it.
    pub(crate) fn claim(&self) -> Claim<C> {
        Claim::new(&self.vote, self.last_log_id.clone(), self.length)
    }

    /// Returns the vote and the snapshot metadata for openraft.
    pub(crate) fn into_parts(self) -> (VoteOf<C>, SnapshotMetaOf<C>) {
        let meta = SnapshotMetaOf::<C> {
            last_log_id: self.last_log_id,
            last_membership: self.last_membership,
        };
        (self.vote, meta)
    }
}

#[cfg(test)]
impl<C: RaftTypeConfig> From<SnapshotResponse<C>> for SnapshotReply<C> {
    fn from(response: SnapshotResponse<C>) -> Self {
        Self {
            vote: response.vote,
        }
    }
}

#[cfg(test)]
impl<C: RaftTypeConfig> SnapshotReply<C> {
    /// Decodes a response.
    pub(crate) fn decode(bytes: &[u8]) -> Result<SnapshotResponse<C>, WireError> {
        let Self { vote } = crate::raft_common::wire::decode(bytes)?;
        Ok(SnapshotResponse::new(vote))
    }
}
