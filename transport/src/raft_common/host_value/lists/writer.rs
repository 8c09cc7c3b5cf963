//! Writes the same bytes as [`named::encode`](super::super::named::encode), except for lists of `u8`.

use bytes::{BufMut as _, BytesMut};
use rmp::Marker;
use serde::de::value::Error;
use serde::ser::{self, Error as _, Serialize, SerializeSeq as _, Serializer};

use super::super::probe::as_byte;
use crate::raft_common::codec::CodecError;

/// Appends `value` to `into`, and returns whether it has a packed list. If it has none, the bytes are
/// plain MessagePack. On failure, `into` may contain a partly encoded value.
pub(crate) fn encode<T: Serialize + ?Sized>(
    value: &T,
    into: &mut BytesMut,
) -> Result<bool, CodecError> {
    let mut writer = Writer {
        into,
        has_list: false,
    };
    match value.serialize(&mut writer) {
        Ok(()) => Ok(writer.has_list),
        Err(source) => Err(CodecError::Encode(Box::new(source))),
    }
}

/// A kind of value that starts with its length.
#[derive(Clone, Copy)]
enum Kind {
    Str,
    Bytes,
    List,
    Array,
    Map,
}

struct Writer<'a> {
    into: &'a mut BytesMut,
    has_list: bool,
}

impl<'a> Writer<'a> {
    #[inline]
    fn put(&mut self, marker: Marker, data: &[u8]) {
        self.into.extend_from_slice(&[marker.to_u8()]);
        self.into.extend_from_slice(data);
    }

    /// Writes the shortest header for a value with `length` bytes, elements or entries.
    fn header(&mut self, kind: Kind, length: usize) -> Result<(), Error> {
        let length = u32::try_from(length).map_err(|_| Error::custom("the value is too long"))?;
        let bytes = length.to_be_bytes();
        let low_byte = bytes[3];
        // `width` is the number of length bytes that follow the marker.
        let (marker, width) = match (kind, length) {
            (Kind::Str, ..32) => (Marker::FixStr(low_byte), 0),
            (Kind::Str, ..0x100) => (Marker::Str8, 1),
            (Kind::Str, ..0x1_0000) => (Marker::Str16, 2),
            (Kind::Str, _) => (Marker::Str32, 4),
            (Kind::Bytes, ..0x100) => (Marker::Bin8, 1),
            (Kind::Bytes, ..0x1_0000) => (Marker::Bin16, 2),
            (Kind::Bytes, _) => (Marker::Bin32, 4),
            (Kind::List, ..0x100) => (Marker::Ext8, 1),
            (Kind::List, ..0x1_0000) => (Marker::Ext16, 2),
            (Kind::List, _) => (Marker::Ext32, 4),
            (Kind::Array, ..16) => (Marker::FixArray(low_byte), 0),
            (Kind::Array, ..0x1_0000) => (Marker::Array16, 2),
            (Kind::Array, _) => (Marker::Array32, 4),
            (Kind::Map, ..16) => (Marker::FixMap(low_byte), 0),
            (Kind::Map, ..0x1_0000) => (Marker::Map16, 2),
            (Kind::Map, _) => (Marker::Map32, 4),
        };
        self.put(marker, &bytes[4 - width..]);
        Ok(())
    }

    fn data(&mut self, kind: Kind, data: &[u8]) -> Result<(), Error> {
        self.header(kind, data.len())?;
        self.into.extend_from_slice(data);
        Ok(())
    }

    /// Starts a variant that has contents, which is a map with one entry.
    fn variant(&mut self, name: &str) -> Result<(), Error> {
        self.header(Kind::Map, 1)?;
        self.data(Kind::Str, name.as_bytes())
    }

    fn begin(&mut self, kind: Kind, length: Option<usize>) -> Result<Parts<'_, 'a>, Error> {
        let missing_header = match length {
            Some(length) => {
                self.header(kind, length)?;
                None
            }
            None => Some(MissingHeader {
                kind,
                offset: self.into.len(),
            }),
        };
        Ok(Parts {
            missing_header,
            writer: self,
            count: 0,
        })
    }

    /// Writes a packed list of `length` elements: `first`, followed by `rest`. If an element is not
    /// a `u8`, this instead starts a plain array with the preceding elements, and returns that
    /// element so that the caller can write the remainder.
    fn pack<I: Iterator<Item: Serialize>>(
        &mut self,
        length: usize,
        first: u8,
        rest: &mut I,
    ) -> Result<Option<I::Item>, Error> {
        debug_assert!(length > 0, "the length includes the first element");
        let start = self.into.len();
        self.header(Kind::List, length)?;
        let data_start = self.into.len();

        // Fill the complete list with the first element, and then overwrite the other elements.
        self.into.put_bytes(first, length);
        let other_slots = self.into[data_start + 1..].iter_mut();
        for (index, (slot, element)) in other_slots.zip(rest).enumerate() {
            let Some(byte) = as_byte(&element) else {
                let current_slot = data_start + 1 + index;
                let packed = self.into[data_start..current_slot].to_vec();
                self.into.truncate(start);
                self.unpack(length, &packed)?;
                return Ok(Some(element));
            };
            *slot = byte;
        }
        self.has_list = true;
        Ok(None)
    }

    /// Writes the header of an array of `length` elements, and `bytes` as its first elements.
    fn unpack(&mut self, length: usize, bytes: &[u8]) -> Result<(), Error> {
        self.header(Kind::Array, length)?;
        for &byte in bytes {
            self.serialize_u8(byte)?;
        }
        Ok(())
    }
}

/// An array or a map that is being written.
struct Parts<'w, 'a> {
    writer: &'w mut Writer<'a>,
    missing_header: Option<MissingHeader>,
    count: usize,
}

/// A header that can only be written once the length of its array or map is known.
struct MissingHeader {
    kind: Kind,
    /// The position in the output at which the header belongs.
    offset: usize,
}

impl Parts<'_, '_> {
    fn finish(self) -> Result<(), Error> {
        if let Some(MissingHeader { kind, offset }) = self.missing_header {
            // Append the header, and then move it in front of the contents.
            let contents_length = self.writer.into.len() - offset;
            self.writer.header(kind, self.count)?;
            self.writer.into[offset..].rotate_left(contents_length);
        }
        Ok(())
    }
}

/// Implements methods of [`Writer`] by converting the value and calling the method `$other`.
macro_rules! convert {
    ($($method:ident($type:ty) => $other:ident($convert:expr);)*) => {$(
        #[inline]
        fn $method(self, value: $type) -> Result<(), Error> {
            self.$other($convert(value))
        }
    )*};
}

type Name = &'static str;

impl<'w, 'a> Serializer for &'w mut Writer<'a> {
    type Ok = ();
    type Error = Error;
    type SerializeSeq = Parts<'w, 'a>;
    type SerializeTuple = Parts<'w, 'a>;
    type SerializeTupleStruct = Parts<'w, 'a>;
    type SerializeTupleVariant = Parts<'w, 'a>;
    type SerializeMap = Parts<'w, 'a>;
    type SerializeStruct = Parts<'w, 'a>;
    type SerializeStructVariant = Parts<'w, 'a>;

    convert! {
        serialize_i8(i8) => serialize_i64(i64::from);
        serialize_i16(i16) => serialize_i64(i64::from);
        serialize_i32(i32) => serialize_i64(i64::from);
        serialize_u8(u8) => serialize_u64(u64::from);
        serialize_u16(u16) => serialize_u64(u64::from);
        serialize_u32(u32) => serialize_u64(u64::from);
    }

    fn serialize_bool(self, value: bool) -> Result<(), Error> {
        self.put(if value { Marker::True } else { Marker::False }, &[]);
        Ok(())
    }

    fn serialize_u64(self, value: u64) -> Result<(), Error> {
        let bytes = value.to_be_bytes();
        match value {
            ..0x80 => self.put(Marker::FixPos(bytes[7]), &[]),
            0x80..0x100 => self.put(Marker::U8, &bytes[7..]),
            0x100..0x1_0000 => self.put(Marker::U16, &bytes[6..]),
            0x1_0000..0x1_0000_0000 => self.put(Marker::U32, &bytes[4..]),
            _ => self.put(Marker::U64, &bytes),
        }
        Ok(())
    }

    fn serialize_i64(self, value: i64) -> Result<(), Error> {
        let bytes = value.to_be_bytes();
        match value {
            0.. => return self.serialize_u64(value.cast_unsigned()),
            -32..0 => self.put(Marker::FixNeg(bytes[7].cast_signed()), &[]),
            -0x80..-32 => self.put(Marker::I8, &bytes[7..]),
            -0x8000..-0x80 => self.put(Marker::I16, &bytes[6..]),
            -0x8000_0000..-0x8000 => self.put(Marker::I32, &bytes[4..]),
            _ => self.put(Marker::I64, &bytes),
        }
        Ok(())
    }

    fn serialize_i128(self, value: i128) -> Result<(), Error> {
        self.data(Kind::Bytes, &value.to_be_bytes())
    }

    fn serialize_u128(self, value: u128) -> Result<(), Error> {
        self.data(Kind::Bytes, &value.to_be_bytes())
    }

    fn serialize_f32(self, value: f32) -> Result<(), Error> {
        self.put(Marker::F32, &value.to_be_bytes());
        Ok(())
    }

    fn serialize_f64(self, value: f64) -> Result<(), Error> {
        self.put(Marker::F64, &value.to_be_bytes());
        Ok(())
    }

    fn serialize_char(self, value: char) -> Result<(), Error> {
        self.serialize_str(value.encode_utf8(&mut [0; 4]))
    }

    fn serialize_str(self, value: &str) -> Result<(), Error> {
        self.data(Kind::Str, value.as_bytes())
    }

    fn serialize_bytes(self, value: &[u8]) -> Result<(), Error> {
        self.data(Kind::Bytes, value)
    }

    fn serialize_none(self) -> Result<(), Error> {
        self.serialize_unit()
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<(), Error> {
        value.serialize(self)
    }

    fn serialize_unit(self) -> Result<(), Error> {
        self.put(Marker::Null, &[]);
        Ok(())
    }

    fn serialize_unit_struct(self, _: Name) -> Result<(), Error> {
        self.header(Kind::Array, 0)
    }

    fn serialize_unit_variant(self, _: Name, _: u32, variant: Name) -> Result<(), Error> {
        self.serialize_str(variant)
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(
        self,
        name: Name,
        value: &T,
    ) -> Result<(), Error> {
        if name == rmp_serde::MSGPACK_EXT_STRUCT_NAME {
            return Err(Error::custom("packed lists use the markers of extensions"));
        }
        value.serialize(self)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: Name,
        _: u32,
        variant: Name,
        value: &T,
    ) -> Result<(), Error> {
        self.variant(variant)?;
        value.serialize(self)
    }

    fn serialize_seq(self, length: Option<usize>) -> Result<Parts<'w, 'a>, Error> {
        self.begin(Kind::Array, length)
    }

    fn collect_seq<C: IntoIterator<Item: Serialize>>(self, elements: C) -> Result<(), Error> {
        let mut elements = elements.into_iter();
        let length = match elements.size_hint() {
            (lower, Some(upper)) if lower == upper => Some(upper),
            _ => None,
        };

        // A list is packed if its length is known and it starts with a `u8`.
        let mut next = elements.next();
        let mut parts = match (length, next.as_ref().and_then(as_byte)) {
            (Some(length @ 1..), Some(first)) => {
                next = self.pack(length, first, &mut elements)?;
                Parts {
                    writer: self,
                    missing_header: None,
                    count: 0,
                }
            }
            _ => self.begin(Kind::Array, length)?,
        };

        while let Some(element) = next {
            parts.serialize_element(&element)?;
            next = elements.next();
        }
        parts.finish()
    }

    fn serialize_tuple(self, length: usize) -> Result<Parts<'w, 'a>, Error> {
        self.begin(Kind::Array, Some(length))
    }

    fn serialize_tuple_struct(self, _: Name, length: usize) -> Result<Parts<'w, 'a>, Error> {
        self.begin(Kind::Array, Some(length))
    }

    fn serialize_tuple_variant(
        self,
        _: Name,
        _: u32,
        variant: Name,
        length: usize,
    ) -> Result<Parts<'w, 'a>, Error> {
        self.variant(variant)?;
        self.begin(Kind::Array, Some(length))
    }

    fn serialize_map(self, length: Option<usize>) -> Result<Parts<'w, 'a>, Error> {
        self.begin(Kind::Map, length)
    }

    fn serialize_struct(self, _: Name, length: usize) -> Result<Parts<'w, 'a>, Error> {
        self.begin(Kind::Map, Some(length))
    }

    fn serialize_struct_variant(
        self,
        _: Name,
        _: u32,
        variant: Name,
        length: usize,
    ) -> Result<Parts<'w, 'a>, Error> {
        self.variant(variant)?;
        self.begin(Kind::Map, Some(length))
    }
}

macro_rules! unnamed_parts {
    ($($compound:ident $method:ident;)*) => {$(
        impl ser::$compound for Parts<'_, '_> {
            type Ok = ();
            type Error = Error;

            fn $method<T: Serialize + ?Sized>(&mut self, part: &T) -> Result<(), Error> {
                self.count += 1;
                part.serialize(&mut *self.writer)
            }

            fn end(self) -> Result<(), Error> {
                self.finish()
            }
        }
    )*};
}

unnamed_parts! {
    SerializeSeq serialize_element;
    SerializeTuple serialize_element;
    SerializeTupleStruct serialize_field;
    SerializeTupleVariant serialize_field;
}

macro_rules! named_parts {
    ($($compound:ident;)*) => {$(
        impl ser::$compound for Parts<'_, '_> {
            type Ok = ();
            type Error = Error;

            fn serialize_field<T: Serialize + ?Sized>(
                &mut self,
                name: Name,
                part: &T,
            ) -> Result<(), Error> {
                self.writer.serialize_str(name)?;
                part.serialize(&mut *self.writer)
            }

            fn end(self) -> Result<(), Error> {
                self.finish()
            }
        }
    )*};
}

named_parts! {
    SerializeStruct;
    SerializeStructVariant;
}

impl ser::SerializeMap for Parts<'_, '_> {
    type Ok = ();
    type Error = Error;

    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Result<(), Error> {
        self.count += 1;
        key.serialize(&mut *self.writer)
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        value.serialize(&mut *self.writer)
    }

    fn end(self) -> Result<(), Error> {
        self.finish()
    }
}
