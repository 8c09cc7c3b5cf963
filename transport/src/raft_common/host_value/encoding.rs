//! The encodings of an application value, and the check that one of them preserves a value.

use bytes::{BufMut as _, BytesMut};
use rmp_serde::config::BytesMode;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::digest::has_digest;
use super::tree::Tree;
use super::{Encoded, named};
use crate::raft_common::codec::{Codec as _, CodecError, RaftCodec};

/// A serialization format for application values. The encoder tries these formats in order until it
/// finds one that preserves the value and is small enough.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Encoding {
    /// MessagePack with names, which suits almost every value.
    MessagePack,
    /// Like `MessagePack`, but each `Vec<u8>` is written as a byte string, which takes a third less
    /// space. The byte string decodes as a sequence again only if the type's `Deserialize`
    /// implementation explicitly asks for a sequence. A later version of the type might not, so this is
    /// only for values that cannot be sent otherwise.
    PackedMessagePack,
    /// JSON, so that every value that round-trips through serde_json is supported by construction.
    Json,
    /// A [`Tree`], for values such as `Some(None)` that neither MessagePack nor JSON preserves.
    Tree,
    /// bincode (codec ID 1). This is the last resort, because it omits field names, so the receiver
    /// must have exactly the same type definition.
    Positional,
}

impl Encoding {
    /// The encodings to try after plain MessagePack, in order.
    pub(super) const FALLBACKS: [Self; 4] = [
        Self::PackedMessagePack,
        Self::Json,
        Self::Tree,
        Self::Positional,
    ];

    /// Returns the tag byte that precedes a value and identifies its encoding. No encoding has the
    /// tag 2, which marks a log entry whose log ID and command are encoded separately, or the tag 5,
    /// which marks [packed lists](super::lists).
    pub(super) const fn tag(self) -> u8 {
        match self {
            Self::MessagePack | Self::PackedMessagePack => 0,
            Self::Positional => 1,
            Self::Json => 3,
            Self::Tree => 4,
        }
    }

    pub(super) const fn of_tag(tag: u8) -> Option<Self> {
        match tag {
            0 => Some(Self::MessagePack),
            1 => Some(Self::Positional),
            3 => Some(Self::Json),
            4 => Some(Self::Tree),
            _ => None,
        }
    }

    /// Appends the encoding of `value` to `into`, and checks that it decodes to the same value.
    /// `original` is the value's digest, and `input_max` is the largest size in bytes that the
    /// reader accepts. Returns the encoded size and the decoded value. On failure, nothing is
    /// appended.
    pub(super) fn encode_exactly<T: Serialize + DeserializeOwned>(
        self,
        value: &T,
        original: u64,
        input_max: usize,
        into: &mut BytesMut,
    ) -> Encoded<T> {
        let start = into.len();
        let encoded = self
            .encode(value, into)
            .and_then(|()| self.verify(&into[start..], original, input_max));
        if encoded.is_err() {
            into.truncate(start);
        }
        encoded
    }

    /// Checks that `bytes` decode to a value with the digest `original`. Returns the number of bytes
    /// and that value.
    #[inline]
    fn verify<T: Serialize + DeserializeOwned>(
        self,
        bytes: &[u8],
        original: u64,
        input_max: usize,
    ) -> Encoded<T> {
        let reason = match self.decode::<T>(bytes, input_max) {
            Ok(decoded) if has_digest(&decoded, original) => return Ok((bytes.len(), decoded)),
            Ok(_) => "it decodes to a different value".to_owned(),
            Err(error @ CodecError::TooLong { .. }) => return Err(error),
            Err(error) if named::is_too_deep(&error) => return Err(named::TOO_DEEP),
            Err(error) => error.in_full(),
        };
        Err(CodecError::Misread { reason })
    }

    /// Appends the encoding of `value` to `into`. On failure, `into` may contain a partly encoded
    /// value.
    pub(super) fn encode<T: Serialize>(
        self,
        value: &T,
        into: &mut BytesMut,
    ) -> Result<(), CodecError> {
        match self {
            Self::MessagePack => named::encode(value, BytesMode::Normal, into),
            Self::PackedMessagePack => named::encode(value, BytesMode::ForceIterables, into),
            Self::Json => serde_json::to_writer(into.writer(), value)
                .map_err(|source| CodecError::Encode(Box::new(source))),
            Self::Tree => Tree::of(value)?.encode(into),
            Self::Positional => RaftCodec::encode(value, into),
        }
    }

    /// Decodes a value that occupies all of `bytes`. Fails if `bytes` is longer than `limit`.
    pub(super) fn decode<T: DeserializeOwned>(
        self,
        bytes: &[u8],
        limit: usize,
    ) -> Result<T, CodecError> {
        if bytes.len() > limit {
            return Err(CodecError::TooLong {
                size: bytes.len(),
                limit,
            });
        }
        match self {
            Self::MessagePack | Self::PackedMessagePack => named::decode(bytes),
            // serde_json bounds the depth itself, and JSON has no lengths that could claim memory.
            Self::Json => {
                serde_json::from_slice(bytes).map_err(|source| CodecError::Decode(Box::new(source)))
            }
            Self::Tree => Tree::decode(bytes)?.into_value(),
            Self::Positional => RaftCodec::decode(bytes),
        }
    }
}
