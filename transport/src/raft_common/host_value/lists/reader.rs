//! Decodes a value with packed lists. The value's type sees the same visitor calls as when
//! rmp-serde decodes the plain encoding.

use std::slice;

use rmp::Marker;
use serde::de::value::{Error, SeqDeserializer};
use serde::de::{self, DeserializeOwned, DeserializeSeed, Error as _, Unexpected, Visitor};
use serde::{Deserializer, forward_to_deserialize_any};

use super::super::named::{ShapeError, read_lengths, take};
use crate::raft_common::codec::CodecError;
use crate::raft_limits::VALUE_DEPTH_MAX;

/// Decodes a value that occupies all of `bytes`.
pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, CodecError> {
    let mut reader = Reader { rest: bytes };
    reader.check_shape()?;
    T::deserialize(&mut reader).map_err(|source| CodecError::Decode(Box::new(source)))
}

/// A scalar value, or the start of a collection with the number of its elements or entries.
#[derive(Clone, Copy)]
enum Token<'de> {
    Scalar(Scalar),
    Str(&'de [u8]),
    Bytes(&'de [u8]),
    List(&'de [u8]),
    Array(usize),
    Map(usize),
}

/// A value without a length. Numbers keep their width, because a visitor can tell the widths apart.
#[derive(Clone, Copy)]
enum Scalar {
    Nil,
    Bool(bool),
    U8(u8),
    U16(u16),
    U32(u32),
    U64(u64),
    I8(i8),
    I16(i16),
    I32(i32),
    I64(i64),
    F32(f32),
    F64(f64),
}

impl Scalar {
    fn visit<'de, V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self {
            Self::Nil => visitor.visit_unit(),
            Self::Bool(value) => visitor.visit_bool(value),
            Self::U8(value) => visitor.visit_u8(value),
            Self::U16(value) => visitor.visit_u16(value),
            Self::U32(value) => visitor.visit_u32(value),
            Self::U64(value) => visitor.visit_u64(value),
            Self::I8(value) => visitor.visit_i8(value),
            Self::I16(value) => visitor.visit_i16(value),
            Self::I32(value) => visitor.visit_i32(value),
            Self::I64(value) => visitor.visit_i64(value),
            Self::F32(value) => visitor.visit_f32(value),
            Self::F64(value) => visitor.visit_f64(value),
        }
    }
}

/// The input that has not been read yet.
#[derive(Clone, Copy)]
struct Reader<'de> {
    rest: &'de [u8],
}

impl<'de> Reader<'de> {
    /// Applies the rules of [`named::check_shape`](super::super::named::check_shape).
    fn check_shape(mut self) -> Result<(), CodecError> {
        let depth = 0;
        self.skip(depth)?;
        match self.rest.len() {
            0 => Ok(()),
            rest => Err(CodecError::Trailing { rest }),
        }
    }

    /// Skips one value at nesting level `depth`.
    fn skip(&mut self, depth: usize) -> Result<(), ShapeError> {
        let elements = match self.token()? {
            Token::List(bytes) if !bytes.is_empty() && depth == VALUE_DEPTH_MAX => {
                return Err(ShapeError::Deep);
            }
            Token::Array(elements) => elements,
            Token::Map(entries) => 2 * entries,
            _ => 0,
        };
        if elements > self.rest.len() {
            return Err(ShapeError::Short);
        }
        if elements > 0 && depth == VALUE_DEPTH_MAX {
            return Err(ShapeError::Deep);
        }

        for _ in 0..elements {
            self.skip(depth + 1)?;
        }
        Ok(())
    }

    fn token(&mut self) -> Result<Token<'de>, ShapeError> {
        let &[marker] = take(&mut self.rest)?;
        let marker = Marker::from_u8(marker);
        // A packed list has the layout of a byte string.
        let layout = match marker {
            Marker::Ext8 => Marker::Bin8,
            Marker::Ext16 => Marker::Bin16,
            Marker::Ext32 => Marker::Bin32,
            _ => marker,
        };
        let is_packed_list = layout != marker;
        let (length, elements) = read_lengths(layout, &mut self.rest)?;
        let mut data = self.rest.split_off(..length).ok_or(ShapeError::Short)?;
        let data = &mut data;

        let scalar = match layout {
            Marker::Null => Scalar::Nil,
            Marker::True | Marker::False => Scalar::Bool(marker == Marker::True),
            Marker::FixPos(value) => Scalar::U8(value),
            Marker::FixNeg(value) => Scalar::I8(value),
            Marker::U8 => Scalar::U8(u8::from_be_bytes(*take(data)?)),
            Marker::U16 => Scalar::U16(u16::from_be_bytes(*take(data)?)),
            Marker::U32 => Scalar::U32(u32::from_be_bytes(*take(data)?)),
            Marker::U64 => Scalar::U64(u64::from_be_bytes(*take(data)?)),
            Marker::I8 => Scalar::I8(i8::from_be_bytes(*take(data)?)),
            Marker::I16 => Scalar::I16(i16::from_be_bytes(*take(data)?)),
            Marker::I32 => Scalar::I32(i32::from_be_bytes(*take(data)?)),
            Marker::I64 => Scalar::I64(i64::from_be_bytes(*take(data)?)),
            Marker::F32 => Scalar::F32(f32::from_be_bytes(*take(data)?)),
            Marker::F64 => Scalar::F64(f64::from_be_bytes(*take(data)?)),
            Marker::FixStr(_) | Marker::Str8 | Marker::Str16 | Marker::Str32 => {
                return Ok(Token::Str(data));
            }
            Marker::Bin8 | Marker::Bin16 | Marker::Bin32 if is_packed_list => {
                return Ok(Token::List(data));
            }
            Marker::Bin8 | Marker::Bin16 | Marker::Bin32 => return Ok(Token::Bytes(data)),
            Marker::FixArray(_) | Marker::Array16 | Marker::Array32 => {
                return Ok(Token::Array(elements));
            }
            Marker::FixMap(_) | Marker::Map16 | Marker::Map32 => {
                return Ok(Token::Map(elements / 2));
            }
            _ => return Err(ShapeError::Reserved),
        };
        Ok(Token::Scalar(scalar))
    }

    fn next(&mut self) -> Result<Token<'de>, Error> {
        self.token().map_err(Error::custom)
    }

    /// Consumes the next token if `is_wanted` accepts it.
    fn next_if(&mut self, is_wanted: fn(Token<'de>) -> bool) -> Result<bool, Error> {
        let mut ahead = *self;
        if !is_wanted(ahead.next()?) {
            return Ok(false);
        }
        *self = ahead;
        Ok(true)
    }

    fn scalar(&mut self, expected: &dyn de::Expected) -> Result<Scalar, Error> {
        let found = match self.next()? {
            Token::Scalar(scalar) => return Ok(scalar),
            Token::Str(_) => Unexpected::Other("string"),
            Token::Bytes(bytes) => Unexpected::Bytes(bytes),
            Token::List(_) | Token::Array(_) => Unexpected::Seq,
            Token::Map(_) => Unexpected::Map,
        };
        Err(Error::invalid_type(found, expected))
    }

    fn wide_integer(&mut self) -> Result<i128, Error> {
        let integer = match self.next()? {
            Token::Scalar(Scalar::U8(value)) => Some(value.into()),
            Token::Scalar(Scalar::U16(value)) => Some(value.into()),
            Token::Scalar(Scalar::U32(value)) => Some(value.into()),
            Token::Scalar(Scalar::U64(value)) => Some(value.into()),
            Token::Scalar(Scalar::I8(value)) => Some(value.into()),
            Token::Scalar(Scalar::I16(value)) => Some(value.into()),
            Token::Scalar(Scalar::I32(value)) => Some(value.into()),
            Token::Scalar(Scalar::I64(value)) => Some(value.into()),
            Token::Bytes(bytes) => bytes.try_into().ok().map(i128::from_be_bytes),
            _ => None,
        };
        integer.ok_or_else(|| Error::custom("expected a 128-bit integer"))
    }

    /// Passes `token`, which has just been read, and the values in it to `visitor`.
    fn visit<V: Visitor<'de>>(&mut self, token: Token<'de>, visitor: V) -> Result<V::Value, Error> {
        let (value, unread) = match token {
            Token::Scalar(scalar) => return scalar.visit(visitor),
            Token::Str(bytes) => {
                let text = str::from_utf8(bytes).map_err(Error::custom)?;
                return visitor.visit_borrowed_str(text);
            }
            Token::Bytes(bytes) => return visitor.visit_borrowed_bytes(bytes),
            Token::List(bytes) => {
                let mut elements = Elements(bytes.iter());
                let value = visitor.visit_seq(&mut elements)?;
                (value, elements.0.len())
            }
            Token::Array(left) => {
                let mut parts = Parts { reader: self, left };
                let value = visitor.visit_seq(&mut parts)?;
                (value, parts.left)
            }
            Token::Map(left) => {
                let mut parts = Parts { reader: self, left };
                let value = visitor.visit_map(&mut parts)?;
                (value, parts.left)
            }
        };

        check_none_left(unread)?;
        Ok(value)
    }
}

fn check_none_left(left: usize) -> Result<(), Error> {
    if left > 0 {
        return Err(Error::custom(format_args!("{left} elements are left over")));
    }
    Ok(())
}

/// Implements deserializer methods that ignore their hint arguments and call the method `$target`.
macro_rules! forward {
    ($target:ident: $($method:ident($($hint:ty),*))*) => {$(
        #[inline]
        fn $method<V: Visitor<'de>>(self, $(_: $hint,)* visitor: V) -> Result<V::Value, Error> {
            self.$target(visitor)
        }
    )*};
}

type Name = &'static str;
type Names = &'static [&'static str];

impl<'de> Deserializer<'de> for &mut Reader<'de> {
    type Error = Error;

    // `deserialize_bool` reads any scalar, and `deserialize_bytes` reads any value.
    forward! { deserialize_bool:
        deserialize_u8() deserialize_u16() deserialize_u32() deserialize_u64() deserialize_f32()
        deserialize_i8() deserialize_i16() deserialize_i32() deserialize_i64() deserialize_f64()
    }
    forward! { deserialize_bytes:
        deserialize_byte_buf() deserialize_str() deserialize_string() deserialize_char()
        deserialize_identifier() deserialize_unit() deserialize_map() deserialize_ignored_any()
    }
    forward! { deserialize_seq:
        deserialize_tuple(usize) deserialize_tuple_struct(Name, usize) deserialize_struct(Name, Names)
    }

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let token = self.next()?;
        self.visit(token, visitor)
    }

    fn deserialize_bool<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.scalar(&visitor)?.visit(visitor)
    }

    fn deserialize_i128<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_i128(self.wide_integer()?)
    }

    fn deserialize_u128<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_u128(self.wide_integer()?.cast_unsigned())
    }

    fn deserialize_bytes<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let token = self.next()?;
        self.visit(token, visitor)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.next()? {
            Token::Bytes(bytes) => visitor.visit_seq(SeqDeserializer::new(bytes.iter().copied())),
            token => self.visit(token, visitor),
        }
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        if self.next_if(|token| matches!(token, Token::Scalar(Scalar::Nil)))? {
            return visitor.visit_none();
        }
        visitor.visit_some(self)
    }

    fn deserialize_unit_struct<V: Visitor<'de>>(
        self,
        _: Name,
        visitor: V,
    ) -> Result<V::Value, Error> {
        if self.next_if(|token| matches!(token, Token::Array(0)))? {
            return visitor.visit_unit();
        }
        self.deserialize_bytes(visitor)
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _: Name,
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: Name,
        _: Names,
        visitor: V,
    ) -> Result<V::Value, Error> {
        // A variant with contents is a map with one entry.
        if self.next_if(|token| matches!(token, Token::Map(1)))? {
            return visitor.visit_enum(self);
        }
        if self.next_if(|token| matches!(token, Token::Map(_)))? {
            return Err(Error::invalid_type(Unexpected::Map, &visitor));
        }
        visitor.visit_enum(UnitVariant(self))
    }
}

/// The elements of an array, or the entries of a map, that have not been read yet.
struct Parts<'a, 'de> {
    reader: &'a mut Reader<'de>,
    left: usize,
}

impl<'de> de::SeqAccess<'de> for Parts<'_, 'de> {
    type Error = Error;

    fn next_element_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, Error> {
        if self.left == 0 {
            return Ok(None);
        }
        self.left -= 1;
        seed.deserialize(&mut *self.reader).map(Some)
    }

    fn size_hint(&self) -> Option<usize> {
        Some(self.left)
    }
}

impl<'de> de::MapAccess<'de> for Parts<'_, 'de> {
    type Error = Error;

    fn next_key_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, Error> {
        de::SeqAccess::next_element_seed(self, seed)
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, Error> {
        seed.deserialize(&mut *self.reader)
    }

    fn size_hint(&self) -> Option<usize> {
        Some(self.left)
    }
}

/// Reads a variant that has contents.
impl<'de> de::EnumAccess<'de> for &mut Reader<'de> {
    type Error = Error;
    type Variant = Self;

    fn variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<(S::Value, Self), Error> {
        let variant = seed.deserialize(&mut *self)?;
        Ok((variant, self))
    }
}

impl<'de> de::VariantAccess<'de> for &mut Reader<'de> {
    type Error = Error;

    fn unit_variant(self) -> Result<(), Error> {
        de::Deserialize::deserialize(self)
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, Error> {
        seed.deserialize(self)
    }

    forward! { deserialize_seq: tuple_variant(usize) struct_variant(Names) }
}

/// A variant without contents, whose name or index is read from the deserializer `D`.
struct UnitVariant<D>(D);

impl<'de, D: Deserializer<'de, Error = Error>> de::EnumAccess<'de> for UnitVariant<D> {
    type Error = Error;
    type Variant = NoContents;

    fn variant_seed<S: DeserializeSeed<'de>>(
        self,
        seed: S,
    ) -> Result<(S::Value, NoContents), Error> {
        Ok((seed.deserialize(self.0)?, NoContents))
    }
}

struct NoContents;

impl NoContents {
    fn refuse<V, T>(self, _: V) -> Result<T, Error> {
        Err(Error::invalid_type(
            Unexpected::UnitVariant,
            &"a variant with contents",
        ))
    }
}

impl<'de> de::VariantAccess<'de> for NoContents {
    type Error = Error;

    fn unit_variant(self) -> Result<(), Error> {
        Ok(())
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, Error> {
        self.refuse(seed)
    }

    forward! { refuse: tuple_variant(usize) struct_variant(Names) }
}

/// The elements of a packed list that have not been read yet.
struct Elements<'de>(slice::Iter<'de, u8>);

impl<'de> de::SeqAccess<'de> for Elements<'de> {
    type Error = Error;

    #[inline]
    fn next_element_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, Error> {
        match self.0.next() {
            Some(&byte) => seed.deserialize(Element(byte)).map(Some),
            None => Ok(None),
        }
    }

    #[inline]
    fn size_hint(&self) -> Option<usize> {
        Some(self.0.len())
    }
}

/// An element of a packed list. Unlike serde's `U8Deserializer`, it can also be read as an option, a
/// newtype or a variant, like a number in an array.
struct Element(u8);

impl<'de> Deserializer<'de> for Element {
    type Error = Error;

    forward_to_deserialize_any! {
        bool u8 u16 u32 u64 i8 i16 i32 i64 f32 f64 char str string bytes byte_buf unit unit_struct seq
        tuple tuple_struct map struct identifier ignored_any
    }

    #[inline]
    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_u8(self.0)
    }

    fn deserialize_i128<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_i128(self.0.into())
    }

    fn deserialize_u128<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_u128(self.0.into())
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_some(self)
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _: Name,
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: Name,
        _: Names,
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_enum(UnitVariant(self))
    }
}
