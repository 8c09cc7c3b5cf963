//! Encoding helpers and validity checks shared by the messages of both openraft versions.
//!
//! A message is usually one codec value, sometimes preceded by a tag byte.

pub(crate) mod entries;
mod snapshot;

use std::collections::BTreeSet;

use bytes::{Bytes, BytesMut};
use serde::Serialize;
use serde::de::DeserializeOwned;

pub(crate) use self::entries::{
    AppendHead, FrameLimits, OversizedEntry, UnsendableEntry, decode_entries, decode_head,
    encode_entry, encode_with_length,
};
pub(crate) use self::snapshot::{
    SnapshotOfferReply, SnapshotOfferRequest, SnapshotReply, check_snapshot, transfer_length,
};

use super::codec::{Codec, CodecError, RaftCodec};
use super::host_value::{ValueForm, encode_value};
use super::limits::CODEC_INPUT_BYTES_MAX;
use super::line::RaftTypes;

/// An error from decoding or validating a Raft message.
#[derive(Debug, thiserror::Error)]
pub(crate) enum WireError {
    /// The codec failed.
    #[error(transparent)]
    Codec(#[from] CodecError),
    /// This node's application cannot decode a log entry.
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

/// Encodes a message that consists of one codec value.
pub(crate) fn encode<T: Serialize>(message: &T) -> Result<Bytes, CodecError> {
    let mut bytes = BytesMut::with_capacity(64);
    RaftCodec::encode(message, &mut bytes)?;
    Ok(bytes.freeze())
}

/// Encodes a snapshot header. It contains the application's node type, so it is encoded as an
/// application value.
pub(crate) fn encode_head<T: Serialize + DeserializeOwned>(
    head: &T,
    form: ValueForm,
) -> Result<Bytes, CodecError> {
    let mut bytes = BytesMut::with_capacity(256);
    encode_value(head, form, CODEC_INPUT_BYTES_MAX, &mut bytes)?;
    Ok(bytes.freeze())
}

/// Decodes a message that consists of one codec value.
pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, WireError> {
    Ok(RaftCodec::decode(bytes)?)
}

/// Splits off the tag byte that identifies a message's variant.
pub(crate) fn split_tag(bytes: &[u8]) -> Result<(u8, &[u8]), WireError> {
    bytes
        .split_first()
        .map(|(tag, rest)| (*tag, rest))
        .ok_or(WireError::Malformed("no tag"))
}

/// Encodes a tag byte followed by one codec value.
pub(crate) fn encode_tagged<T: Serialize>(tag: u8, value: &T) -> Result<Bytes, CodecError> {
    // With an exact capacity, `freeze` needs no second allocation.
    let mut bytes = BytesMut::with_capacity(1 + RaftCodec::encoded_size(value)?);
    bytes.extend_from_slice(&[tag]);
    RaftCodec::encode(value, &mut bytes)?;
    Ok(bytes.freeze())
}

/// Checks that a leader's message carries a committed vote, which openraft assumes without
/// checking.
pub(crate) fn check_leader_vote<C: RaftTypes>(vote: &C::Vote) -> Result<(), WireError> {
    if C::is_leader(vote) {
        Ok(())
    } else {
        Err(WireError::Implausible(
            "a leader's message with an uncommitted vote",
        ))
    }
}

/// Checks that every voter set is non-empty and every voter has a node.
///
/// openraft assumes that each voter has a node when it leads or campaigns. Having no voter sets at
/// all is valid, because that is the state before the first membership entry.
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
