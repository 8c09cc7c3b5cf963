//! A MessagePack decoder for Quicraft's own types, which compiles to a fraction of rmp-serde's
//! code.
//!
//! rmp-serde parses markers in generic code, and offers every kind of value to every visitor. That
//! costs thousands of lines of LLVM IR for each struct and each variant. Here, one ordinary
//! function parses the markers, and a visitor is offered only the kind of value that it has asked
//! for. This reads whatever [`named::encode`](super::named::encode) writes for a type that derives
//! `Deserialize`. An application's types may do anything, so they are always decoded by rmp-serde.

use rmp::Marker;
use serde::de::value::Error;
use serde::de::{self, DeserializeOwned, DeserializeSeed, Error as _, Expected, Visitor};
use serde::{Deserializer, forward_to_deserialize_any};

use super::named::{ShapeError, check_shape, read_lengths, skip_value, take};
use crate::raft_common::codec::CodecError;

/// Decodes one of Quicraft's own types from MessagePack that occupies all of `bytes`. This function
/// is public only so that Quicraft's other crates can use it.
///
/// # Errors
///
/// Returns a [`CodecError`] if `bytes` is not a valid encoding of `T`.
pub fn decode_own<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, CodecError> {
    // This also limits the depth of the recursion.
    check_shape(bytes)?;
    T::deserialize(&mut Reader::new(bytes)).map_err(|source| CodecError::Decode(Box::new(source)))
}

/// A scalar value, or the start of a collection with the number of its elements or entries.
#[derive(Clone, Copy)]
pub(super) enum Token<'a> {
    Nil,
    Bool(bool),
    Unsigned(u64),
    Signed(i64),
    Float(f64),
    Str(&'a str),
    Bytes(&'a [u8]),
    Seq(usize),
    Map(usize),
}

impl Token<'_> {
    fn unexpected(self, expected: &dyn Expected) -> Error {
        let found = match self {
            Self::Nil => de::Unexpected::Unit,
            Self::Bool(value) => de::Unexpected::Bool(value),
            Self::Unsigned(value) => de::Unexpected::Unsigned(value),
            Self::Signed(value) => de::Unexpected::Signed(value),
            Self::Float(value) => de::Unexpected::Float(value),
            Self::Str(value) => de::Unexpected::Str(value),
            Self::Bytes(value) => de::Unexpected::Bytes(value),
            Self::Seq(_) => de::Unexpected::Seq,
            Self::Map(_) => de::Unexpected::Map,
        };
        Error::invalid_type(found, expected)
    }
}

/// The input that has not been read yet.
pub(super) struct Reader<'a> {
    rest: &'a [u8],
    /// The remaining elements of a sequence of bytes that was packed into a byte string.
    packed: &'a [u8],
}

impl<'a> Reader<'a> {
    pub(super) const fn new(rest: &'a [u8]) -> Self {
        Self { rest, packed: &[] }
    }

    /// Reads the next token.
    pub(super) fn token(&mut self) -> Result<Token<'a>, Error> {
        if let Some(&byte) = self.packed.split_off_first() {
            return Ok(Token::Unsigned(byte.into()));
        }

        let &[marker] = take(&mut self.rest).map_err(Error::custom)?;
        let marker = Marker::from_u8(marker);
        let (length, elements) = read_lengths(marker, &mut self.rest).map_err(Error::custom)?;
        let data = self
            .rest
            .split_off(..length)
            .ok_or_else(|| Error::custom(ShapeError::Short))?;

        Ok(match marker {
            Marker::Null => Token::Nil,
            Marker::True | Marker::False => Token::Bool(marker == Marker::True),
            Marker::FixPos(value) => Token::Unsigned(value.into()),
            Marker::U8 | Marker::U16 | Marker::U32 | Marker::U64 => {
                Token::Unsigned(big_endian(data, 0))
            }
            Marker::FixNeg(value) => Token::Signed(value.into()),
            Marker::I8 | Marker::I16 | Marker::I32 | Marker::I64 => {
                let is_negative = data[0].cast_signed() < 0;
                let sign_extension = if is_negative { u64::MAX } else { 0 };
                Token::Signed(big_endian(data, sign_extension).cast_signed())
            }
            Marker::F32 => {
                // The four bytes of the `f32` are the low half of the `u64`.
                let [_, _, _, _, bits @ ..] = big_endian(data, 0).to_be_bytes();
                Token::Float(f32::from_be_bytes(bits).into())
            }
            Marker::F64 => Token::Float(f64::from_bits(big_endian(data, 0))),
            Marker::FixStr(_) | Marker::Str8 | Marker::Str16 | Marker::Str32 => {
                Token::Str(str::from_utf8(data).map_err(Error::custom)?)
            }
            Marker::Bin8 | Marker::Bin16 | Marker::Bin32 => Token::Bytes(data),
            Marker::FixArray(_) | Marker::Array16 | Marker::Array32 => Token::Seq(elements),
            Marker::FixMap(_) | Marker::Map16 | Marker::Map32 => Token::Map(elements / 2),
            _ => return Err(Error::custom("MessagePack extensions are not supported")),
        })
    }

    /// Skips the next value, and returns its bytes.
    pub(super) fn skip(&mut self) -> Result<&'a [u8], Error> {
        let before = self.rest;
        let packed_element = self.packed.split_off_first();
        if packed_element.is_none() {
            let depth = 0;
            skip_value(&mut self.rest, depth).map_err(Error::custom)?;
        }
        Ok(&before[..before.len() - self.rest.len()])
    }

    /// Reads the next token if it is nil, and returns whether it was.
    fn skip_nil(&mut self) -> bool {
        let is_nil = self.packed.is_empty() && self.rest.first() == Some(&Marker::Null.to_u8());
        if is_nil {
            self.rest = &self.rest[1..];
        }
        is_nil
    }

    fn unsigned(&mut self, expected: &dyn Expected) -> Result<u64, Error> {
        match self.token()? {
            Token::Unsigned(value) => Ok(value),
            other => Err(other.unexpected(expected)),
        }
    }

    fn wide(&mut self, expected: &dyn Expected) -> Result<[u8; 16], Error> {
        match self.token()? {
            Token::Bytes(bytes) => bytes.try_into().map_err(Error::custom),
            other => Err(other.unexpected(expected)),
        }
    }

    fn str(&mut self, expected: &dyn Expected) -> Result<&'a str, Error> {
        match self.token()? {
            Token::Str(value) => Ok(value),
            other => Err(other.unexpected(expected)),
        }
    }

    fn seq(&mut self, expected: &dyn Expected) -> Result<Parts<'_, 'a>, Error> {
        match self.token()? {
            Token::Seq(left) => Ok(self.parts(left)),
            Token::Bytes(bytes) => {
                self.packed = bytes;
                Ok(self.parts(bytes.len()))
            }
            other => Err(other.unexpected(expected)),
        }
    }

    fn map(&mut self, expected: &dyn Expected) -> Result<Parts<'_, 'a>, Error> {
        match self.token()? {
            Token::Map(left) => Ok(self.parts(left)),
            other => Err(other.unexpected(expected)),
        }
    }

    /// Starts reading an enum. A unit variant is encoded as its name, and any other variant as a
    /// map with one entry.
    fn variant(&mut self) -> Variant<'_, 'a> {
        let mut inside = Reader::new(self.rest);
        let has_value = self.packed.is_empty() && matches!(inside.token(), Ok(Token::Map(1)));
        if has_value {
            self.rest = inside.rest;
        }
        Variant {
            reader: self,
            has_value,
        }
    }

    const fn parts(&mut self, left: usize) -> Parts<'_, 'a> {
        Parts { reader: self, left }
    }
}

/// Reads up to 8 `bytes` as a big-endian integer, whose remaining high bits come from `padding`.
fn big_endian(bytes: &[u8], padding: u64) -> u64 {
    bytes
        .iter()
        .fold(padding, |high, &low| (high << 8) | u64::from(low))
}

/// Implements methods of a deserializer by calling another of its methods.
macro_rules! forward {
    ($($method:ident($($ignored:ty),*))* => $to:ident) => {$(
        fn $method<V: Visitor<'de>>(self, $(_: $ignored,)* visitor: V) -> Result<V::Value, Error> {
            self.$to(visitor)
        }
    )*};
}

impl<'de> Deserializer<'de> for &mut Reader<'de> {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.token()? {
            Token::Nil => visitor.visit_unit(),
            Token::Bool(value) => visitor.visit_bool(value),
            Token::Unsigned(value) => visitor.visit_u64(value),
            Token::Signed(value) => visitor.visit_i64(value),
            Token::Float(value) => visitor.visit_f64(value),
            Token::Str(value) => visitor.visit_borrowed_str(value),
            Token::Bytes(value) => visitor.visit_borrowed_bytes(value),
            Token::Seq(left) => self.parts(left).visit_seq(visitor),
            Token::Map(left) => self.parts(left).visit_map(visitor),
        }
    }

    fn deserialize_u64<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let value = self.unsigned(&visitor)?;
        visitor.visit_u64(value)
    }

    fn deserialize_u128<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let bytes = self.wide(&visitor)?;
        visitor.visit_u128(u128::from_be_bytes(bytes))
    }

    fn deserialize_str<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let value = self.str(&visitor)?;
        visitor.visit_borrowed_str(value)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        if self.skip_nil() {
            visitor.visit_none()
        } else {
            visitor.visit_some(self)
        }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.seq(&visitor)?.visit_seq(visitor)
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.map(&visitor)?.visit_map(visitor)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &'static str,
        _: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_enum(self.variant())
    }

    fn deserialize_ignored_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.skip()?;
        visitor.visit_unit()
    }

    forward!(deserialize_u8() deserialize_u16() deserialize_u32() => deserialize_u64);
    forward!(deserialize_string() deserialize_identifier() => deserialize_str);
    forward!(deserialize_tuple(usize) deserialize_tuple_struct(&str, usize) => deserialize_seq);
    forward!(deserialize_struct(&str, &[&str]) => deserialize_map);
    forward!(deserialize_unit_struct(&str) => deserialize_ignored_any);
    forward_to_deserialize_any!(bool i8 i16 i32 i64 f32 f64 char bytes byte_buf unit);
}

/// The remaining elements of a sequence, or entries of a map.
struct Parts<'r, 'de> {
    reader: &'r mut Reader<'de>,
    left: usize,
}

impl<'de> Parts<'_, 'de> {
    fn visit_seq<V: Visitor<'de>>(mut self, visitor: V) -> Result<V::Value, Error> {
        let value = visitor.visit_seq(&mut self)?;
        self.end()?;
        Ok(value)
    }

    fn visit_map<V: Visitor<'de>>(mut self, visitor: V) -> Result<V::Value, Error> {
        let value = visitor.visit_map(&mut self)?;
        self.end()?;
        Ok(value)
    }

    fn end(self) -> Result<(), Error> {
        match self.left {
            0 => Ok(()),
            left => Err(Error::custom(format_args!(
                "a collection has {left} elements too many"
            ))),
        }
    }
}

impl<'de> de::SeqAccess<'de> for Parts<'_, 'de> {
    type Error = Error;

    fn next_element_seed<T: DeserializeSeed<'de>>(
        &mut self,
        seed: T,
    ) -> Result<Option<T::Value>, Error> {
        if self.left == 0 {
            return Ok(None);
        }
        self.left -= 1;
        seed.deserialize(&mut *self.reader).map(Some)
    }
}

impl<'de> de::MapAccess<'de> for Parts<'_, 'de> {
    type Error = Error;

    fn next_key_seed<K: DeserializeSeed<'de>>(
        &mut self,
        seed: K,
    ) -> Result<Option<K::Value>, Error> {
        de::SeqAccess::next_element_seed(self, seed)
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, Error> {
        seed.deserialize(&mut *self.reader)
    }
}

/// A variant of an enum.
struct Variant<'r, 'de> {
    reader: &'r mut Reader<'de>,
    has_value: bool,
}

impl<'r, 'de> Variant<'r, 'de> {
    fn value(self) -> Result<&'r mut Reader<'de>, Error> {
        if !self.has_value {
            return Err(Error::invalid_type(
                de::Unexpected::UnitVariant,
                &"a variant with a value",
            ));
        }
        Ok(self.reader)
    }
}

impl<'de> de::EnumAccess<'de> for Variant<'_, 'de> {
    type Error = Error;
    type Variant = Self;

    fn variant_seed<V: DeserializeSeed<'de>>(self, seed: V) -> Result<(V::Value, Self), Error> {
        let variant = seed.deserialize(&mut *self.reader)?;
        Ok((variant, self))
    }
}

impl<'de> de::VariantAccess<'de> for Variant<'_, 'de> {
    type Error = Error;

    fn unit_variant(self) -> Result<(), Error> {
        if self.has_value {
            let was_nil = self.reader.skip_nil();
            if !was_nil {
                return Err(Error::custom("a unit variant has a value"));
            }
        }
        Ok(())
    }

    fn newtype_variant_seed<T: DeserializeSeed<'de>>(self, seed: T) -> Result<T::Value, Error> {
        seed.deserialize(self.value()?)
    }

    fn tuple_variant<V: Visitor<'de>>(self, _: usize, visitor: V) -> Result<V::Value, Error> {
        self.value()?.deserialize_seq(visitor)
    }

    fn struct_variant<V: Visitor<'de>>(
        self,
        _: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.value()?.deserialize_map(visitor)
    }
}

#[cfg(test)]
pub(super) mod tests {
    use std::collections::BTreeMap;
    use std::time::Duration;

    use bytes::{Bytes, BytesMut};
    use proptest::prelude::*;
    use proptest::{collection, option};
    use rmp_serde::config::BytesMode;
    use serde::{Deserialize, Serialize};

    use super::super::named;
    use super::*;

    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    pub(in super::super) struct Nothing;

    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    pub(in super::super) struct Name(String);

    /// A type that has every kind of value.
    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    pub(in super::super) enum Value {
        Unit,
        Numbers((u8, u16, u32, u64, u128), (i8, i16, i32, i64)),
        Others((bool, char, Duration, ()), f64, Nothing),
        Text { name: Option<Name>, data: Bytes },
        Packable(Vec<u8>, [u8; 4], Vec<Option<u8>>),
        Nested(BTreeMap<u64, Vec<Self>>),
    }

    pub(in super::super) fn values() -> impl Strategy<Value = Value> {
        let text = (option::of(any::<String>().prop_map(Name)), any::<Vec<u8>>());
        let leaves = prop_oneof![
            Just(Value::Unit),
            any::<((u8, u16, u32, u64, u128), (i8, i16, i32, i64))>()
                .prop_map(|(unsigned, signed)| Value::Numbers(unsigned, signed)),
            (any::<(bool, char, Duration, ())>(), -1e9..1e9)
                .prop_map(|(others, float)| Value::Others(others, float, Nothing)),
            text.prop_map(|(name, data)| Value::Text {
                name,
                data: data.into()
            }),
            any::<(Vec<u8>, [u8; 4], Vec<Option<u8>>)>()
                .prop_map(|(list, array, options)| Value::Packable(list, array, options)),
        ];
        leaves.prop_recursive(3, 20, 4, |value| {
            collection::btree_map(any::<u64>(), collection::vec(value, 0..3), 0..3)
                .prop_map(Value::Nested)
        })
    }

    fn encoded(value: &impl Serialize, mode: BytesMode) -> BytesMut {
        let mut bytes = BytesMut::new();
        named::encode(value, mode, &mut bytes).unwrap();
        bytes
    }

    #[test]
    fn unknown_fields_are_skipped_and_missing_options_are_none() {
        #[derive(Serialize)]
        struct Later {
            added: Vec<Value>,
            kept: f32,
        }
        #[derive(Debug, PartialEq, Deserialize)]
        struct Earlier {
            kept: Option<f32>,
            removed: Option<u8>,
        }
        let (added, kept) = (vec![Value::Unit], 0.1);
        let decoded: Earlier =
            decode_own(&encoded(&Later { added, kept }, BytesMode::Normal)).unwrap();
        assert_eq!((decoded.kept, decoded.removed), (Some(kept), None));
    }

    #[test]
    fn value_of_another_shape_is_refused() {
        let bytes = encoded(&(1, 2, 300), BytesMode::Normal);
        assert!(decode_own::<(u8, u8, u16)>(&bytes).is_ok());
        assert!(decode_own::<(u8, u8, u8)>(&bytes).is_err());
        assert!(decode_own::<(u8, u8)>(&bytes).is_err());
        assert!(decode_own::<(u8, u8, u16, u8)>(&bytes).is_err());
        assert!(decode_own::<Value>(&encoded(&"Nested", BytesMode::Normal)).is_err());
    }

    proptest! {
        #[test]
        fn every_value_round_trips(value in values()) {
            for mode in [BytesMode::Normal, BytesMode::ForceIterables] {
                prop_assert_eq!(&decode_own::<Value>(&encoded(&value, mode)).unwrap(), &value);
            }
        }

        #[test]
        fn damaged_input_is_refused_or_decoded_as_by_rmp_serde(
            value in values(),
            position: prop::sample::Index,
            byte: u8,
        ) {
            let mut bytes = encoded(&value, BytesMode::Normal);
            *position.get_mut(&mut bytes) = byte;
            if let (Ok(own), Ok(other)) = (decode_own::<Value>(&bytes), named::decode::<Value>(&bytes)) {
                // The comparison uses text, because NaN does not equal itself.
                prop_assert_eq!(format!("{own:?}"), format!("{other:?}"));
            }
        }
    }
}
