//! Compares two values by a digest of their serialized form.
//!
//! Field names, `Option` nesting and lengths affect the digest. The order of the elements in maps
//! and sequences is ignored, because a hash map or set iterates in a different order after it has
//! been deserialized.

use std::fmt::Display;
use std::hash::{BuildHasher as _, RandomState};
use std::sync::LazyLock;

use serde::ser::{self, Serialize};

/// A random seed that is chosen once per process, so that nobody can craft two values with the same
/// digest.
static SEED: LazyLock<u64> = LazyLock::new(|| RandomState::new().hash_one(0_u8));

/// The digest of a value's serialized form.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Digest {
    hash: u64,
    /// Whether the value contains `Some(None)` or `Some(())`. Most self-describing formats encode
    /// these in the same way as `None`.
    pub(super) has_hollow_some: bool,
}

impl Digest {
    /// Computes the digest of `value`. Returns `None` if serialization fails.
    pub(super) fn of<T: Serialize + ?Sized>(value: &T) -> Option<Self> {
        let mut has_hollow_some = false;
        let hash = value.serialize(Digester {
            has_hollow_some: &mut has_hollow_some,
        });
        Some(Self {
            hash: hash.ok()?,
            has_hollow_some,
        })
    }
}

/// The digest of both `None` and `()`. No other value has this digest.
const NOTHING: u64 = 0;

/// A tag that gives values of different kinds different digests.
#[derive(Clone, Copy)]
enum Kind {
    Some = 1,
    Bool,
    Number,
    Float,
    Text,
    Bytes,
    Sequence,
    Tuple,
    Map,
    Variant,
}

/// Combines two digests. The order of the arguments matters.
fn mix(one: u64, other: u64) -> u64 {
    let product = u128::from(one ^ *SEED) * u128::from(other ^ 0x9e37_79b9_7f4a_7c15);
    #[expect(clippy::cast_possible_truncation, reason = "both halves are used")]
    let folded = (product as u64) ^ ((product >> 64) as u64);
    // Never return 0, which is reserved for `NOTHING`.
    folded.rotate_left(23) | 1
}

fn leaf(kind: Kind, value: u64) -> u64 {
    mix(kind as u64, value)
}

fn bytes(kind: Kind, value: &[u8]) -> u64 {
    let mut hash = leaf(kind, value.len() as u64);
    let mut words = value.chunks_exact(8);
    for word in &mut words {
        hash = mix(
            hash,
            word.iter()
                .fold(0, |word, &byte| word << 8 | u64::from(byte)),
        );
    }
    let rest = words.remainder();
    mix(
        hash,
        rest.iter()
            .fold(0, |word, &byte| word << 8 | u64::from(byte)),
    )
}

#[derive(Debug)]
struct Digester<'a> {
    has_hollow_some: &'a mut bool,
}

/// The error returned when a value fails to serialize.
#[derive(Debug, thiserror::Error)]
#[error("the value could not be serialized")]
struct SerializeError;

impl ser::Error for SerializeError {
    fn custom<T: Display>(_: T) -> Self {
        Self
    }
}

/// The running digest of a sequence, map or struct.
#[derive(Debug)]
struct Parts<'a> {
    has_hollow_some: &'a mut bool,
    /// Whether the order of the elements affects the digest.
    ordered: bool,
    hash: u64,
    /// The digest of the latest map key, kept until its value arrives.
    key: u64,
}

impl<'a> Digester<'a> {
    const fn parts(self, hash: u64, ordered: bool) -> Parts<'a> {
        Parts {
            has_hollow_some: self.has_hollow_some,
            ordered,
            hash,
            key: NOTHING,
        }
    }
}

impl Parts<'_> {
    fn digest<T: Serialize + ?Sized>(&mut self, part: &T) -> Result<u64, SerializeError> {
        part.serialize(Digester {
            has_hollow_some: self.has_hollow_some,
        })
    }

    fn add<T: Serialize + ?Sized>(&mut self, part: &T) -> Result<(), SerializeError> {
        let part = self.digest(part)?;
        self.hash = if self.ordered {
            mix(self.hash, part)
        } else {
            self.hash.wrapping_add(mix(part, part))
        };
        Ok(())
    }

    fn add_named<T: Serialize + ?Sized>(
        &mut self,
        name: u64,
        part: &T,
    ) -> Result<(), SerializeError> {
        let part = self.digest(part)?;
        self.hash = self.hash.wrapping_add(mix(name, part));
        Ok(())
    }
}

macro_rules! leaves {
    ($($method:ident($type:ty) => $value:expr;)*) => {
        $(fn $method(self, value: $type) -> Result<u64, SerializeError> {
            Ok($value(value))
        })*
    };
}

impl<'a> ser::Serializer for Digester<'a> {
    type Ok = u64;
    type Error = SerializeError;
    type SerializeSeq = Parts<'a>;
    type SerializeTuple = Parts<'a>;
    type SerializeTupleStruct = Parts<'a>;
    type SerializeTupleVariant = Parts<'a>;
    type SerializeMap = Parts<'a>;
    type SerializeStruct = Parts<'a>;
    type SerializeStructVariant = Parts<'a>;

    leaves! {
        serialize_bool(bool) => |value| leaf(Kind::Bool, u64::from(value));
        serialize_i8(i8) => |value| leaf(Kind::Number, i64::from(value).cast_unsigned());
        serialize_i16(i16) => |value| leaf(Kind::Number, i64::from(value).cast_unsigned());
        serialize_i32(i32) => |value| leaf(Kind::Number, i64::from(value).cast_unsigned());
        serialize_i64(i64) => |value: i64| leaf(Kind::Number, value.cast_unsigned());
        serialize_i128(i128) => |value: i128| bytes(Kind::Number, &value.to_le_bytes());
        serialize_u8(u8) => |value| leaf(Kind::Number, u64::from(value));
        serialize_u16(u16) => |value| leaf(Kind::Number, u64::from(value));
        serialize_u32(u32) => |value| leaf(Kind::Number, u64::from(value));
        serialize_u64(u64) => |value| leaf(Kind::Number, value);
        serialize_u128(u128) => |value: u128| bytes(Kind::Number, &value.to_le_bytes());
        serialize_f32(f32) => |value| leaf(Kind::Float, f64::from(value).to_bits());
        serialize_f64(f64) => |value: f64| leaf(Kind::Float, value.to_bits());
        serialize_char(char) => |value: char| bytes(Kind::Text, value.encode_utf8(&mut [0; 4]).as_bytes());
        serialize_str(&str) => |value: &str| bytes(Kind::Text, value.as_bytes());
        serialize_bytes(&[u8]) => |value| bytes(Kind::Bytes, value);
    }

    fn is_human_readable(&self) -> bool {
        true
    }

    fn serialize_none(self) -> Result<u64, SerializeError> {
        Ok(NOTHING)
    }

    fn serialize_unit(self) -> Result<u64, SerializeError> {
        Ok(NOTHING)
    }

    fn serialize_unit_struct(self, _: &'static str) -> Result<u64, SerializeError> {
        Ok(leaf(Kind::Tuple, 0))
    }

    fn serialize_unit_variant(
        self,
        _: &'static str,
        _: u32,
        name: &'static str,
    ) -> Result<u64, SerializeError> {
        Ok(bytes(Kind::Text, name.as_bytes()))
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<u64, SerializeError> {
        let Self { has_hollow_some } = self;
        let hash = value.serialize(Digester {
            has_hollow_some: &mut *has_hollow_some,
        })?;
        *has_hollow_some |= hash == NOTHING;
        Ok(leaf(Kind::Some, hash))
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(
        self,
        _: &'static str,
        value: &T,
    ) -> Result<u64, SerializeError> {
        value.serialize(self)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: &'static str,
        _: u32,
        name: &'static str,
        value: &T,
    ) -> Result<u64, SerializeError> {
        let value = value.serialize(self)?;
        Ok(mix(bytes(Kind::Variant, name.as_bytes()), value))
    }

    fn serialize_seq(self, _: Option<usize>) -> Result<Parts<'a>, SerializeError> {
        Ok(self.parts(leaf(Kind::Sequence, 0), false))
    }

    fn serialize_tuple(self, _: usize) -> Result<Parts<'a>, SerializeError> {
        Ok(self.parts(leaf(Kind::Tuple, 0), true))
    }

    fn serialize_tuple_struct(
        self,
        _: &'static str,
        _: usize,
    ) -> Result<Parts<'a>, SerializeError> {
        Ok(self.parts(leaf(Kind::Tuple, 0), true))
    }

    fn serialize_tuple_variant(
        self,
        _: &'static str,
        _: u32,
        name: &'static str,
        _: usize,
    ) -> Result<Parts<'a>, SerializeError> {
        Ok(self.parts(bytes(Kind::Variant, name.as_bytes()), true))
    }

    fn serialize_map(self, _: Option<usize>) -> Result<Parts<'a>, SerializeError> {
        Ok(self.parts(leaf(Kind::Map, 0), false))
    }

    fn serialize_struct(self, _: &'static str, _: usize) -> Result<Parts<'a>, SerializeError> {
        Ok(self.parts(leaf(Kind::Map, 0), false))
    }

    fn serialize_struct_variant(
        self,
        _: &'static str,
        _: u32,
        name: &'static str,
        _: usize,
    ) -> Result<Parts<'a>, SerializeError> {
        Ok(self.parts(bytes(Kind::Variant, name.as_bytes()), false))
    }
}

macro_rules! unnamed_parts {
    ($($compound:ident $method:ident;)*) => {
        $(impl ser::$compound for Parts<'_> {
            type Ok = u64;
            type Error = SerializeError;

            fn $method<T: Serialize + ?Sized>(&mut self, part: &T) -> Result<(), SerializeError> {
                self.add(part)
            }

            fn end(self) -> Result<u64, SerializeError> {
                Ok(self.hash | 1)
            }
        })*
    };
}

unnamed_parts! {
    SerializeSeq serialize_element;
    SerializeTuple serialize_element;
    SerializeTupleStruct serialize_field;
    SerializeTupleVariant serialize_field;
}

macro_rules! named_parts {
    ($($compound:ident;)*) => {
        $(impl ser::$compound for Parts<'_> {
            type Ok = u64;
            type Error = SerializeError;

            fn serialize_field<T: Serialize + ?Sized>(
                &mut self,
                name: &'static str,
                part: &T,
            ) -> Result<(), SerializeError> {
                self.add_named(bytes(Kind::Text, name.as_bytes()), part)
            }

            fn end(self) -> Result<u64, SerializeError> {
                Ok(self.hash | 1)
            }
        })*
    };
}

named_parts! {
    SerializeStruct;
    SerializeStructVariant;
}

impl ser::SerializeMap for Parts<'_> {
    type Ok = u64;
    type Error = SerializeError;

    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Result<(), SerializeError> {
        self.key = self.digest(key)?;
        Ok(())
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), SerializeError> {
        self.add_named(self.key, value)
    }

    fn end(self) -> Result<u64, SerializeError> {
        Ok(self.hash | 1)
    }
}
