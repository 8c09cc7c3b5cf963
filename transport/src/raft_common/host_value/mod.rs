//! Encodes values that contain the application's own types (PROTOCOL.md, R19). Examples are log
//! entries, forwarded commands and command results.
//!
//! Whatever the application's types are, either the peer decodes exactly the value that was
//! encoded, or encoding fails. Without this guarantee, a follower could silently apply a different
//! command than its leader.

mod digest;
mod named;

use bytes::{BufMut as _, BytesMut};
use serde::Serialize;
use serde::de::DeserializeOwned;

use self::digest::Digest;
use super::codec::{Codec as _, CodecError, RaftCodec};
use crate::TransportHandle;
use crate::link::Peer;

/// The first protocol version that supports [`ValueForm::Named`].
const NAMED_SINCE: u16 = 4;

/// The format in which values of the application's types, such as commands, are encoded. The method
/// number of a message tells the receiver which format the message uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(
    clippy::exhaustive_enums,
    reason = "a new encoding requires a new protocol version"
)]
pub enum ValueForm {
    /// MessagePack with field and variant names. This format supports any type that round-trips
    /// through serde_json, and lets the sender and the receiver differ in which fields they know.
    Named,
    /// bincode (codec ID 1), which identifies fields by their position instead of their name. This
    /// is the only format that protocol version 3 supports.
    Positional,
}

impl ValueForm {
    /// Returns the encoding to use for values that are sent to `peer`. The choice depends on the
    /// protocol version of the current or most recent link to that peer.
    pub fn of(peer: &Peer) -> Self {
        Self::of_version(peer.version())
    }

    /// Returns the encoding that every node in the cluster can decode.
    pub fn of_cluster(handle: &TransportHandle) -> Self {
        Self::of_version(Some(handle.lowest_version()))
    }

    /// Chooses between two method numbers. Returns `named` if this encoding has field names, and
    /// `positional` otherwise.
    pub(crate) const fn method(self, positional: u16, named: u16) -> u16 {
        match self {
            Self::Positional => positional,
            Self::Named => named,
        }
    }

    /// Returns the encoding to use for a peer on protocol `version`. If the version is unknown, the
    /// peer is assumed to support the encoding with field names.
    const fn of_version(version: Option<u16>) -> Self {
        match version {
            Some(version) if version < NAMED_SINCE => Self::Positional,
            Some(_) | None => Self::Named,
        }
    }
}

/// Under [`ValueForm::Named`], each value starts with a tag byte. `NAMED` means that MessagePack
/// follows, and `POSITIONAL` means that the sender fell back to bincode.
const NAMED: u8 = 0;
const POSITIONAL: u8 = 1;

/// Appends the encoding of `value` to `into` and returns its size in bytes.
///
/// If the encoding with field names is longer than `bytes_max`, this falls back to the encoding
/// without field names ([`ValueForm::Positional`]) where possible. That encoding can halve the size
/// of a byte vector, so entries that were logged under protocol version 3 still fit.
///
/// # Errors
///
/// Returns [`CodecError::Misread`] if the peer would not decode the same value. On failure, `into`
/// keeps its original length.
pub fn encode_value<T: Serialize + DeserializeOwned>(
    value: &T,
    form: ValueForm,
    bytes_max: usize,
    into: &mut BytesMut,
) -> Result<usize, CodecError> {
    let before = into.len();
    if form == ValueForm::Positional {
        return encode_positional(value, into);
    }
    into.put_u8(NAMED);
    let named = named::encode(value, into).map(|()| is_exact(value, &into[before + 1..]));
    let size = into.len() - before - 1;
    if matches!(named, Ok(true)) && size <= bytes_max {
        return Ok(size);
    }
    let mut positional = BytesMut::from(&[POSITIONAL][..]);
    let encoded = encode_positional(value, &mut positional);
    if encoded.is_err() && matches!(named, Ok(true)) {
        return Ok(size);
    }
    into.truncate(before);
    let size = encoded.map_err(|misread| named.err().unwrap_or(misread))?;
    into.unsplit(positional);
    Ok(size)
}

/// Returns the format of `bytes`, which must have been encoded with [`ValueForm::Named`] requested.
/// The result can be [`ValueForm::Positional`], because the encoder falls back to that format for
/// some values.
///
/// Returns `None` if `bytes` does not start with a known format tag.
pub fn written_form(bytes: &[u8]) -> Option<ValueForm> {
    match *bytes.first()? {
        NAMED => Some(ValueForm::Named),
        POSITIONAL => Some(ValueForm::Positional),
        _ => None,
    }
}

/// Decodes a value that occupies all of `bytes`.
///
/// # Errors
///
/// Returns the decoder's error if `bytes` is not a valid encoding of `T`.
pub fn decode_value<T: DeserializeOwned>(form: ValueForm, bytes: &[u8]) -> Result<T, CodecError> {
    if form == ValueForm::Positional {
        return RaftCodec::decode(bytes);
    }
    match (written_form(bytes), bytes) {
        (Some(ValueForm::Named), [_, value @ ..]) => named::decode(value),
        (Some(ValueForm::Positional), [_, value @ ..]) => RaftCodec::decode(value),
        _ => Err(CodecError::Decode("missing or unknown encoding tag".into())),
    }
}

/// Returns whether `encoded`, the MessagePack encoding of `value`, decodes to the same value.
/// Returns `false` if the value contains `Some(None)` or is nested too deeply.
fn is_exact<T: Serialize>(value: &T, encoded: &[u8]) -> bool {
    let exact = || Digest::of(value).is_some_and(|digest| !digest.has_hollow_some);
    named::has_nil(encoded).is_ok_and(|has_nil| !has_nil || exact())
}

/// Appends the bincode encoding of `value`, which has no field names, and returns its size in
/// bytes. Fails if the bytes would not decode to the same value.
fn encode_positional<T: Serialize + DeserializeOwned>(
    value: &T,
    into: &mut BytesMut,
) -> Result<usize, CodecError> {
    let before = into.len();
    RaftCodec::encode(value, into)?;
    let digest = Digest::of(value);
    let read = RaftCodec::decode::<T>(&into[before..]);
    let reason = match read {
        Ok(read) if digest.is_some() && Digest::of(&read) == digest => {
            return Ok(into.len() - before);
        }
        Ok(_) => "without field names it decodes to a different value".to_owned(),
        Err(error) => error.to_string(),
    };
    into.truncate(before);
    Err(CodecError::Misread { reason })
}

#[cfg(test)]
mod tests;
