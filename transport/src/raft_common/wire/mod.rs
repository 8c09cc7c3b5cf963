//! Encoding helpers and validity checks shared by the messages of both openraft versions.
//!
//! A message usually consists of a single value encoded with bincode, sometimes preceded by a tag
//! byte.

pub(crate) mod entries;
mod snapshot;

use std::collections::BTreeSet;

use bytes::{Bytes, BytesMut};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::codec::{Codec, CodecError, RaftCodec};
use super::host_value::{ValueForm, encode_value};
use super::openraft_version::RaftTypes;
use crate::raft_limits::CODEC_INPUT_BYTES_MAX;

pub(crate) use self::entries::{
    AppendHead, FrameLimits, OversizedEntry, UnsendableEntry, decode_entries, decode_head,
    encode_entry, encode_with_length,
};
pub(crate) use self::snapshot::{
    SnapshotOfferReply, SnapshotOfferRequest, SnapshotReply, check_snapshot, transfer_length,
};

/// An error from decoding or validating a Raft message.
#[derive(Debug, thiserror::Error)]
pub(crate) enum WireError {
    /// A value could not be encoded or decoded.
    #[error(transparent)]
    Codec(#[from] CodecError),
    /// A log entry could not be decoded into the application's entry type on this node.
    #[error("log entry {index} could not be decoded")]
    Entry {
        /// The entry's log index.
        index: u64,
        /// The decoder's error.
        source: CodecError,
    },
    /// The message has an invalid length or tag.
    #[error("the message is malformed: {0}")]
    Malformed(&'static str),
    /// The message decodes, but no correct node would send it.
    #[error("the message violates the Raft protocol: {0}")]
    Implausible(&'static str),
}

/// Encodes `message` with the Raft codec (bincode).
pub(crate) fn encode<T: Serialize>(message: &T) -> Result<Bytes, CodecError> {
    let mut bytes = BytesMut::with_capacity(64);
    RaftCodec::encode(message, &mut bytes)?;
    Ok(bytes.freeze())
}

/// Encodes the header of a snapshot transfer. The header contains the
/// application's `Node` type, so it is encoded in the same way as other application values.
pub(crate) fn encode_head<T: Serialize + DeserializeOwned>(head: &T) -> Result<Bytes, CodecError> {
    let mut bytes = BytesMut::with_capacity(256);
    encode_value(head, ValueForm::Named, CODEC_INPUT_BYTES_MAX, &mut bytes)?;
    Ok(bytes.freeze())
}

/// Decodes a message that was encoded with the Raft codec (bincode).
pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, WireError> {
    Ok(RaftCodec::decode(bytes)?)
}

/// Splits off the tag byte that identifies a message's variant.
pub(crate) fn split_tag(bytes: &[u8]) -> Result<(u8, &[u8]), WireError> {
    match bytes.split_first() {
        Some((&tag, rest)) => Ok((tag, rest)),
        None => Err(WireError::Malformed("no tag")),
    }
}

/// Encodes a message as the byte `tag` followed by `value`, which is encoded with the Raft codec
/// (bincode).
pub(crate) fn encode_tagged<T: Serialize>(tag: u8, value: &T) -> Result<Bytes, CodecError> {
    // With an exact capacity, `freeze` needs no second allocation.
    let mut bytes = BytesMut::with_capacity(1 + RaftCodec::encoded_size(value)?);
    bytes.extend_from_slice(&[tag]);
    RaftCodec::encode(value, &mut bytes)?;
    Ok(bytes.freeze())
}

/// Checks that `vote` is committed, as the vote in a leader's message must be. openraft assumes
/// this without checking it.
pub(crate) fn check_leader_vote<C: RaftTypes>(vote: &C::Vote) -> Result<(), WireError> {
    if C::is_leader(vote) {
        Ok(())
    } else {
        Err(WireError::Implausible(
            "a leader's message with an uncommitted vote",
        ))
    }
}

/// Checks that no voter set of a membership is empty, and that the membership has a `Node` entry
/// for every voter.
///
/// openraft relies on those `Node` entries when it leads or campaigns. A membership without any
/// voter sets is valid, because that is the state before the first membership entry.
pub(crate) fn check_voters<N>(
    joint: &[BTreeSet<N>],
    has_node: impl Fn(&N) -> bool,
) -> Result<(), WireError> {
    for voters in joint {
        if voters.is_empty() {
            return Err(WireError::Implausible("a membership without a voter"));
        }
        if !voters.iter().all(&has_node) {
            return Err(WireError::Implausible("a voter without a node"));
        }
    }
    Ok(())
}
