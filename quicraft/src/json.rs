//! Writes the application's values as JSON, for people and for tools such as `jq`.
//!
//! The output is that of serde_json, which cannot be used because it refuses some values that a state
//! may hold. A map key that is not a string becomes a string that contains the key's JSON, and a
//! float that is not finite becomes a string instead of `null`.

use std::fmt::{Debug, Display};
use std::io::{self, Write};

use serde::{Serialize, ser};

/// Writes `value` on one line.
pub(crate) fn write<T: Serialize + ?Sized>(value: &T, output: &mut dyn Write) -> io::Result<()> {
    value.serialize(Json(output)).map_err(|error| error.0)
}

#[derive(Debug, thiserror::Error)]
#[error(transparent)]
struct Error(#[from] io::Error);

impl ser::Error for Error {
    fn custom<T: Display>(message: T) -> Self {
        Self(io::Error::other(message.to_string()))
    }
}

type Written<T = ()> = Result<T, Error>;

struct Json<'a>(&'a mut dyn Write);

impl<'a> Json<'a> {
    fn plain(self, value: &dyn Display) -> Written {
        Ok(write!(self.0, "{value}")?)
    }

    fn float(self, value: &dyn Debug, is_finite: bool) -> Written {
        let quote = if is_finite { "" } else { "\"" };
        Ok(write!(self.0, "{quote}{value:?}{quote}")?)
    }

    /// Starts an array or an object.
    fn open(self, start: &str, end: &'static str) -> Written<Compound<'a>> {
        self.0.write_all(start.as_bytes())?;
        Ok(Compound {
            output: self.0,
            is_empty: true,
            end,
        })
    }

    /// Starts the object around the contents of an enum's variant. The caller must close it.
    fn variant(self, name: &str) -> Written<Self> {
        self.0.write_all(b"{")?;
        write_string(name, self.0)?;
        self.0.write_all(b":")?;
        Ok(self)
    }
}

fn write_string(text: &str, output: &mut dyn Write) -> io::Result<()> {
    output.write_all(b"\"")?;
    let is_special = |byte: &u8| matches!(byte, b'"' | b'\\' | ..0x20);
    let mut rest = text.as_bytes();
    while let Some(position) = rest.iter().position(is_special) {
        output.write_all(&rest[..position])?;
        match rest[position] {
            b'\n' => output.write_all(b"\\n")?,
            byte @ (b'"' | b'\\') => output.write_all(&[b'\\', byte])?,
            byte => write!(output, "\\u{byte:04x}")?,
        }
        rest = &rest[position + 1..];
    }
    output.write_all(rest)?;
    output.write_all(b"\"")
}

macro_rules! plain_values {
    ($($method:ident($type:ty),)*) => {$(
        fn $method(self, value: $type) -> Written {
            self.plain(&value)
        }
    )*};
}

impl<'a> ser::Serializer for Json<'a> {
    type Ok = ();
    type Error = Error;
    type SerializeSeq = Compound<'a>;
    type SerializeTuple = Compound<'a>;
    type SerializeTupleStruct = Compound<'a>;
    type SerializeTupleVariant = Compound<'a>;
    type SerializeMap = Compound<'a>;
    type SerializeStruct = Compound<'a>;
    type SerializeStructVariant = Compound<'a>;

    plain_values! {
        serialize_bool(bool),
        serialize_i8(i8),
        serialize_i16(i16),
        serialize_i32(i32),
        serialize_i64(i64),
        serialize_i128(i128),
        serialize_u8(u8),
        serialize_u16(u16),
        serialize_u32(u32),
        serialize_u64(u64),
        serialize_u128(u128),
    }

    fn serialize_f32(self, value: f32) -> Written {
        self.float(&value, value.is_finite())
    }

    fn serialize_f64(self, value: f64) -> Written {
        self.float(&value, value.is_finite())
    }

    fn serialize_char(self, value: char) -> Written {
        self.serialize_str(value.encode_utf8(&mut [0; 4]))
    }

    fn serialize_str(self, value: &str) -> Written {
        Ok(write_string(value, self.0)?)
    }

    fn serialize_bytes(self, value: &[u8]) -> Written {
        self.collect_seq(value)
    }

    fn serialize_none(self) -> Written {
        self.serialize_unit()
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Written {
        value.serialize(self)
    }

    fn serialize_unit(self) -> Written {
        self.plain(&"null")
    }

    fn serialize_unit_struct(self, _name: &'static str) -> Written {
        self.serialize_unit()
    }

    fn serialize_unit_variant(self, _: &'static str, _: u32, variant: &'static str) -> Written {
        self.serialize_str(variant)
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(
        self,
        _name: &'static str,
        value: &T,
    ) -> Written {
        value.serialize(self)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _name: &'static str,
        _index: u32,
        variant: &'static str,
        value: &T,
    ) -> Written {
        let mut contents = self.variant(variant)?.open("", "}")?;
        contents.element(value)?;
        contents.close()
    }

    fn serialize_seq(self, _length: Option<usize>) -> Written<Compound<'a>> {
        self.open("[", "]")
    }

    fn serialize_tuple(self, _length: usize) -> Written<Compound<'a>> {
        self.open("[", "]")
    }

    fn serialize_tuple_struct(self, _name: &'static str, _length: usize) -> Written<Compound<'a>> {
        self.open("[", "]")
    }

    fn serialize_tuple_variant(
        self,
        _name: &'static str,
        _index: u32,
        variant: &'static str,
        _length: usize,
    ) -> Written<Compound<'a>> {
        self.variant(variant)?.open("[", "]}")
    }

    fn serialize_map(self, _length: Option<usize>) -> Written<Compound<'a>> {
        self.open("{", "}")
    }

    fn serialize_struct(self, _name: &'static str, _length: usize) -> Written<Compound<'a>> {
        self.open("{", "}")
    }

    fn serialize_struct_variant(
        self,
        _name: &'static str,
        _index: u32,
        variant: &'static str,
        _length: usize,
    ) -> Written<Compound<'a>> {
        self.variant(variant)?.open("{", "}}")
    }
}

/// An array or an object that is being written.
struct Compound<'a> {
    output: &'a mut dyn Write,
    is_empty: bool,
    end: &'static str,
}

impl Compound<'_> {
    fn separate(&mut self) -> Written {
        if !self.is_empty {
            self.output.write_all(b",")?;
        }
        self.is_empty = false;
        Ok(())
    }

    fn element<T: Serialize + ?Sized>(&mut self, value: &T) -> Written {
        self.separate()?;
        value.serialize(Json(self.output))
    }

    /// Writes a key, which is given as JSON.
    fn key(&mut self, json: &[u8]) -> Written {
        self.separate()?;
        if json.starts_with(b"\"") {
            self.output.write_all(json)?;
        } else {
            write_string(&String::from_utf8_lossy(json), self.output)?;
        }
        Ok(self.output.write_all(b":")?)
    }

    fn field<T: Serialize + ?Sized>(&mut self, name: &str, value: &T) -> Written {
        self.element(name)?;
        self.output.write_all(b":")?;
        value.serialize(Json(self.output))
    }

    fn close(self) -> Written {
        Ok(self.output.write_all(self.end.as_bytes())?)
    }
}

/// Implements traits that have `end`, and one method that calls a method of [`Compound`].
macro_rules! compounds {
    ($($trait:ident::$method:ident($($name:ident)?) => $target:ident,)*) => {$(
        impl ser::$trait for Compound<'_> {
            type Ok = ();
            type Error = Error;

            fn $method<T: Serialize + ?Sized>(
                &mut self,
                $($name: &'static str,)?
                value: &T,
            ) -> Written {
                self.$target($($name,)? value)
            }

            fn end(self) -> Written {
                self.close()
            }
        }
    )*};
}

compounds! {
    SerializeSeq::serialize_element() => element,
    SerializeTuple::serialize_element() => element,
    SerializeTupleStruct::serialize_field() => element,
    SerializeTupleVariant::serialize_field() => element,
    SerializeStruct::serialize_field(name) => field,
    SerializeStructVariant::serialize_field(name) => field,
}

impl ser::SerializeMap for Compound<'_> {
    type Ok = ();
    type Error = Error;

    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Written {
        let mut json = Vec::new();
        key.serialize(Json(&mut json))?;
        self.key(&json)
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Written {
        value.serialize(Json(self.output))
    }

    fn end(self) -> Written {
        self.close()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use bytes::Bytes;

    use super::*;

    fn json(value: &impl Serialize) -> String {
        let mut output = Vec::new();
        write(value, &mut output).unwrap();
        String::from_utf8(output).unwrap()
    }

    #[derive(Serialize, PartialEq, Eq, PartialOrd, Ord)]
    enum Shape {
        Unit,
        Newtype(Option<char>),
        Tuple(bool, ()),
        Struct { wide: u128, list: Vec<i8> },
    }

    #[test]
    fn every_kind_of_variant_is_externally_tagged() {
        let shapes = [
            Shape::Unit,
            Shape::Newtype(Some('é')),
            Shape::Tuple(true, ()),
            Shape::Struct {
                wide: 1 << 64,
                list: vec![-1, 2],
            },
        ];
        assert_eq!(
            json(&shapes),
            r#"["Unit",{"Newtype":"é"},{"Tuple":[true,null]},{"Struct":{"wide":18446744073709551616,"list":[-1,2]}}]"#
        );
    }

    #[test]
    fn key_of_any_type_becomes_a_string() {
        assert_eq!(json(&BTreeMap::from([(1, 2), (3, 4)])), r#"{"1":2,"3":4}"#);
        assert_eq!(json(&BTreeMap::from([(Shape::Unit, 0)])), r#"{"Unit":0}"#);
        let by_pair = BTreeMap::from([((7, "a\"b"), 0)]);
        assert_eq!(json(&by_pair), r#"{"[7,\"a\\\"b\"]":0}"#);
        let bytes = Bytes::from_static(&[0, 255]);
        let by_bytes = BTreeMap::from([(&bytes, &bytes)]);
        assert_eq!(json(&by_bytes), r#"{"[0,255]":[0,255]}"#);
    }

    #[test]
    fn floats_and_control_characters_are_valid_json() {
        let floats = (0.1_f32, 1e300, f64::NAN, f64::NEG_INFINITY);
        assert_eq!(json(&floats), r#"[0.1,1e300,"NaN","-inf"]"#);
        assert_eq!(json(&"\\\n\t\u{1b}[2J"), r#""\\\n\u0009\u001b[2J""#);
    }
}
