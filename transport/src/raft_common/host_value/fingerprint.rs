//! Recognises a command when it is sent again, by another process or by another release.
//!
//! A fingerprint is a hash of the calls that a value's `Serialize` makes. An encoding would not do,
//! because it has the elements of a hash set in a random order, and cannot tell that set from a
//! list. Unlike the [digests](super::digest), fingerprints are stored, so **they must never change.**

use std::any::type_name;
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::hash::Hasher as _;

use rmp::Marker;
use serde::de::DeserializeOwned;
use serde::de::value::Error;
use serde::ser::{self, Serialize};
use siphasher::sip::SipHasher13;

use super::encoding::Encoding;
use super::named::{ShapeError, read_lengths, skip_value, take};
use super::{ValueForm, decode_value};
use crate::raft_common::codec::CodecError;

/// The number of field names that [`had_fingerprint`] tests for a default.
const NAMES_MAX: usize = 256;

/// The number of fields with a default whose combinations [`had_fingerprint`] tries.
const DEFAULTS_MAX: usize = 8;

/// Returns a hash that equal values have in every process and in every release.
///
/// The order of the elements counts, except in a map, a `HashSet`, a `BTreeSet` or a `BinaryHeap`.
/// A field that is `None` counts as absent, because that is how serde decodes an absent one. The hash
/// has 64 bits and a fixed key, so it detects mistakes but does not resist an attacker.
///
/// `value` must have been encoded or decoded before, which limits its depth.
///
/// # Errors
///
/// Returns [`CodecError::Encode`] if serialization fails.
pub fn fingerprint<T: Serialize>(value: &T) -> Result<u64, CodecError> {
    Walk::default().run(value)
}

/// Returns a hash of the variants and the fields that `value` uses, without their data. A type that
/// keeps one value therefore usually keeps all values with the same outline.
///
/// # Errors
///
/// Returns [`CodecError::Encode`] if serialization fails.
pub fn outline<T: Serialize>(value: &T) -> Result<u64, CodecError> {
    let (_fingerprint, notes) = Notes::of(value)?;
    Ok(notes.shapes.into_iter().fold(0, u64::wrapping_add))
}

/// Returns whether the value in `bytes` has the fingerprint `expected`, or had it in a release that
/// lacked some of the fields that have their default in this value.
///
/// serde does not reveal a default, so this decodes the value once without each of its fields.
pub fn had_fingerprint<T: Serialize + DeserializeOwned>(bytes: &[u8], expected: u64) -> bool {
    let decode = |bytes: &[u8]| decode_value::<T>(ValueForm::Named, bytes).ok();
    let Some(value) = decode(bytes) else {
        return false;
    };
    let Ok((own, notes)) = Notes::of(&value) else {
        return false;
    };

    let is_same =
        |bytes: &[u8]| decode(bytes).and_then(|copy| fingerprint(&copy).ok()) == Some(own);
    let defaults = defaults_among(&notes.names, bytes, &is_same);
    (0..1_u32 << defaults.len()).any(|subset| {
        let omitted = &subset_of(&defaults, subset);
        let notes = None;
        Walk { omitted, notes }.run(&value).ok() == Some(expected)
    })
}

/// Returns the `names` without whose fields `bytes` still decodes to the same value. Later names are
/// preferred, because new fields are usually declared last.
fn defaults_among(names: &[u64], bytes: &[u8], is_same: &dyn Fn(&[u8]) -> bool) -> Vec<u64> {
    let tag = Encoding::MessagePack.tag();
    let Some(value) = bytes.strip_prefix(&[tag]) else {
        return Vec::new();
    };
    let has_default = |name: &u64| {
        let mut copy = vec![tag];
        copy_without(*name, &mut &*value, &mut copy).is_ok() && is_same(&copy)
    };
    let latest_first = names.iter().rev().copied();
    latest_first
        .filter(has_default)
        .take(DEFAULTS_MAX)
        .collect()
}

/// Returns the `names` whose bits are set in `subset`.
fn subset_of(names: &[u64], subset: u32) -> Vec<u64> {
    let numbered = names.iter().enumerate();
    numbered
        .filter(|(position, _)| (subset >> position) & 1 == 1)
        .map(|(_, name)| *name)
        .collect()
}

/// Copies one MessagePack value, without the fields whose name has the hash `name`. The value must
/// have been decoded before, which limits its depth.
fn copy_without(name: u64, rest: &mut &[u8], copy: &mut Vec<u8>) -> Result<(), ShapeError> {
    let start = *rest;
    let marker = Marker::from_u8(take::<1>(rest)?[0]);
    let (length, elements) = read_lengths(marker, rest)?;
    rest.split_off(..length).ok_or(ShapeError::Short)?;
    if !matches!(marker, Marker::FixMap(_) | Marker::Map16 | Marker::Map32) {
        copy.extend_from_slice(&start[..start.len() - rest.len()]);
        return (0..elements).try_for_each(|_| copy_without(name, rest, copy));
    }

    copy.push(Marker::Map32.to_u8());
    let count_at = copy.len();
    let mut count = 0_u32;
    copy.extend_from_slice(&count.to_be_bytes());
    for _ in 0..elements / 2 {
        let key = rmp::decode::read_str_from_slice(*rest);
        if key.is_ok_and(|(key, _)| hash_bytes(key.as_bytes()) == name) {
            let depth = 0;
            skip_value(rest, depth)?;
            skip_value(rest, depth)?;
        } else {
            copy_without(name, rest, copy)?;
            copy_without(name, rest, copy)?;
            count += 1;
        }
    }
    copy[count_at..count_at + size_of::<u32>()].copy_from_slice(&count.to_be_bytes());
    Ok(())
}

fn hash_bytes(bytes: &[u8]) -> u64 {
    SipHasher13::new().hash(bytes)
}

fn hash_words(words: [u64; 4]) -> u64 {
    hash_bytes(words.map(u64::to_le_bytes).as_flattened())
}

/// Returns whether a key or a value of the type `T` is a name from the source code. serde writes the
/// fields of a flattened struct and the tag of an enum as `str`, whereas data is held in a `String`.
fn is_name<T: ?Sized>() -> bool {
    type_name::<T>() == "str"
}

/// Returns whether the order of the collection `C` is known not to matter. Any other collection counts
/// as a list, because a refused retry is visible, whereas a dropped command is not.
fn is_set<C>() -> bool {
    let sets = ["::HashSet", "::BTreeSet", "::BinaryHeap"];
    let path = type_name::<C>().split('<').next().unwrap_or_default();
    !path.contains('[') && sets.iter().any(|name| path.ends_with(name))
}

/// The kind of a value. The width of a number does not count, so that a release may change it.
#[derive(Clone, Copy, Default)]
enum Kind {
    #[default]
    Nothing = 0,
    Present = 1,
    Bool = 2,
    Natural = 3,
    Negative = 4,
    Wide = 5,
    Float = 6,
    Text = 7,
    Bytes = 8,
    List = 9,
    Set = 10,
    Map = 11,
    Variant = 12,
}

/// The summary of a value. The default is that of `None` and `()`.
#[derive(Clone, Copy, Default)]
struct Summary {
    kind: Kind,
    /// The value itself if it fits, and otherwise its hash.
    word: u64,
    has_data: bool,
}

impl Summary {
    const fn number(kind: Kind, word: u64) -> Self {
        Self {
            kind,
            word,
            has_data: word != 0,
        }
    }

    fn integer(value: i128) -> Self {
        if let Ok(natural) = u64::try_from(value) {
            return Self::number(Kind::Natural, natural);
        }
        match i64::try_from(value) {
            Ok(negative) => Self::number(Kind::Negative, negative.cast_unsigned()),
            Err(_) => Self::bytes(Kind::Wide, &value.to_le_bytes()),
        }
    }

    fn bytes(kind: Kind, bytes: &[u8]) -> Self {
        Self {
            kind,
            word: hash_bytes(bytes),
            has_data: !bytes.is_empty(),
        }
    }

    fn text(text: &str) -> Self {
        Self::bytes(Kind::Text, text.as_bytes())
    }

    /// Returns the hash of this value under `key`.
    fn under(self, key: Self) -> u64 {
        hash_words([key.kind as u64, key.word, self.kind as u64, self.word])
    }

    /// Returns the summary of an option or a variant that contains this value.
    fn inside(self, kind: Kind, key: Self) -> Self {
        Self {
            kind,
            word: self.under(key),
            has_data: true,
        }
    }
}

/// The parts of its type that a value uses.
#[derive(Default)]
struct Notes {
    /// The hashes of the names of the fields that are not `None`, in the order of their first use.
    names: Vec<u64>,
    /// A hash of each variant, and of each struct with the names of its fields and whether they
    /// have data.
    shapes: BTreeSet<u64>,
}

impl Notes {
    /// Returns the fingerprint of `value`, and the notes on it.
    fn of<T: Serialize>(value: &T) -> Result<(u64, Self), CodecError> {
        let notes = RefCell::default();
        let walk = Walk {
            omitted: &[],
            notes: Some(&notes),
        };
        let fingerprint = walk.run(value)?;
        Ok((fingerprint, notes.into_inner()))
    }
}

/// A serializer that summarises a value.
#[derive(Clone, Copy, Default)]
struct Walk<'a> {
    /// The hashes of the names of the fields that count as absent.
    omitted: &'a [u64],
    notes: Option<&'a RefCell<Notes>>,
}

impl<'a> Walk<'a> {
    fn run<T: Serialize>(self, value: &T) -> Result<u64, CodecError> {
        match value.serialize(self) {
            Ok(summary) => Ok(summary.under(Summary::default())),
            Err(error) => Err(CodecError::Encode(Box::new(error))),
        }
    }

    fn parts(self, kind: Kind, name: &'static str, variant: Option<&'static str>) -> Parts<'a> {
        Parts {
            walk: self,
            kind,
            name,
            variant,
            list: SipHasher13::new(),
            sum: 0,
            shape: 0,
            has_data: false,
            key: Summary::default(),
            is_field: false,
        }
    }

    /// Notes the `shape` of the fields of the type `name`, or of one of its variants.
    fn note(self, name: &str, variant: Option<&str>, shape: u64) {
        if let Some(notes) = self.notes {
            let name = hash_bytes(name.as_bytes());
            let variant = hash_bytes(variant.unwrap_or_default().as_bytes());
            let shape = hash_words([name, variant, shape, 0]);
            notes.borrow_mut().shapes.insert(shape);
        }
    }
}

/// The running summary of a sequence, a map or a struct.
struct Parts<'a> {
    walk: Walk<'a>,
    kind: Kind,
    name: &'static str,
    variant: Option<&'static str>,
    /// The hash of the parts of a [`Kind::List`], and the sum of the hashes of any other parts.
    list: SipHasher13,
    sum: u64,
    /// The sum of the shapes of the fields, if notes are taken.
    shape: u64,
    has_data: bool,
    /// The key of the next part, and whether it is the name of a field.
    key: Summary,
    is_field: bool,
}

impl Parts<'_> {
    fn add<T: Serialize + ?Sized>(&mut self, part: &T) -> Result<(), Error> {
        let summary = part.serialize(self.walk)?;
        if self.is_field {
            self.add_field(summary, is_name::<T>());
        } else {
            self.add_summary(summary);
        }
        Ok(())
    }

    fn add_field(&mut self, value: Summary, is_tag: bool) {
        let name = self.key.word;
        let is_present = !matches!(value.kind, Kind::Nothing);
        if let Some(notes) = self.walk.notes {
            let tag = if is_tag { value.word } else { 0 };
            let shape = hash_words([name, value.has_data.into(), tag, 0]);
            self.shape = self.shape.wrapping_add(shape);

            let names = &mut notes.borrow_mut().names;
            if is_present && names.len() < NAMES_MAX && !names.contains(&name) {
                names.push(name);
            }
        }
        if is_present && !self.walk.omitted.contains(&name) {
            self.add_summary(value);
        }
    }

    fn add_summary(&mut self, part: Summary) {
        self.has_data = true;
        if matches!(self.kind, Kind::List) {
            self.list.write(&[part.kind as u8]);
            self.list.write(&part.word.to_le_bytes());
        } else {
            self.sum = self.sum.wrapping_add(part.under(self.key));
        }
    }

    fn finish(self) -> Summary {
        if self.shape != 0 || self.variant.is_some() {
            self.walk.note(self.name, self.variant, self.shape);
        }
        let word = match self.kind {
            Kind::List => self.list.finish(),
            _ => self.sum,
        };
        let summary = Summary {
            kind: self.kind,
            word,
            has_data: self.has_data,
        };
        match self.variant {
            Some(variant) => summary.inside(Kind::Variant, Summary::text(variant)),
            None => summary,
        }
    }
}

macro_rules! integers {
    ($($method:ident($type:ty);)*) => {
        $(fn $method(self, value: $type) -> Result<Summary, Error> {
            Ok(Summary::integer(value.into()))
        })*
    };
}

impl<'a> ser::Serializer for Walk<'a> {
    type Ok = Summary;
    type Error = Error;
    type SerializeSeq = Parts<'a>;
    type SerializeTuple = Parts<'a>;
    type SerializeTupleStruct = Parts<'a>;
    type SerializeTupleVariant = Parts<'a>;
    type SerializeMap = Parts<'a>;
    type SerializeStruct = Parts<'a>;
    type SerializeStructVariant = Parts<'a>;

    integers! {
        serialize_i8(i8);
        serialize_i16(i16);
        serialize_i32(i32);
        serialize_i64(i64);
        serialize_u8(u8);
        serialize_u16(u16);
        serialize_u32(u32);
        serialize_u64(u64);
    }

    fn serialize_i128(self, value: i128) -> Result<Summary, Error> {
        Ok(Summary::integer(value))
    }

    fn serialize_u128(self, value: u128) -> Result<Summary, Error> {
        Ok(match i128::try_from(value) {
            Ok(value) => Summary::integer(value),
            Err(_) => Summary::bytes(Kind::Wide, &value.to_le_bytes()),
        })
    }

    fn serialize_bool(self, value: bool) -> Result<Summary, Error> {
        Ok(Summary::number(Kind::Bool, value.into()))
    }

    fn serialize_f32(self, value: f32) -> Result<Summary, Error> {
        self.serialize_f64(value.into())
    }

    fn serialize_f64(self, value: f64) -> Result<Summary, Error> {
        Ok(Summary::number(Kind::Float, value.to_bits()))
    }

    fn serialize_char(self, value: char) -> Result<Summary, Error> {
        Ok(Summary::text(value.encode_utf8(&mut [0; 4])))
    }

    fn serialize_str(self, value: &str) -> Result<Summary, Error> {
        Ok(Summary::text(value))
    }

    fn serialize_bytes(self, value: &[u8]) -> Result<Summary, Error> {
        Ok(Summary::bytes(Kind::Bytes, value))
    }

    fn serialize_none(self) -> Result<Summary, Error> {
        Ok(Summary::default())
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<Summary, Error> {
        let summary = value.serialize(self)?;
        Ok(summary.inside(Kind::Present, Summary::default()))
    }

    fn serialize_unit(self) -> Result<Summary, Error> {
        Ok(Summary::default())
    }

    fn serialize_unit_struct(self, _: &'static str) -> Result<Summary, Error> {
        Ok(Summary::default())
    }

    fn serialize_unit_variant(
        self,
        name: &'static str,
        _: u32,
        variant: &'static str,
    ) -> Result<Summary, Error> {
        // This equals a variant without fields, to which a release may add some.
        Ok(self.parts(Kind::Map, name, Some(variant)).finish())
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(
        self,
        _: &'static str,
        value: &T,
    ) -> Result<Summary, Error> {
        value.serialize(self)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        name: &'static str,
        _: u32,
        variant: &'static str,
        value: &T,
    ) -> Result<Summary, Error> {
        let shape = 0;
        self.note(name, Some(variant), shape);
        let summary = value.serialize(self)?;
        Ok(summary.inside(Kind::Variant, Summary::text(variant)))
    }

    fn serialize_seq(self, _: Option<usize>) -> Result<Parts<'a>, Error> {
        Ok(self.parts(Kind::List, "", None))
    }

    fn collect_seq<C: IntoIterator<Item: Serialize>>(self, elements: C) -> Result<Summary, Error> {
        let kind = if is_set::<C>() { Kind::Set } else { Kind::List };
        let mut parts = self.parts(kind, "", None);
        for element in elements {
            parts.add(&element)?;
        }
        Ok(parts.finish())
    }

    fn serialize_tuple(self, _: usize) -> Result<Parts<'a>, Error> {
        Ok(self.parts(Kind::List, "", None))
    }

    fn serialize_tuple_struct(self, name: &'static str, _: usize) -> Result<Parts<'a>, Error> {
        Ok(self.parts(Kind::List, name, None))
    }

    fn serialize_tuple_variant(
        self,
        name: &'static str,
        _: u32,
        variant: &'static str,
        _: usize,
    ) -> Result<Parts<'a>, Error> {
        Ok(self.parts(Kind::List, name, Some(variant)))
    }

    fn serialize_map(self, _: Option<usize>) -> Result<Parts<'a>, Error> {
        Ok(self.parts(Kind::Map, "", None))
    }

    fn serialize_struct(self, name: &'static str, _: usize) -> Result<Parts<'a>, Error> {
        Ok(self.parts(Kind::Map, name, None))
    }

    fn serialize_struct_variant(
        self,
        name: &'static str,
        _: u32,
        variant: &'static str,
        _: usize,
    ) -> Result<Parts<'a>, Error> {
        Ok(self.parts(Kind::Map, name, Some(variant)))
    }
}

macro_rules! unnamed_parts {
    ($($compound:ident $method:ident;)*) => {
        $(impl ser::$compound for Parts<'_> {
            type Ok = Summary;
            type Error = Error;

            fn $method<T: Serialize + ?Sized>(&mut self, part: &T) -> Result<(), Error> {
                self.add(part)
            }

            fn end(self) -> Result<Summary, Error> {
                Ok(self.finish())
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
            type Ok = Summary;
            type Error = Error;

            fn serialize_field<T: Serialize + ?Sized>(
                &mut self,
                name: &'static str,
                part: &T,
            ) -> Result<(), Error> {
                self.key = Summary::text(name);
                self.is_field = true;
                self.add(part)
            }

            fn end(self) -> Result<Summary, Error> {
                Ok(self.finish())
            }
        })*
    };
}

named_parts! {
    SerializeStruct;
    SerializeStructVariant;
}

impl ser::SerializeMap for Parts<'_> {
    type Ok = Summary;
    type Error = Error;

    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Result<(), Error> {
        self.key = key.serialize(self.walk)?;
        self.is_field = is_name::<T>();
        Ok(())
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        self.add(value)
    }

    fn end(self) -> Result<Summary, Error> {
        Ok(self.finish())
    }
}
