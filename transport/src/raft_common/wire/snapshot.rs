//! Snapshot messages that both openraft versions share. They include the offer request, with which
//! a leader asks how much of a snapshot the receiver already has.

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::{WireError, check_leader_vote, decode, encode_tagged, split_tag};
use crate::raft_common::codec::CodecError;
use crate::raft_common::openraft_version::RaftTypes;
use crate::raft_common::snapshot::{Claim, Offer};
use crate::raft_limits::SNAPSHOT_HASH_BYTES;

/// Returns how many bytes follow the header when a snapshot of `length` bytes is sent from
/// `offset`. The count includes the final hash. Returns `None` if `offset` exceeds `length` or the
/// result overflows.
pub(crate) fn transfer_length(length: u64, offset: u64) -> Option<u64> {
    let remaining = length.checked_sub(offset)?;
    remaining.checked_add(SNAPSHOT_HASH_BYTES as u64)
}

/// Checks that `vote` is a leader's vote, and that the last log ID of the snapshot is not from a
/// later term than that leader. openraft asserts both conditions when it installs a snapshot, and a
/// panic would stop the group's core task.
pub(crate) fn check_snapshot<C: RaftTypes>(
    vote: &C::Vote,
    last_log_id: Option<&C::LogId>,
) -> Result<(), WireError> {
    check_leader_vote::<C>(vote)?;
    if let Some(last) = last_log_id
        && C::is_later(last, &C::leader(vote))
    {
        return Err(WireError::Implausible(
            "a snapshot from a later term than its leader",
        ));
    }
    Ok(())
}

/// A request asking how much of a snapshot the receiver already has.
#[derive(Debug, Serialize, Deserialize)]
#[serde(bound = "")]
pub(crate) struct SnapshotOfferRequest<C: RaftTypes> {
    pub(crate) vote: C::Vote,
    pub(crate) last_log_id: Option<C::LogId>,
    pub(crate) length: u64,
    /// Whether the receiver must discard its partial snapshot. The sender sets this if the partial
    /// data differs from its own snapshot.
    pub(crate) discard: bool,
}

impl<C: RaftTypes> SnapshotOfferRequest<C> {
    /// Creates a request that asks how much of a snapshot of `length` bytes the receiver already
    /// has.
    pub(crate) const fn new(
        vote: C::Vote,
        last_log_id: Option<C::LogId>,
        length: u64,
        discard: bool,
    ) -> Self {
        Self {
            vote,
            last_log_id,
            length,
            discard,
        }
    }

    /// Decodes a request and checks that a correct leader could have sent it.
    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, WireError> {
        let request: Self = decode(bytes)?;
        check_snapshot::<C>(&request.vote, request.last_log_id.as_ref())?;
        Ok(request)
    }

    /// Returns whether this node already follows the requesting leader and has applied everything
    /// in the snapshot. `vote` is this node's current vote, and `applied` is its last applied log
    /// ID.
    ///
    /// This case occurs when the response to an earlier transfer was lost. openraft would not
    /// install the snapshot again.
    pub(crate) fn is_applied(&self, vote: &C::Vote, applied: &Option<C::LogId>) -> bool {
        self.last_log_id.is_some() && *vote == self.vote && *applied >= self.last_log_id
    }

    /// Returns a value that identifies the snapshot and the leader that wants to send it.
    pub(crate) fn claim(&self) -> Claim<C> {
        Claim::new(&self.vote, self.last_log_id.clone(), self.length)
    }
}

/// The response that tells a leader how much of a snapshot the receiver already has.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum SnapshotOfferReply<V> {
    /// The receiver has nothing to resume from.
    Nothing,
    /// The receiver has a prefix of the snapshot.
    Kept(Offer),
    /// The receiver has already applied everything in the snapshot, so no transfer is needed. The
    /// variant holds the receiver's vote.
    Applied(V),
}

impl<V: Serialize + DeserializeOwned> SnapshotOfferReply<V> {
    const NOTHING: u8 = 1;
    const KEPT: u8 = 2;
    const APPLIED: u8 = 3;

    /// Encodes this response.
    pub(crate) fn encode(&self) -> Result<Bytes, CodecError> {
        match self {
            Self::Nothing => encode_tagged(Self::NOTHING, &()),
            Self::Kept(Offer { offset, hash }) => {
                encode_tagged(Self::KEPT, &(offset, hash.as_bytes()))
            }
            Self::Applied(vote) => encode_tagged(Self::APPLIED, vote),
        }
    }

    /// Decodes a response.
    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, WireError> {
        let (tag, rest) = split_tag(bytes)?;
        match tag {
            Self::NOTHING => decode::<()>(rest).map(|()| Self::Nothing),
            Self::KEPT => {
                let (offset, hash) = decode::<(u64, [u8; SNAPSHOT_HASH_BYTES])>(rest)?;
                let hash = blake3::Hash::from_bytes(hash);
                Ok(Self::Kept(Offer { offset, hash }))
            }
            Self::APPLIED => decode(rest).map(Self::Applied),
            _ => Err(WireError::Malformed("an unknown tag")),
        }
    }
}

/// The response to a snapshot transfer. It holds the receiver's vote, and is sent after the
/// receiver has installed the snapshot or rejected it because of a higher vote.
#[derive(Debug, Serialize, Deserialize)]
#[serde(bound = "")]
pub(crate) struct SnapshotReply<C: RaftTypes> {
    pub(crate) vote: C::Vote,
}
