//! Lists the structs in a value, and the fields that they have written or left out because of their value.

use std::any::type_name;
use std::collections::{HashMap, HashSet};
use std::fmt;

use serde::ser::{self, Serialize, Serializer};

use super::owner::{Name, Writer};

/// The known fields of each struct or struct variant that has been serialized.
pub(super) type Known = HashMap<Writer, HashSet<Name>>;

/// Lists the fields among `wanted` that some struct in `value` has written or skipped. Returns `None` if
/// `value` cannot be serialized.
pub(super) fn known_in<T: Serialize>(value: &T, wanted: &[Name]) -> Option<Known> {
    let mut known = Known::new();
    let mut walker = Walker {
        known: &mut known,
        wanted,
        owner: Writer::default(),
    };
    walker.visit(value).ok()?;
    Some(known)
}

/// A serializer that visits every nested value, and writes nothing.
struct Walker<'a> {
    known: &'a mut Known,
    wanted: &'a [Name],
    /// The struct or enum whose fields are being visited.
    owner: Writer,
}

impl Walker<'_> {
    fn visit<T: Serialize + ?Sized>(&mut self, value: &T) -> fmt::Result {
        value.serialize(Walker {
            known: self.known,
            wanted: self.wanted,
            owner: Writer {
                rust_type: type_name::<T>(),
                ..Writer::default()
            },
        })
    }

    fn record(&mut self, field: Name) {
        if self.wanted.contains(&field) {
            self.known.entry(self.owner).or_default().insert(field);
        }
    }

    fn enter(self, name: Name, variant: Option<Name>) -> Self {
        let owner = Writer {
            name,
            variant,
            ..self.owner
        };
        self.known.entry(owner).or_default();
        Self { owner, ..self }
    }
}

macro_rules! leaves {
    ($($method:ident($($argument:ty),*))*) => {$(
        fn $method(self, $(_: $argument),*) -> fmt::Result {
            Ok(())
        }
    )*};
}

macro_rules! wrappers {
    ($($method:ident($($argument:ty),*))*) => {$(
        fn $method<T: Serialize + ?Sized>(mut self, $(_: $argument,)* value: &T) -> fmt::Result {
            self.visit(value)
        }
    )*};
}

macro_rules! collections {
    ($($method:ident($($argument:ty),*))*) => {$(
        fn $method(self, $(_: $argument),*) -> Result<Self, fmt::Error> {
            Ok(self)
        }
    )*};
}

impl Serializer for Walker<'_> {
    type Ok = ();
    type Error = fmt::Error;
    type SerializeSeq = Self;
    type SerializeTuple = Self;
    type SerializeTupleStruct = Self;
    type SerializeTupleVariant = Self;
    type SerializeMap = Self;
    type SerializeStruct = Self;
    type SerializeStructVariant = Self;

    leaves! {
        serialize_i8(i8) serialize_i16(i16) serialize_i32(i32) serialize_i64(i64) serialize_i128(i128)
        serialize_u8(u8) serialize_u16(u16) serialize_u32(u32) serialize_u64(u64) serialize_u128(u128)
        serialize_bool(bool) serialize_f32(f32) serialize_f64(f64) serialize_char(char)
        serialize_str(&str) serialize_bytes(&[u8]) serialize_none() serialize_unit()
        serialize_unit_struct(Name) serialize_unit_variant(Name, u32, Name)
    }

    wrappers! {
        serialize_some() serialize_newtype_struct(Name) serialize_newtype_variant(Name, u32, Name)
    }

    collections! {
        serialize_seq(Option<usize>) serialize_map(Option<usize>) serialize_tuple(usize)
        serialize_tuple_struct(Name, usize) serialize_tuple_variant(Name, u32, Name, usize)
    }

    fn serialize_struct(self, name: Name, _: usize) -> Result<Self, fmt::Error> {
        Ok(self.enter(name, None))
    }

    fn serialize_struct_variant(
        self,
        name: Name,
        _: u32,
        variant: Name,
        _: usize,
    ) -> Result<Self, fmt::Error> {
        Ok(self.enter(name, Some(variant)))
    }
}

macro_rules! unnamed_parts {
    ($($compound:ident: $($method:ident)+;)*) => {$(
        impl ser::$compound for Walker<'_> {
            type Ok = ();
            type Error = fmt::Error;

            $(fn $method<T: Serialize + ?Sized>(&mut self, part: &T) -> fmt::Result {
                self.visit(part)
            })+

            fn end(self) -> fmt::Result {
                Ok(())
            }
        }
    )*};
}

unnamed_parts! {
    SerializeSeq: serialize_element;
    SerializeTuple: serialize_element;
    SerializeTupleStruct: serialize_field;
    SerializeTupleVariant: serialize_field;
    SerializeMap: serialize_key serialize_value;
}

macro_rules! named_parts {
    ($($compound:ident)*) => {$(
        impl ser::$compound for Walker<'_> {
            type Ok = ();
            type Error = fmt::Error;

            fn serialize_field<T: Serialize + ?Sized>(&mut self, name: Name, part: &T) -> fmt::Result {
                self.record(name);
                self.visit(part)
            }

            fn skip_field(&mut self, name: Name) -> fmt::Result {
                self.record(name);
                Ok(())
            }

            fn end(self) -> fmt::Result {
                Ok(())
            }
        }
    )*};
}

named_parts! { SerializeStruct SerializeStructVariant }
