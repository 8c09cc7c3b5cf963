//! Encodes and decodes log entries, or the commands in them.
//!
//! Entries are the only values that use [packed lists](super::lists). That code is kept apart from
//! [`ValueEncoder::encode`] and [`decode_value`](super::decode_value), so that it is not compiled for
//! every type of response or query.

use bytes::{BufMut as _, BytesMut};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::digest::{digest, has_digest};
use super::encoding::Encoding;
use super::ignored::check_decoded;
use super::probe::is_verbatim;
use super::{
    Captured, ValueEncoder, ValueForm, decode_up_to, decode_written, encode_tagged, lists,
};
use crate::raft_common::codec::CodecError;
use crate::raft_limits::CODEC_INPUT_BYTES_MAX;

/// The tag of MessagePack with packed lists.
pub(super) const LISTS: u8 = 5;

const PLAIN: u8 = Encoding::MessagePack.tag();

/// The encoding that has been chosen for an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum EntryEncoding {
    /// MessagePack, with packed lists if the entry has any.
    Lists,
    /// An encoding that other values use too.
    General(Encoding),
}

impl ValueEncoder {
    /// Appends an entry in an encoding that preserves it. Returns the size, as [`Self::encode`]
    /// does, and the chosen encoding.
    pub(super) fn choose_for_entry<T: Serialize + DeserializeOwned>(
        self,
        value: &T,
        bytes_max: usize,
        into: &mut BytesMut,
    ) -> Result<(usize, EntryEncoding), CodecError> {
        let start = into.len();
        let original = digest(value, usize::MAX)?;
        let written = self.write_entry_as(EntryEncoding::Lists, value, bytes_max, into);
        if let Some(size) = written
            && decode_entry_value::<T>(self.form, &into[start..])
                .is_ok_and(|decoded| has_digest(&decoded, original))
        {
            return Ok((size, EntryEncoding::Lists));
        }
        into.truncate(start);

        let (encoded, encoding) = self.choose(value, bytes_max, into);
        let (size, _) = encoded?;
        Ok((size, EntryEncoding::General(encoding)))
    }

    /// Works like [`Self::write_as`] for an entry.
    pub(super) fn write_entry_as<T: Serialize>(
        self,
        encoding: EntryEncoding,
        value: &T,
        bytes_max: usize,
        into: &mut BytesMut,
    ) -> Option<usize> {
        if let EntryEncoding::General(encoding) = encoding {
            return self.write_as(encoding, value, bytes_max, into);
        }

        let start = into.len();
        into.put_u8(PLAIN);
        let written = lists::encode(value, into);
        let size = into.len() - start - 1;
        if let Ok(has_list) = written
            && size <= bytes_max
        {
            into[start] = if has_list { LISTS } else { PLAIN };
            return Some(size);
        }
        into.truncate(start);
        None
    }
}

/// Appends a log entry or its command for a log store. The result is longer than `bytes_max` if the value
/// has no shorter encoding. This function is public only so that Quicraft's other crates can use it.
///
/// A value of up to 16 MiB is written without packed lists. A larger value is
/// encoded as in an append frame, so that it takes no more room than when it was replicated.
///
/// # Errors
///
/// See [`ValueEncoder::encode`].
pub fn encode_stored_entry<T: Serialize + DeserializeOwned>(
    value: &T,
    bytes_max: usize,
    into: &mut BytesMut,
) -> Result<(), CodecError> {
    let encoder = ValueEncoder::FOR_ENTRIES;
    let plain = Encoding::MessagePack;
    if is_verbatim(value) {
        let written = encoder.write_as(plain, value, bytes_max, into);
        if written.is_some() {
            return Ok(());
        }
    }

    let original = digest(value, usize::MAX)?;
    match encode_tagged(plain, value, original, CODEC_INPUT_BYTES_MAX, into) {
        Ok(_) => Ok(()),
        Err(CodecError::TooLong { .. }) => {
            encoder.choose_for_entry(value, bytes_max, into).map(drop)
        }
        Err(_) => encoder.encode(value, bytes_max, into).map(drop),
    }
}

/// Decodes a log entry or its command. The link or the log store has already limited its size. This
/// function is public only so that Quicraft's other crates can use it.
///
/// # Errors
///
/// Returns the decoder's error if `bytes` is not a valid encoding of `T`.
pub fn decode_entry_value<T: DeserializeOwned>(
    form: ValueForm,
    bytes: &[u8],
) -> Result<T, CodecError> {
    match (form, bytes) {
        (ValueForm::Named, [LISTS, value @ ..]) => lists::decode(value),
        _ => decode_up_to(form, bytes, usize::MAX),
    }
}

/// Decodes the entries that one leader sends.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct EntryDecoder {
    /// Whether to refuse a command with fields that this release lacks. This node would store it without
    /// them, and might replicate it like that. Only a higher release number than the leader's shows
    /// that they were removed on purpose.
    pub(crate) refuses_ignored_data: bool,
}

impl EntryDecoder {
    /// Decodes an entry or its command.
    pub(crate) fn decode<T: Serialize + DeserializeOwned>(
        self,
        bytes: &[u8],
    ) -> Result<T, CodecError> {
        let value = decode_entry_value(ValueForm::Named, bytes)?;
        if self.refuses_ignored_data && !is_verbatim(&value) {
            check_entry(bytes, &value)?;
        }
        Ok(value)
    }
}

/// Checks that `value` has all data of the entry or the command from which it was decoded.
fn check_entry<T: Serialize>(bytes: &[u8], value: &T) -> Result<(), CodecError> {
    let may_ignore = |_field: &str| false;
    let mut kept = BytesMut::with_capacity(bytes.len());
    let [LISTS, packed @ ..] = bytes else {
        return check_decoded(bytes, value, may_ignore, &mut kept);
    };
    // Unpacking is slow, and only needed if the type has changed or has an unordered map.
    if lists::encode(value, &mut kept).is_ok() && kept == packed {
        return Ok(());
    }
    kept.clear();
    let plain = encode_plainly(&lists::decode::<Captured>(packed)?)?;
    check_decoded(&plain, value, may_ignore, &mut kept)
}

/// Checks that `command` writes every field that its type reads.
pub(crate) fn check_command_is_written<T: Serialize + DeserializeOwned>(
    command: &T,
    encoded: &[u8],
) -> Result<(), CodecError> {
    let may_ignore = |_field: &str| false;
    match encoded {
        _ if is_verbatim(command) => Ok(()),
        [LISTS, ..] => {
            decode_written::<T>(&encode_plainly(command)?, usize::MAX, may_ignore).map(drop)
        }
        _ => decode_written::<T>(encoded, usize::MAX, may_ignore).map(drop),
    }
}

/// Encodes a value as MessagePack without packed lists.
fn encode_plainly<T: Serialize>(value: &T) -> Result<BytesMut, CodecError> {
    let mut plain = BytesMut::from(&[PLAIN][..]);
    Encoding::MessagePack.encode(value, &mut plain)?;
    Ok(plain)
}
