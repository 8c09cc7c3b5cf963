//! Finds the data that decoding has ignored, by comparing its input with the encoding of its
//! result.
//!
//! A deserializer cannot report this itself, because serde discards the unknown fields of flattened
//! structs and tagged enums from a buffer of its own. The comparison counts how often each name
//! occurs with data, so it does not depend on the order of a `HashMap` or a `HashSet`.

use std::collections::{BTreeMap, BTreeSet};

use bytes::BytesMut;
use rmp::Marker;
use serde::{Serialize, Serializer};

use super::digest::digest_bytes;
use super::encoding::Encoding;
use super::named::{ShapeError, read_lengths, take};
use super::tree::Tree;
use crate::raft_common::codec::CodecError;
use crate::raft_limits::VALUE_DEPTH_MAX;

/// An entry of a MessagePack map that has a string as its key, and data in its value.
struct Field<'a> {
    name: &'a [u8],
    depth: usize,
    /// A digest of the data, without the names of nested fields.
    data: u64,
}

/// The totals for all fields with the same name in the stored value, minus their totals in the kept
/// value (the value after decoding and encoding it again).
struct Loss {
    /// The number of fields that were lost. It is negative if fields were gained.
    count: i64,
    /// The sum of the digests of the lost data.
    data: i64,
    /// The smallest nesting depth at which the name occurs.
    depth: usize,
}

/// A negated [`Loss`], for a name that occurs more often in the kept value than in the stored
/// value.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Gain {
    count: i64,
    data: i64,
}

/// Checks that `value`, which was [decoded](super::decode_value) from `bytes`, has the data of every
/// field in those bytes, except for the fields for whose names `may_ignore` returns `true`.
///
/// The check encodes the value into the empty `buffer`, and usually finds the same bytes there.
///
/// # Errors
///
/// Returns [`CodecError::IgnoredField`] if data was lost, and [`CodecError::Encode`] if serialization
/// fails.
pub fn check_decoded<T: Serialize>(
    bytes: &[u8],
    value: &T,
    may_ignore: fn(&str) -> bool,
    buffer: &mut BytesMut,
) -> Result<(), CodecError> {
    let Some((&tag, stored)) = bytes.split_first() else {
        return Ok(());
    };
    let Some(encoding) = Encoding::of_tag(tag) else {
        return Ok(());
    };
    encoding.encode(value, buffer)?;
    check_in(encoding, stored, buffer, may_ignore)
}

/// Works like [`check`] for values in any encoding.
fn check_in(
    encoding: Encoding,
    stored: &[u8],
    kept: &[u8],
    may_ignore: fn(&str) -> bool,
) -> Result<(), CodecError> {
    let convert = match encoding {
        Encoding::MessagePack | Encoding::PackedMessagePack => {
            return check(stored, kept, may_ignore);
        }
        Encoding::Json => convert_json,
        Encoding::Tree => convert_tree,
        // A decoder cannot skip a field that has no name.
        Encoding::Positional => return Ok(()),
    };
    if stored == kept {
        return Ok(());
    }
    check(&convert(stored)?, &convert(kept)?, may_ignore)
}

/// Converts JSON to MessagePack.
fn convert_json(bytes: &[u8]) -> Result<BytesMut, CodecError> {
    let value: serde_json::Value =
        serde_json::from_slice(bytes).map_err(|source| CodecError::Decode(Box::new(source)))?;
    let mut converted = BytesMut::new();
    Encoding::MessagePack.encode(&value, &mut converted)?;
    Ok(converted)
}

/// Converts an encoded [`Tree`] to the MessagePack of the value that it represents.
fn convert_tree(bytes: &[u8]) -> Result<BytesMut, CodecError> {
    let mut converted = BytesMut::new();
    Encoding::MessagePack.encode(&Plain(&Tree::decode(bytes)?), &mut converted)?;
    Ok(converted)
}

/// Serializes the value that a tree represents. `Some` becomes a list, so that it counts as data.
struct Plain<'a>(&'a Tree);

impl Serialize for Plain<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self.0 {
            Tree::None | Tree::Unit => serializer.serialize_unit(),
            Tree::Some(value) => [Plain(value)].serialize(serializer),
            Tree::Bool(value) => value.serialize(serializer),
            Tree::U8(value) => value.serialize(serializer),
            Tree::U64(value) => value.serialize(serializer),
            Tree::I64(value) => value.serialize(serializer),
            Tree::F32(value) => value.serialize(serializer),
            Tree::F64(value) => value.serialize(serializer),
            Tree::Str(value) => value.serialize(serializer),
            Tree::Bytes(bytes) | Tree::U8Seq(bytes) => serializer.serialize_bytes(bytes),
            Tree::Seq(elements) => serializer.collect_seq(elements.iter().map(Plain)),
            Tree::Map(entries) => {
                let entries = entries
                    .iter()
                    .map(|(key, value)| (Plain(key), Plain(value)));
                serializer.collect_map(entries)
            }
        }
    }
}

/// Checks that `kept` has the data of every field in `stored`, under the same name or a new one.
pub(super) fn check(
    stored: &[u8],
    kept: &[u8],
    may_ignore: fn(&str) -> bool,
) -> Result<(), CodecError> {
    // Skip the counting if the field names are unchanged. It needs memory for every distinct key,
    // and is necessary only if the type has changed.
    if stored == kept || sum_of_names(stored, may_ignore)? == sum_of_names(kept, may_ignore)? {
        return Ok(());
    }

    let mut losses = BTreeMap::new();
    // Add the stored fields to the totals, and subtract the kept ones.
    for (bytes, sign) in [(stored, 1_i64), (kept, -1)] {
        fields(bytes, may_ignore, |field| {
            let loss = losses.entry(field.name).or_insert(Loss {
                count: 0,
                data: 0,
                depth: field.depth,
            });
            let data = field.data.cast_signed().wrapping_mul(sign);
            loss.count += sign;
            loss.data = loss.data.wrapping_add(data);
            loss.depth = loss.depth.min(field.depth);
        })?;
    }

    // If another name has gained exactly what a name has lost, the field was renamed and no data is
    // lost.
    let gains: BTreeSet<_> = losses
        .values()
        .filter(|loss| loss.count < 0)
        .map(|loss| Gain {
            count: -loss.count,
            data: loss.data.wrapping_neg(),
        })
        .collect();
    losses.retain(|_, loss| {
        let gain_if_renamed = Gain {
            count: loss.count,
            data: loss.data,
        };
        loss.count > 0 && !gains.contains(&gain_if_renamed)
    });

    // Report the least deeply nested name, because deeper names may be map keys, which are the
    // application's data.
    match losses.iter().min_by_key(|(_, loss)| loss.depth) {
        Some((name, _)) => Err(CodecError::IgnoredField {
            field: String::from_utf8_lossy(name).into_owned(),
        }),
        None => Ok(()),
    }
}

/// Returns the sum of the digests of the names of all fields in `bytes`.
fn sum_of_names(bytes: &[u8], may_ignore: fn(&str) -> bool) -> Result<u64, ShapeError> {
    let mut sum = 0_u64;
    fields(bytes, may_ignore, |field| {
        sum = sum.wrapping_add(digest_bytes(field.name));
    })?;
    Ok(sum)
}

/// Calls `visit` for each field in `bytes`, except for ignorable fields and those nested in them.
fn fields<'a>(
    bytes: &'a [u8],
    may_ignore: fn(&str) -> bool,
    mut visit: impl FnMut(Field<'a>),
) -> Result<(), ShapeError> {
    let mut reader = Reader {
        rest: bytes,
        may_ignore,
    };
    let depth = 0;
    reader.value(depth, &mut visit)?;
    Ok(())
}

struct Reader<'a> {
    rest: &'a [u8],
    may_ignore: fn(&str) -> bool,
}

/// One MessagePack value that has been read.
struct Value<'a> {
    /// The contents, if the value is a string.
    text: Option<&'a [u8]>,
    /// A digest of the data, or 0 if there is none.
    data: u64,
}

impl<'a> Reader<'a> {
    fn value(
        &mut self,
        depth: usize,
        visit: &mut dyn FnMut(Field<'a>),
    ) -> Result<Value<'a>, ShapeError> {
        if depth > VALUE_DEPTH_MAX {
            return Err(ShapeError::Deep);
        }

        let head = take::<1>(&mut self.rest)?;
        let marker = Marker::from_u8(head[0]);
        let (length, elements) = read_lengths(marker, &mut self.rest)?;
        let contents = self.rest.split_off(..length).ok_or(ShapeError::Short)?;

        let mut text = None;
        let mut data = 0_u64;
        match marker {
            Marker::FixMap(_) | Marker::Map16 | Marker::Map32 => {
                for _ in 0..elements / 2 {
                    data = data.wrapping_add(self.entry(depth + 1, visit)?);
                }
            }
            Marker::FixArray(_) | Marker::Array16 | Marker::Array32 => {
                // The length is data too, even if all elements are empty.
                data = elements as u64;
                for _ in 0..elements {
                    data = data.wrapping_add(self.value(depth + 1, visit)?.data);
                }
            }
            // Empty and zero values have no data.
            Marker::Null | Marker::False | Marker::FixPos(0) | Marker::FixStr(0) => {}
            Marker::Bin8 if contents.is_empty() => {}
            Marker::F32 | Marker::F64 if contents.iter().all(|&byte| byte == 0) => {}
            Marker::FixStr(_) | Marker::Str8 | Marker::Str16 | Marker::Str32 => {
                text = Some(contents);
                data = digest_bytes(contents);
            }
            _ => data = digest_bytes(head) ^ digest_bytes(contents),
        }
        Ok(Value { text, data })
    }

    /// Reads one entry of a map, and returns the digest of its data.
    fn entry(&mut self, depth: usize, visit: &mut dyn FnMut(Field<'a>)) -> Result<u64, ShapeError> {
        let Some(name) = self.value(depth, visit)?.text else {
            // A key that is not a string belongs to a map rather than a struct. Adding 1 makes the
            // entry count as data even if its value is empty.
            let value = self.value(depth, visit)?;
            return Ok(value.data.wrapping_add(1));
        };
        if str::from_utf8(name).is_ok_and(self.may_ignore) {
            // Skip the value without visiting the fields in it.
            self.value(depth, &mut |_| {})?;
            return Ok(0);
        }

        let data = self.value(depth, visit)?.data;
        if data != 0 {
            visit(Field { name, depth, data });
        }
        Ok(data)
    }
}
