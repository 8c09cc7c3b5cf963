//! Encodes a group's values for the disk, in the same named form as on the wire. That form supports
//! any type that serde_json can round-trip, and lets a later version of the application add fields.
//! Only the release that writes a log needs to read it, so the encodings of the latest protocol
//! version are used whatever the peers support. An earlier release reports an error for an encoding
//! that it does not know.
//!
//! An entry is laid out as described in R19 of PROTOCOL.md. The disk format will keep this layout
//! even if the wire format changes.

use std::any::Any;

use bytes::{BufMut as _, Bytes, BytesMut};
use openraft::entry::RaftEntry as _;
use openraft::type_config::alias::{CommittedLeaderIdOf, EntryPayloadOf, LogIdOf};
use openraft::{Entry, EntryPayload, RaftTypeConfig};
use quicraft_transport::internal::{
    ValueEncoder, ValueForm, decode_entry_value, decode_value, encode_stored_entry, encode_value,
};
use quicraft_transport::openraft_010::CodecError;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::limits::ENTRY_BYTES_MAX;

/// The first byte of an entry that is stored as a log ID followed by a command. Other entries start
/// with the tag of their encoding, like any value. The compact layout exists because the field
/// names of a log ID would cost more than a small command.
const COMMAND: u8 = 2;

const ENCODER: ValueEncoder = ValueForm::Named.encoder();

/// Encodes `value`. Returns an error if the bytes would not decode to the same value.
pub(super) fn encode<T: Serialize + DeserializeOwned>(value: &T) -> Result<Bytes, CodecError> {
    let mut bytes = BytesMut::new();
    ENCODER.encode(value, ENTRY_BYTES_MAX, &mut bytes)?;
    Ok(bytes.freeze())
}

/// Decodes a value.
pub(super) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, CodecError> {
    decode_value(ValueForm::Named, bytes)
}

/// Encodes a log entry, with the help of a `buffer` that the entries of an append share.
pub(super) fn encode_entry<C: RaftTypeConfig>(
    entry: &C::Entry,
    buffer: &mut BytesMut,
) -> Result<Bytes, CodecError> {
    buffer.clear();
    let mut is_compact = false;
    if let Some((log_id, command)) = parts::<C>(entry) {
        is_compact = put_log_id::<C>(log_id, buffer);
        if is_compact {
            encode_stored_entry(command, ENTRY_BYTES_MAX, buffer)?;
        }
    }
    if !is_compact {
        buffer.clear();
        encode_stored_entry(entry, ENTRY_BYTES_MAX, buffer)?;
    }
    // Copy to an exact allocation, because the entry stays in the cache.
    Ok(Bytes::copy_from_slice(buffer))
}

/// Writes the tag and log ID that start an entry in the compact layout. Returns `false` if the log
/// ID is longer than 255 bytes or cannot be encoded without field names, which is possible with
/// custom types.
fn put_log_id<C: RaftTypeConfig>(log_id: &LogIdOf<C>, into: &mut BytesMut) -> bool {
    // The second byte is the length of the log ID, which is filled in below.
    into.put_slice(&[COMMAND, 0]);
    let Ok(length) = encode_value(log_id, ValueForm::Positional, ENTRY_BYTES_MAX, into) else {
        return false;
    };
    let Ok(length) = u8::try_from(length) else {
        return false;
    };
    into[1] = length;
    true
}

/// Decodes a log entry.
pub(super) fn decode_entry<C: RaftTypeConfig>(bytes: &[u8]) -> Result<C::Entry, CodecError> {
    let [COMMAND, length, rest @ ..] = bytes else {
        return decode_entry_value(ValueForm::Named, bytes);
    };
    let Some((log_id, command)) = rest.split_at_checked(usize::from(*length)) else {
        return Err(CodecError::Decode(
            "the entry ends inside its log ID".into(),
        ));
    };
    let log_id = decode_value(ValueForm::Positional, log_id)?;
    let command = decode_entry_value(ValueForm::Named, command)?;
    Ok(C::Entry::new_normal(log_id, command))
}

/// Returns the log ID and the command of `entry`. Returns `None` if the entry holds no command, or
/// is not of openraft's own `Entry` type.
fn parts<C: RaftTypeConfig>(entry: &C::Entry) -> Option<(&LogIdOf<C>, &C::D)> {
    let entry: &dyn Any = entry;
    let entry = entry.downcast_ref::<Entry<CommittedLeaderIdOf<C>, EntryPayloadOf<C>>>()?;
    match &entry.payload {
        EntryPayload::Normal(command) => Some((&entry.log_id, command)),
        EntryPayload::Blank | EntryPayload::Membership(_) => None,
    }
}
