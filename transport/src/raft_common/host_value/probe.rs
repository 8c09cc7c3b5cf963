//! Finds out how a value serializes, without looking inside it.

use std::fmt;

use serde::ser::{Impossible, Serialize, Serializer};

use super::verbatim;

/// Returns whether `value` serializes as nothing but a [`Verbatim`](super::Verbatim) byte string.
pub(super) fn is_verbatim<T: Serialize>(value: &T) -> bool {
    matches!(value.serialize(Probe), Ok(Found::Newtype(verbatim::NAME)))
}

/// Returns the `u8` that `value` serializes as, if it does.
#[inline]
pub(super) fn as_byte<T: Serialize>(value: &T) -> Option<u8> {
    match value.serialize(Probe) {
        Ok(Found::Byte(byte)) => Some(byte),
        _ => None,
    }
}

enum Found {
    Byte(u8),
    /// A newtype struct with this name.
    Newtype(Name),
}

/// A serializer that refuses every value for which [`Found`] has no variant.
struct Probe;

/// Implements methods of [`Probe`] that refuse their value.
macro_rules! refuse {
    ($($method:ident $(<$value:ident>)? ($($argument:ty),*) -> $output:ty;)*) => {$(
        #[inline]
        fn $method $(<$value: Serialize + ?Sized>)? (self, $(_: $argument),*) -> Result<$output, fmt::Error> {
            Err(fmt::Error)
        }
    )*};
}

type Name = &'static str;
type Never = Impossible<Found, fmt::Error>;

impl Serializer for Probe {
    type Ok = Found;
    type Error = fmt::Error;
    type SerializeSeq = Never;
    type SerializeTuple = Never;
    type SerializeTupleStruct = Never;
    type SerializeTupleVariant = Never;
    type SerializeMap = Never;
    type SerializeStruct = Never;
    type SerializeStructVariant = Never;

    #[inline]
    fn serialize_u8(self, value: u8) -> Result<Found, fmt::Error> {
        Ok(Found::Byte(value))
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(
        self,
        name: Name,
        _: &T,
    ) -> Result<Found, fmt::Error> {
        Ok(Found::Newtype(name))
    }

    refuse! {
        serialize_bool(bool) -> Found;
        serialize_i8(i8) -> Found;
        serialize_i16(i16) -> Found;
        serialize_i32(i32) -> Found;
        serialize_i64(i64) -> Found;
        serialize_u16(u16) -> Found;
        serialize_u32(u32) -> Found;
        serialize_u64(u64) -> Found;
        serialize_f32(f32) -> Found;
        serialize_f64(f64) -> Found;
        serialize_char(char) -> Found;
        serialize_str(&str) -> Found;
        serialize_bytes(&[u8]) -> Found;
        serialize_none() -> Found;
        serialize_some<T>(&T) -> Found;
        serialize_unit() -> Found;
        serialize_unit_struct(Name) -> Found;
        serialize_unit_variant(Name, u32, Name) -> Found;
        serialize_newtype_variant<T>(Name, u32, Name, &T) -> Found;
        serialize_seq(Option<usize>) -> Never;
        serialize_tuple(usize) -> Never;
        serialize_tuple_struct(Name, usize) -> Never;
        serialize_tuple_variant(Name, u32, Name, usize) -> Never;
        serialize_map(Option<usize>) -> Never;
        serialize_struct(Name, usize) -> Never;
        serialize_struct_variant(Name, u32, Name, usize) -> Never;
    }
}
