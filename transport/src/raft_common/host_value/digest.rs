//! Compares two values of one type by a digest of the calls that their `Serialize` makes.
//!
//! Application types need not implement `PartialEq`, and comparing their encodings would miss
//! exactly what an encoding loses. The digest covers `Option` nesting, the width of numbers, and
//! the names of types, variants and fields. It ignores the order of maps and sequences, because a
//! deserialized hash map or set iterates in a different order.
//!
//! The digest is computed before a value is encoded, so it also limits the depth of the recursion.
//!
//! The [portable](portable_digest) variant compares values in different processes instead.

use std::any::type_name;
use std::fmt::Display;
use std::hash::{BuildHasher as _, RandomState};
use std::sync::LazyLock;

use serde::ser::{self, Serialize};
use siphasher::sip::SipHasher13;

use super::named;
use crate::raft_common::codec::CodecError;
use crate::raft_limits::SERIALIZE_DEPTH_MAX;

/// The seeds for digests within a process. Each process chooses them randomly, so that an attacker
/// cannot construct two different values with the same digest.
static SEEDS: LazyLock<[u64; 2]> = LazyLock::new(|| {
    [
        RandomState::new().hash_one(0_u8),
        RandomState::new().hash_one(1_u8),
    ]
});

/// The seeds for portable digests, which are the first digits of the fraction of pi.
const PORTABLE_SEEDS: [u64; 2] = [0x243f_6a88_85a3_08d3, 0x1319_8a2e_0370_7344];

/// Computes a hash of everything that `value` serializes, for a comparison with another process.
///
/// The order of the elements affects the digest in a slice, a `Vec`, a `VecDeque` and a
/// `LinkedList`, but not in maps and other collections. The digest ignores the names of types, and
/// struct fields that are zero, `false`, `None` or empty. Adding such a field therefore does not
/// change the digest.
///
/// The digest is built from SipHash-1-3 with a fixed key. It detects accidental differences, but has
/// only 64 bits, so it does not resist an attacker. It may change with the protocol version.
///
/// # Errors
///
/// Returns [`CodecError::Encode`] if serialization fails, and [`CodecError::TooDeep`] if it could
/// overflow the stack.
pub fn portable_digest<T: Serialize + ?Sized>(value: &T) -> Result<u64, CodecError> {
    value
        .serialize(PortableDigester::new(SERIALIZE_DEPTH_MAX))
        .map_err(|error| named::with_depth_limit(error.into_codec_error(SERIALIZE_DEPTH_MAX)))
}

/// Computes a hash of `bytes` that is valid within this process.
pub(super) fn digest_bytes(bytes: &[u8]) -> u64 {
    let levels_left = 0;
    LocalDigester::new(levels_left).bytes(Kind::Bytes, bytes)
}

/// Returns whether the order of the elements is known to matter in the collection `C`. serde
/// serializes a `HashSet` in the same way as a `Vec`, so only the type tells them apart.
pub(super) fn is_ordered<C>() -> bool {
    let ordered = [
        "&[",
        "&alloc::vec::Vec<",
        "&alloc::collections::vec_deque::VecDeque<",
        "&alloc::collections::linked_list::LinkedList<",
    ];
    ordered
        .iter()
        .any(|prefix| type_name::<C>().starts_with(prefix))
}

/// Computes a hash of everything that `value` serializes, which allows comparing values that do not
/// implement `PartialEq`. Fails if serialization fails, or recurses more than `depth_max` levels.
#[inline]
pub(super) fn digest<T: Serialize + ?Sized>(
    value: &T,
    depth_max: usize,
) -> Result<u64, CodecError> {
    value
        .serialize(LocalDigester::new(depth_max))
        .map_err(|error| error.into_codec_error(depth_max))
}

/// Returns whether `value`, which has just been decoded, has the digest `expected`.
#[inline]
pub(super) fn has_digest<T: Serialize + ?Sized>(value: &T, expected: u64) -> bool {
    value.serialize(LocalDigester::new(usize::MAX)).ok() == Some(expected)
}

#[derive(Debug, thiserror::Error)]
enum Error {
    #[error("the value is nested too deeply")]
    TooDeep,
    #[error("{0}")]
    Custom(Box<str>),
}

impl Error {
    #[cold]
    fn into_codec_error(self, limit: usize) -> CodecError {
        match self {
            Self::TooDeep => CodecError::TooDeep { limit },
            Self::Custom(_) => CodecError::Encode(Box::new(self)),
        }
    }
}

impl ser::Error for Error {
    fn custom<T: Display>(message: T) -> Self {
        Self::Custom(message.to_string().into())
    }
}

/// The serde data type of a value. It is included in the digest, so that values such as `1_u8` and
/// `1_u16` get different digests.
#[derive(Clone, Copy)]
enum Kind {
    None,
    Some,
    Unit,
    Bool,
    I8,
    I16,
    I32,
    I64,
    I128,
    U8,
    U16,
    U32,
    U64,
    U128,
    F32,
    F64,
    Char,
    Text,
    Bytes,
    Sequence,
    Tuple,
    Map,
    Struct,
    Variant,
}

/// A serializer that computes the digest of a value instead of encoding it. The portable digest of
/// an empty value is 0.
#[derive(Clone, Copy, Debug)]
struct Digester<const PORTABLE: bool> {
    seeds: &'static [u64; 2],
    /// The number of levels that may still be nested in the current value.
    levels_left: usize,
}

/// Computes digests that other processes can compare with theirs.
type PortableDigester = Digester<true>;
/// Computes digests that are valid only within this process.
type LocalDigester = Digester<false>;

impl<const PORTABLE: bool> Digester<PORTABLE> {
    #[inline]
    fn new(levels_left: usize) -> Self {
        let seeds = if PORTABLE { &PORTABLE_SEEDS } else { &*SEEDS };
        Self { seeds, levels_left }
    }

    /// Returns the digest of a value that is nested in the current one.
    #[inline]
    fn nested<T: Serialize + ?Sized>(mut self, value: &T) -> Result<u64, Error> {
        if self.levels_left == 0 {
            return Err(Error::TooDeep);
        }
        self.levels_left -= 1;
        value.serialize(self)
    }

    /// Combines two digests. The order of the arguments matters.
    #[inline]
    #[expect(clippy::cast_possible_truncation, reason = "both halves are used")]
    fn mix(self, one: u64, other: u64) -> u64 {
        if PORTABLE {
            let words = [one.to_le_bytes(), other.to_le_bytes()];
            return self.sip_hash(words.as_flattened());
        }
        // Multiply the seeded values, and fold the two halves of the product into one word.
        let product = (one ^ self.seeds[0]) as u128 * (other ^ self.seeds[1]) as u128;
        (product as u64) ^ ((product >> 64) as u64)
    }

    /// Hashes `bytes` with SipHash. Portable digests use this instead of the multiplication in
    /// `mix`, because that multiplication ignores one value if the other equals a seed, and the
    /// portable seeds are not secret.
    #[inline]
    fn sip_hash(self, bytes: &[u8]) -> u64 {
        SipHasher13::new_with_keys(self.seeds[0], self.seeds[1]).hash(bytes)
    }

    #[inline]
    fn leaf(self, kind: Kind, value: u64) -> u64 {
        if !PORTABLE {
            self.mix(kind as u64, value)
        } else if value == 0 {
            0
        } else {
            self.mix(0, value)
        }
    }

    #[inline]
    fn bytes(self, kind: Kind, value: &[u8]) -> u64 {
        if PORTABLE {
            return if value.is_empty() {
                0
            } else {
                self.sip_hash(value)
            };
        }

        // Mix in 16 bytes at a time. That leaves at most one word of 8 bytes, and up to 7 bytes.
        let mut hash = self.leaf(kind, value.len() as u64);
        let (words, rest) = value.as_chunks();
        let (pairs, odd) = words.as_chunks();
        for &[one, other] in pairs {
            hash = self.mix(hash ^ u64::from_le_bytes(one), u64::from_le_bytes(other));
        }
        let odd_word = match odd.first() {
            Some(&word) => u64::from_le_bytes(word),
            None => 0,
        };
        let partial_word = rest
            .iter()
            .fold(0, |word, &byte| (word << 8) | u64::from(byte));
        self.mix(hash ^ odd_word, partial_word)
    }

    /// Returns the digest of a list of `u8`. The bytes are hashed in blocks, which is many times
    /// faster than hashing them one by one.
    #[inline]
    fn byte_list(self, mut bytes: impl Iterator<Item: Serialize>) -> Result<u64, Error> {
        let mut block = [0; 256];
        let mut hash = self.leaf(Kind::Sequence, 0);
        loop {
            let (remaining, _) = bytes.size_hint();
            let length = remaining.min(block.len());
            if length == 0 {
                return Ok(hash);
            }
            for (slot, byte) in block[..length].iter_mut().zip(&mut bytes) {
                // The lowest byte of the digest of a `u8` identifies its value.
                *slot = byte.serialize(self)?.to_le_bytes()[0];
            }
            hash = self.mix(hash, self.bytes(Kind::U8, &block[..length]));
        }
    }

    /// Returns the digest of a type's name.
    #[inline]
    fn name(self, name: &str) -> u64 {
        if PORTABLE {
            0
        } else {
            self.bytes(Kind::Struct, name.as_bytes())
        }
    }

    #[inline]
    fn variant(self, name: &str, variant: &str) -> u64 {
        self.mix(
            self.name(name),
            self.bytes(Kind::Variant, variant.as_bytes()),
        )
    }

    #[inline]
    const fn parts(self, hash: u64, order: Order) -> Parts<PORTABLE> {
        Parts {
            digester: self,
            order,
            hash,
            key: 0,
        }
    }
}

/// Whether the order of the elements affects a digest.
#[derive(Clone, Copy, Debug)]
enum Order {
    Matters,
    Ignored,
}

/// The running digest of a sequence, map or struct.
#[derive(Debug)]
struct Parts<const PORTABLE: bool> {
    digester: Digester<PORTABLE>,
    order: Order,
    hash: u64,
    /// The digest of the latest field name or map key, kept until its value arrives.
    key: u64,
}

impl<const PORTABLE: bool> Parts<PORTABLE> {
    fn add<T: Serialize + ?Sized>(&mut self, part: &T) -> Result<(), Error> {
        self.add_digest(self.digester.nested(part)?);
        Ok(())
    }

    #[inline]
    fn add_digest(&mut self, part: u64) {
        let part = self.digester.mix(self.key, part);
        self.hash = match self.order {
            Order::Matters => self.digester.mix(self.hash, part),
            Order::Ignored => self.hash.wrapping_add(part),
        };
    }
}

macro_rules! leaves {
    ($($method:ident($type:ty) => $combine:ident($kind:ident, $convert:expr);)*) => {
        $(#[inline]
        fn $method(self, value: $type) -> Result<u64, Error> {
            Ok(self.$combine(Kind::$kind, $convert(value)))
        })*
    };
}

fn signed(value: impl Into<i64>) -> u64 {
    value.into().cast_unsigned()
}

impl<const PORTABLE: bool> ser::Serializer for Digester<PORTABLE> {
    type Ok = u64;
    type Error = Error;
    type SerializeSeq = Parts<PORTABLE>;
    type SerializeTuple = Parts<PORTABLE>;
    type SerializeTupleStruct = Parts<PORTABLE>;
    type SerializeTupleVariant = Parts<PORTABLE>;
    type SerializeMap = Parts<PORTABLE>;
    type SerializeStruct = Parts<PORTABLE>;
    type SerializeStructVariant = Parts<PORTABLE>;

    leaves! {
        serialize_bool(bool) => leaf(Bool, u64::from);
        serialize_i8(i8) => leaf(I8, signed);
        serialize_i16(i16) => leaf(I16, signed);
        serialize_i32(i32) => leaf(I32, signed);
        serialize_i64(i64) => leaf(I64, signed);
        serialize_u16(u16) => leaf(U16, u64::from);
        serialize_u32(u32) => leaf(U32, u64::from);
        serialize_u64(u64) => leaf(U64, u64::from);
        serialize_f32(f32) => leaf(F32, |value: f32| u64::from(value.to_bits()));
        serialize_f64(f64) => leaf(F64, f64::to_bits);
        serialize_char(char) => leaf(Char, u64::from);
        serialize_str(&str) => bytes(Text, str::as_bytes);
        serialize_bytes(&[u8]) => bytes(Bytes, std::convert::identity);
    }

    /// Within a process, the low bits of this digest identify the byte, which `byte_list` relies on.
    #[inline]
    fn serialize_u8(self, value: u8) -> Result<u64, Error> {
        if PORTABLE {
            Ok(self.leaf(Kind::U8, value.into()))
        } else {
            Ok(self.seeds[0].rotate_left(32) ^ u64::from(value))
        }
    }

    fn serialize_i128(self, value: i128) -> Result<u64, Error> {
        Ok(self.bytes(Kind::I128, &value.to_le_bytes()))
    }

    fn serialize_u128(self, value: u128) -> Result<u64, Error> {
        Ok(self.bytes(Kind::U128, &value.to_le_bytes()))
    }

    #[inline]
    fn serialize_none(self) -> Result<u64, Error> {
        Ok(self.leaf(Kind::None, 0))
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<u64, Error> {
        Ok(self.mix(Kind::Some as u64, self.nested(value)?))
    }

    #[inline]
    fn serialize_unit(self) -> Result<u64, Error> {
        Ok(self.leaf(Kind::Unit, 0))
    }

    #[inline]
    fn serialize_unit_struct(self, name: &'static str) -> Result<u64, Error> {
        Ok(self.leaf(Kind::Unit, self.name(name)))
    }

    #[inline]
    fn serialize_unit_variant(
        self,
        name: &'static str,
        _: u32,
        variant: &'static str,
    ) -> Result<u64, Error> {
        Ok(self.variant(name, variant))
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(
        self,
        name: &'static str,
        value: &T,
    ) -> Result<u64, Error> {
        if PORTABLE {
            self.nested(value)
        } else {
            Ok(self.mix(self.name(name), self.nested(value)?))
        }
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        name: &'static str,
        _: u32,
        variant: &'static str,
        value: &T,
    ) -> Result<u64, Error> {
        Ok(self.mix(self.variant(name, variant), self.nested(value)?))
    }

    #[inline]
    fn serialize_seq(self, _: Option<usize>) -> Result<Parts<PORTABLE>, Error> {
        Ok(self.parts(self.leaf(Kind::Sequence, 0), Order::Ignored))
    }

    fn collect_seq<C: IntoIterator<Item: Serialize>>(self, elements: C) -> Result<u64, Error> {
        if !PORTABLE && matches!(type_name::<C>(), "&[u8]" | "&alloc::vec::Vec<u8>") {
            return self.byte_list(elements.into_iter());
        }
        let order = if PORTABLE && is_ordered::<C>() {
            Order::Matters
        } else {
            Order::Ignored
        };
        let mut parts = self.parts(self.leaf(Kind::Sequence, 0), order);
        elements
            .into_iter()
            .try_for_each(|element| parts.add(&element))?;
        Ok(parts.hash)
    }

    #[inline]
    fn serialize_tuple(self, _: usize) -> Result<Parts<PORTABLE>, Error> {
        Ok(self.parts(self.leaf(Kind::Tuple, 0), Order::Matters))
    }

    #[inline]
    fn serialize_tuple_struct(
        self,
        name: &'static str,
        _: usize,
    ) -> Result<Parts<PORTABLE>, Error> {
        Ok(self.parts(self.name(name), Order::Matters))
    }

    #[inline]
    fn serialize_tuple_variant(
        self,
        name: &'static str,
        _: u32,
        variant: &'static str,
        _: usize,
    ) -> Result<Parts<PORTABLE>, Error> {
        Ok(self.parts(self.variant(name, variant), Order::Matters))
    }

    #[inline]
    fn serialize_map(self, _: Option<usize>) -> Result<Parts<PORTABLE>, Error> {
        Ok(self.parts(self.leaf(Kind::Map, 0), Order::Ignored))
    }

    #[inline]
    fn serialize_struct(self, name: &'static str, _: usize) -> Result<Parts<PORTABLE>, Error> {
        Ok(self.parts(self.name(name), Order::Ignored))
    }

    #[inline]
    fn serialize_struct_variant(
        self,
        name: &'static str,
        _: u32,
        variant: &'static str,
        _: usize,
    ) -> Result<Parts<PORTABLE>, Error> {
        Ok(self.parts(self.variant(name, variant), Order::Ignored))
    }
}

macro_rules! unnamed_parts {
    ($($compound:ident $method:ident;)*) => {
        $(impl<const PORTABLE: bool> ser::$compound for Parts<PORTABLE> {
            type Ok = u64;
            type Error = Error;

            fn $method<T: Serialize + ?Sized>(&mut self, part: &T) -> Result<(), Error> {
                self.add(part)
            }

            #[inline]
            fn end(self) -> Result<u64, Error> {
                Ok(self.hash)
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
        $(impl<const PORTABLE: bool> ser::$compound for Parts<PORTABLE> {
            type Ok = u64;
            type Error = Error;

            fn serialize_field<T: Serialize + ?Sized>(
                &mut self,
                name: &'static str,
                part: &T,
            ) -> Result<(), Error> {
                let part = self.digester.nested(part)?;
                // A portable digest skips empty fields, whose digest is 0.
                if !PORTABLE || part != 0 {
                    self.key = self.digester.bytes(Kind::Struct, name.as_bytes());
                    self.add_digest(part);
                }
                Ok(())
            }

            #[inline]
            fn end(self) -> Result<u64, Error> {
                Ok(self.hash)
            }
        })*
    };
}

named_parts! {
    SerializeStruct;
    SerializeStructVariant;
}

impl<const PORTABLE: bool> ser::SerializeMap for Parts<PORTABLE> {
    type Ok = u64;
    type Error = Error;

    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Result<(), Error> {
        self.key = self.digester.nested(key)?;
        Ok(())
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        self.add(value)
    }

    #[inline]
    fn end(self) -> Result<u64, Error> {
        Ok(self.hash)
    }
}
