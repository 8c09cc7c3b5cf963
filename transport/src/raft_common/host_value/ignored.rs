//! Finds the data that decoding has ignored, by comparing its input with the encoding of its
//! result.
//!
//! A deserializer cannot report this itself, because serde discards the unknown fields of flattened
//! structs and tagged enums from a buffer of its own. The comparison counts how often each name
//! occurs with data, so it does not depend on the order of a `HashMap` or a `HashSet`.

use std::collections::{BTreeMap, BTreeSet};

use rmp::Marker;

use super::digest::digest_bytes;
use super::named::{ShapeError, follows, take};
use crate::raft_common::codec::CodecError;
use crate::raft_limits::VALUE_DEPTH_MAX;

/// An entry of a MessagePack map that has a string as its key, and data in its value.
struct Field<'a> {
    name: &'a [u8],
    depth: usize,
    /// A digest of the data, without the names of nested fields.
    data: u64,
}

/// Checks that `kept` has the data of every field in `stored`, under the same name or a new one.
pub(super) fn check(
    stored: &[u8],
    kept: &[u8],
    may_ignore: fn(&str) -> bool,
) -> Result<(), CodecError> {
    let sum_of_names = |bytes| {
        let mut sum = 0_u64;
        let add = |field: Field<'_>| sum = sum.wrapping_add(digest_bytes(field.name));
        fields(bytes, may_ignore, add).map(|()| sum)
    };
    // Counting needs memory for every distinct key, and is necessary only if the type has changed.
    if stored == kept || sum_of_names(stored)? == sum_of_names(kept)? {
        return Ok(());
    }
    // For each name: the number and the data of the fields that were lost, and their lowest depth.
    let mut lost = BTreeMap::new();
    for (bytes, sign) in [(stored, 1_i64), (kept, -1)] {
        fields(bytes, may_ignore, |field| {
            let (count, data, depth) = lost.entry(field.name).or_insert((0, 0_i64, field.depth));
            *count += sign;
            *data = data.wrapping_add(field.data.cast_signed().wrapping_mul(sign));
            *depth = field.depth.min(*depth);
        })?;
    }
    let gained = lost.values().filter(|&&(count, ..)| count < 0);
    let gained = gained.map(|&(count, data, _)| (-count, data.wrapping_neg()));
    let gained: BTreeSet<_> = gained.collect();
    lost.retain(|_, &mut (count, data, _)| count > 0 && !gained.contains(&(count, data)));
    // Deeper names may be the keys of a map, which are the application's data.
    match lost.iter().min_by_key(|&(_, &(_, _, depth))| depth) {
        Some((name, _)) => Err(CodecError::IgnoredField {
            field: String::from_utf8_lossy(name).into_owned(),
        }),
        None => Ok(()),
    }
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
    reader.value(0, &mut visit).map(drop)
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
        let (length, elements) = follows(marker, &mut self.rest)?;
        let contents = self.rest.split_off(..length).ok_or(ShapeError::Short)?;
        let (mut text, mut data) = (None, 0_u64);
        match marker {
            Marker::FixMap(_) | Marker::Map16 | Marker::Map32 => {
                for _ in 0..elements / 2 {
                    data = data.wrapping_add(self.entry(depth + 1, visit)?);
                }
            }
            Marker::FixArray(_) | Marker::Array16 | Marker::Array32 => {
                data = elements as u64;
                for _ in 0..elements {
                    data = data.wrapping_add(self.value(depth + 1, visit)?.data);
                }
            }
            Marker::Null | Marker::False | Marker::FixPos(0) | Marker::FixStr(0) => {}
            Marker::Bin8 if contents.is_empty() => {}
            Marker::F32 | Marker::F64 if contents.iter().all(|&byte| byte == 0) => {}
            Marker::FixStr(_) | Marker::Str8 | Marker::Str16 | Marker::Str32 => {
                (text, data) = (Some(contents), digest_bytes(contents));
            }
            _ => data = digest_bytes(head) ^ digest_bytes(contents),
        }
        Ok(Value { text, data })
    }

    /// Reads one entry of a map, and returns the digest of its data.
    fn entry(&mut self, depth: usize, visit: &mut dyn FnMut(Field<'a>)) -> Result<u64, ShapeError> {
        let Some(name) = self.value(depth, visit)?.text else {
            // Only a map has such keys, so the entry itself is data.
            return Ok(self.value(depth, visit)?.data.wrapping_add(1));
        };
        if str::from_utf8(name).is_ok_and(self.may_ignore) {
            return self.value(depth, &mut |_| {}).map(|_| 0);
        }
        let data = self.value(depth, visit)?.data;
        if data != 0 {
            visit(Field { name, depth, data });
        }
        Ok(data)
    }
}
