//! Types that identify a snapshot and describe how much of it a receiver already has.

use crate::raft_common::openraft_version::RaftTypes;

/// Identifies a snapshot that a leader wants to send.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Claim<C: RaftTypes> {
    /// The sending leader. A later leader takes priority over an earlier one.
    pub(crate) leader: C::Leader,
    /// The last log ID in the snapshot.
    pub(crate) last_log_id: Option<C::LogId>,
    /// The size of the snapshot in bytes.
    pub(crate) length: u64,
}

impl<C: RaftTypes> Claim<C> {
    /// Describes a snapshot of `length` bytes that ends at `last_log_id`. `vote` is the vote of the
    /// leader that sends the snapshot.
    pub(crate) fn new(vote: &C::Vote, last_log_id: Option<C::LogId>, length: u64) -> Self {
        Self {
            leader: C::leader(vote),
            last_log_id,
            length,
        }
    }

    /// Returns whether the two snapshots have the same last log ID and size. Their contents may
    /// still differ, which a separate comparison of hashes detects.
    pub(super) fn is_same(&self, other: &Self) -> bool {
        self.last_log_id == other.last_log_id && self.length == other.length
    }

    /// Returns a label that identifies the snapshot on disk across restarts. If another software
    /// version computes a different label, the transfer starts over.
    pub(super) fn label(&self) -> [u8; 32] {
        let name = format!("{:?} of {} bytes", self.last_log_id, self.length);
        *blake3::hash(name.as_bytes()).as_bytes()
    }
}

/// The prefix of a snapshot that the receiver already has.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Offer {
    /// The length of the prefix in bytes.
    pub(crate) offset: u64,
    /// The BLAKE3 hash of the prefix.
    pub(crate) hash: blake3::Hash,
}
