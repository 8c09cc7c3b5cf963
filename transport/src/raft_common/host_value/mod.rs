//! Encodes application values, such as log entries with their commands and nodes, forwarded
//! commands, and command results (PROTOCOL.md, R19).
//!
//! Whatever the application's types are, either the peer decodes exactly the value that was
//! encoded, or encoding fails. Otherwise a follower could silently apply a different command than
//! its leader.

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

/// The encoding of application values. A message's method number determines which encoding it uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(
    clippy::exhaustive_enums,
    reason = "a new encoding requires a new protocol version"
)]
pub enum ValueForm {
    /// MessagePack with field and variant names. This supports any type that round-trips through
    /// serde_json, and one end may have more fields than the other.
    Named,
    /// Fields are identified by position, using codec 1. This is the only encoding that protocol
    /// version 3 supports.
    Positional,
}

impl ValueForm {
    /// Returns the encoding for `peer`, based on the protocol version of its current or most recent
    /// link.
    pub fn of(peer: &Peer) -> Self {
        Self::of_version(peer.version())
    }

    /// Returns the encoding that every node in the cluster can decode.
    pub fn of_cluster(handle: &TransportHandle) -> Self {
        Self::of_version(Some(handle.lowest_version()))
    }

    /// Selects the method number that corresponds to this encoding.
    pub(crate) const fn method(self, positional: u16, named: u16) -> u16 {
        match self {
            Self::Positional => positional,
            Self::Named => named,
        }
    }

    /// Returns the encoding for a protocol version. A peer whose version is unknown is assumed to
    /// support names.
    const fn of_version(version: Option<u16>) -> Self {
        match version {
            Some(version) if version < NAMED_SINCE => Self::Positional,
            Some(_) | None => Self::Named,
        }
    }
}

/// Tags in the first byte of a value sent under [`ValueForm::Named`].
const NAMED: u8 = 0;
const POSITIONAL: u8 = 1;

/// Appends the encoding of `value` to `into` and returns its size in bytes.
///
/// If the named encoding is longer than `bytes_max`, the positional encoding is used where
/// possible. It can halve the size of a byte vector, and entries that were logged under protocol
/// version 3 must still fit.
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

/// Returns the encoding actually used for a value that was encoded under [`ValueForm::Named`].
/// Returns `None` if `bytes` does not start with a known tag.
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

/// Returns whether the named encoding of `value` decodes to the same value. It does not for
/// `Some(None)`, or for a value that is nested too deeply.
fn is_exact<T: Serialize>(value: &T, encoded: &[u8]) -> bool {
    let exact = || Digest::of(value).is_some_and(|digest| !digest.has_hollow_some);
    named::has_nil(encoded).is_ok_and(|has_nil| !has_nil || exact())
}

/// Appends the positional encoding of `value`, after checking that it decodes to the same value.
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
