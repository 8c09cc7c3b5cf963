//! Encodes application values as MessagePack with field and variant names, in serde's
//! human-readable mode.
//!
//! Most types that round-trip through serde_json also round-trip in this encoding, and a newer
//! version of an application can add fields.
//!
//! For types with the `tag`, `untagged` or `flatten` attribute, serde decodes from an internal
//! buffer that is always in human-readable mode. The encoder must use the same mode. Otherwise an
//! IP address, for example, would be encoded as bytes and could not be decoded from that buffer.

use std::io;

use bytes::BytesMut;
use rmp::Marker;
use rmp_serde::config::BytesMode;
use rmp_serde::decode::Deserializer;
use rmp_serde::encode::Serializer;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::raft_common::codec::CodecError;
use crate::raft_limits::VALUE_DEPTH_MAX;

/// Encodes `value` as MessagePack with field names and appends it to `into`, without a size limit.
/// On failure, `into` may contain a partly encoded value.
pub(super) fn encode<T: Serialize + ?Sized>(
    value: &T,
    bytes_mode: BytesMode,
    into: &mut BytesMut,
) -> Result<(), CodecError> {
    write(value, bytes_mode, Appended(into))
}

/// Works like [`encode`] for any output.
#[inline]
pub(super) fn write<T: Serialize + ?Sized>(
    value: &T,
    bytes_mode: BytesMode,
    output: impl io::Write,
) -> Result<(), CodecError> {
    let mut serializer = Serializer::new(output)
        .with_struct_map()
        .with_human_readable()
        .with_bytes(bytes_mode);
    value
        .serialize(&mut serializer)
        .map_err(|source| CodecError::Encode(Box::new(source)))
}

/// An `io::Write` adapter that appends each slice to a `BytesMut` in a single step. Speed matters
/// here, because encoding one log entry takes dozens of small writes for markers, names and
/// numbers.
struct Appended<'a>(&'a mut BytesMut);

impl io::Write for Appended<'_> {
    #[inline]
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.extend_from_slice(bytes);
        Ok(bytes.len())
    }

    #[inline]
    fn write_all(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.0.extend_from_slice(bytes);
        Ok(())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Returns the encoded size of `value` with lists of `u8` written as byte strings, without storing
/// the encoding. Stops counting once the size exceeds `limit`.
pub(crate) fn size_up_to<T: Serialize + ?Sized>(
    value: &T,
    limit: usize,
) -> Result<usize, CodecError> {
    let count = |bytes_mode| {
        let mut counted = Counted { size: 0, limit };
        let written = write(value, bytes_mode, &mut counted);
        // Above the limit, `Counted` fails on purpose, to stop the serializer.
        match written {
            Err(error) if counted.size <= limit => Err(error),
            _ => Ok(counted.size),
        }
    };
    // Fall back to the plain encoding, because rmp-serde fails to pack a list that starts with a
    // `u8` and continues with another type.
    count(BytesMode::ForceIterables).or_else(|_| count(BytesMode::Normal))
}

/// An `io::Write` adapter that only counts, and fails above a limit.
struct Counted {
    size: usize,
    limit: usize,
}

impl io::Write for Counted {
    #[inline]
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.write_all(bytes)?;
        Ok(bytes.len())
    }

    #[inline]
    fn write_all(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.size += bytes.len();
        if self.size > self.limit {
            return Err(io::ErrorKind::StorageFull.into());
        }
        Ok(())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Decodes a value that occupies all of `bytes`.
pub(super) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, CodecError> {
    check_shape(bytes)?;
    let mut deserializer = Deserializer::from_read_ref(bytes).with_human_readable();
    T::deserialize(&mut deserializer).map_err(|source| CodecError::Decode(Box::new(source)))
}

/// An error in the structure of MessagePack input, which is detected before deserialization starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum ShapeError {
    #[error("the value is truncated")]
    Short,
    #[error("the value is nested more than {VALUE_DEPTH_MAX} levels deep")]
    Deep,
    #[error("the value contains a reserved MessagePack marker")]
    Reserved,
}

impl From<ShapeError> for CodecError {
    fn from(error: ShapeError) -> Self {
        Self::Decode(Box::new(error))
    }
}

/// The error for a value that is too deep to be encoded with field names.
pub(super) const TOO_DEEP: CodecError = CodecError::TooDeep {
    limit: VALUE_DEPTH_MAX,
};

/// Returns whether [`decode`] failed because its input is nested too deeply.
pub(super) fn is_too_deep(error: &CodecError) -> bool {
    matches!(error, CodecError::Decode(source) if source.downcast_ref() == Some(&ShapeError::Deep))
}

/// Replaces the limit in a [`CodecError::TooDeep`] with the depth limit for values with field
/// names, which is the strictest limit.
#[cold]
pub(super) fn with_depth_limit(error: CodecError) -> CodecError {
    match error {
        CodecError::TooDeep { .. } => TOO_DEEP,
        error => error,
    }
}

/// Validates the structure of `bytes`.
///
/// The input must be exactly one value, at most [`VALUE_DEPTH_MAX`] levels deep, with at least one
/// byte for each announced element. This keeps the memory and time for decoding proportional to the
/// input's length.
pub(super) fn check_shape(bytes: &[u8]) -> Result<(), CodecError> {
    let mut rest = bytes;
    let depth = 0;
    skip_value(&mut rest, depth)?;
    match rest.len() {
        0 => Ok(()),
        rest => Err(CodecError::Trailing { rest }),
    }
}

/// Skips one value at nesting level `depth`.
pub(super) fn skip_value(rest: &mut &[u8], depth: usize) -> Result<(), ShapeError> {
    let &[marker] = take(rest)?;
    let (data_length, elements) = read_lengths(Marker::from_u8(marker), rest)?;
    *rest = rest.get(data_length..).ok_or(ShapeError::Short)?;
    if elements > rest.len() {
        return Err(ShapeError::Short);
    }
    if elements > 0 && depth == VALUE_DEPTH_MAX {
        return Err(ShapeError::Deep);
    }

    for _ in 0..elements {
        skip_value(rest, depth + 1)?;
    }
    Ok(())
}

/// Returns what follows a MessagePack `marker`, as the number of data bytes and the number of
/// nested values. If the marker has a length field, this consumes that field from `rest`.
#[inline(always)]
pub(super) fn read_lengths(marker: Marker, rest: &mut &[u8]) -> Result<(usize, usize), ShapeError> {
    Ok(match marker {
        Marker::Null | Marker::True | Marker::False | Marker::FixPos(_) | Marker::FixNeg(_) => {
            (0, 0)
        }
        Marker::U8 | Marker::I8 => (1, 0),
        Marker::U16 | Marker::I16 => (2, 0),
        Marker::U32 | Marker::I32 | Marker::F32 => (4, 0),
        Marker::U64 | Marker::I64 | Marker::F64 => (8, 0),
        Marker::FixStr(length) => (length.into(), 0),
        Marker::Str8 | Marker::Bin8 => (length::<1>(rest)?, 0),
        Marker::Str16 | Marker::Bin16 => (length::<2>(rest)?, 0),
        Marker::Str32 | Marker::Bin32 => (length::<4>(rest)?, 0),
        Marker::FixArray(length) => (0, length.into()),
        Marker::Array16 => (0, length::<2>(rest)?),
        Marker::Array32 => (0, length::<4>(rest)?),
        Marker::FixMap(length) => (0, 2 * usize::from(length)),
        Marker::Map16 => (0, length::<2>(rest)?.saturating_mul(2)),
        Marker::Map32 => (0, length::<4>(rest)?.saturating_mul(2)),
        // An extension has a type byte before its data.
        Marker::FixExt1 => (2, 0),
        Marker::FixExt2 => (3, 0),
        Marker::FixExt4 => (5, 0),
        Marker::FixExt8 => (9, 0),
        Marker::FixExt16 => (17, 0),
        Marker::Ext8 => (length::<1>(rest)?.saturating_add(1), 0),
        Marker::Ext16 => (length::<2>(rest)?.saturating_add(1), 0),
        Marker::Ext32 => (length::<4>(rest)?.saturating_add(1), 0),
        Marker::Reserved => return Err(ShapeError::Reserved),
    })
}

/// Reads a big-endian length of `N` bytes.
fn length<const N: usize>(rest: &mut &[u8]) -> Result<usize, ShapeError> {
    let bytes = take::<N>(rest)?;
    Ok(bytes
        .iter()
        .fold(0, |length, &byte| (length << 8) | usize::from(byte)))
}

/// Splits the first `N` bytes off `rest`.
pub(super) fn take<'a, const N: usize>(rest: &mut &'a [u8]) -> Result<&'a [u8; N], ShapeError> {
    let (taken, remaining) = rest.split_first_chunk().ok_or(ShapeError::Short)?;
    *rest = remaining;
    Ok(taken)
}
