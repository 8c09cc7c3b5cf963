//! Decodes a value, and lists the fields that its structs would have accepted but the input lacks.
//!
//! The fields that a struct announces include their aliases. A derived `Deserialize` decodes every
//! name of a field to the same variant of an enum, which tells the two apart. Other implementations
//! are left out, because many of them accept fields that they omit on purpose.

use std::any::type_name;
use std::cell::RefCell;
use std::marker::PhantomData;
use std::mem::{Discriminant, discriminant};
use std::{fmt, ptr};

use serde::de::{
    self, Deserialize, DeserializeOwned, DeserializeSeed, Deserializer, EnumAccess, MapAccess,
    SeqAccess, VariantAccess, Visitor,
};

use super::super::named;
use super::owner::{Name, Reader, Variant, key_of};
use crate::raft_common::codec::CodecError;

type Names = &'static [Name];

/// A field that the input did not have.
#[derive(Debug)]
pub(super) struct Unread {
    pub(super) owner: Reader,
    /// The field's name and its aliases.
    pub(super) names: Vec<Name>,
}

/// Decodes `bytes`, and also returns the fields that the first value of each struct lacks.
pub(super) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<(T, Vec<Unread>), CodecError> {
    let Decoded { value, unread } = named::decode(bytes)?;
    Ok((value, unread))
}

/// A value, and the fields that its input did not have.
pub(super) struct Decoded<T> {
    pub(super) value: T,
    pub(super) unread: Vec<Unread>,
}

impl<'de, T: Deserialize<'de>> Deserialize<'de> for Decoded<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let findings = Findings::default();
        let value = T::deserialize(findings.watch(deserializer))?;
        let unread = findings.unread.into_inner();
        Ok(Self { value, unread })
    }
}

#[derive(Default)]
struct Findings {
    /// The structs and struct variants that have been examined.
    seen: RefCell<Vec<(Reader, Names)>>,
    unread: RefCell<Vec<Unread>>,
}

impl Findings {
    fn watch<T>(&self, inner: T) -> Watched<'_, T> {
        Watched {
            inner,
            findings: self,
            owner: Reader::default(),
            fields: Vec::new(),
        }
    }

    /// Wraps a visitor, or the access to the variant, of the enum `owner`.
    fn watch_enum<T>(&self, inner: T, owner: Reader) -> Watched<'_, T> {
        Watched {
            owner,
            ..self.watch(inner)
        }
    }

    /// Wraps the visitor of a struct. One value of each is enough, because attributes apply to all.
    fn watch_struct<'de, V: Visitor<'de>>(
        &self,
        visitor: V,
        mut owner: Reader,
        fields: Names,
    ) -> Watched<'_, V> {
        owner.rust_type = type_name::<V::Value>();
        let variant_of = |reader: &Reader| reader.variant.map(|variant| variant.id);
        let mut watched = self.watch(visitor);
        let mut seen = self.seen.borrow_mut();
        let is_same = |(other, names): &(Reader, Names)| {
            ptr::eq(*names, fields)
                && variant_of(other) == variant_of(&owner)
                && other.rust_type == owner.rust_type
        };
        if !seen.iter().any(is_same) {
            seen.push((owner, fields));
            watched.owner = owner;
            watched.fields = fields.to_vec();
        }
        watched
    }
}

/// Wraps any of serde's decoding interfaces, so that all nested values are watched too.
struct Watched<'a, T> {
    inner: T,
    findings: &'a Findings,
    owner: Reader,
    /// The names of the fields of `owner` that have not been read yet.
    fields: Vec<Name>,
}

impl<T> Watched<'_, T> {
    /// Records the next key of a struct, or its end.
    fn record_key<'de, K: Deserialize<'de>>(&mut self, key: Option<&K>) {
        if !type_name::<K>().ends_with("::__Field") {
            return;
        }
        if let Some(key) = key {
            let read = Some(discriminant(key));
            self.fields.retain(|name| field_of::<K>(name) != read);
            return;
        }

        while let Some(first) = self.fields.first() {
            let field = field_of::<K>(first);
            let names = self
                .fields
                .extract_if(.., |name| field_of::<K>(name) == field)
                .collect();
            let owner = self.owner;
            let mut unread = self.findings.unread.borrow_mut();
            unread.push(Unread { owner, names });
        }
    }
}

/// Returns the variant of the enum `K` that stands for the field `name`.
fn field_of<'de, K: Deserialize<'de>>(name: &str) -> Option<Discriminant<K>> {
    key_of::<K>(name).as_ref().map(discriminant)
}

macro_rules! forward_requests {
    ($($method:ident($($hint:ident: $type:ty),*))*) => {$(
        fn $method<V: Visitor<'de>>(self, $($hint: $type,)* visitor: V) -> Result<V::Value, Self::Error> {
            self.inner.$method($($hint,)* self.findings.watch(visitor))
        }
    )*};
}

impl<'de, D: Deserializer<'de>> Deserializer<'de> for Watched<'_, D> {
    type Error = D::Error;

    forward_requests! {
        deserialize_any() deserialize_bool() deserialize_char() deserialize_f32() deserialize_f64()
        deserialize_i8() deserialize_i16() deserialize_i32() deserialize_i64() deserialize_i128()
        deserialize_u8() deserialize_u16() deserialize_u32() deserialize_u64() deserialize_u128()
        deserialize_str() deserialize_string() deserialize_bytes() deserialize_byte_buf()
        deserialize_option() deserialize_unit() deserialize_seq() deserialize_map()
        deserialize_identifier() deserialize_ignored_any()
        deserialize_unit_struct(name: Name) deserialize_newtype_struct(name: Name)
        deserialize_tuple(length: usize) deserialize_tuple_struct(name: Name, length: usize)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        name: Name,
        fields: Names,
        visitor: V,
    ) -> Result<V::Value, D::Error> {
        let owner = Reader {
            name,
            ..Reader::default()
        };
        let visitor = self.findings.watch_struct(visitor, owner, fields);
        self.inner.deserialize_struct(name, fields, visitor)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: Name,
        variants: Names,
        visitor: V,
    ) -> Result<V::Value, D::Error> {
        let owner = Reader {
            name,
            ..Reader::default()
        };
        let visitor = self.findings.watch_enum(visitor, owner);
        self.inner.deserialize_enum(name, variants, visitor)
    }

    fn is_human_readable(&self) -> bool {
        self.inner.is_human_readable()
    }
}

macro_rules! forward_values {
    ($($method:ident($($value:ident: $type:ty)?))*) => {$(
        fn $method<E: de::Error>(self, $($value: $type)?) -> Result<V::Value, E> {
            self.inner.$method($($value)?)
        }
    )*};
}

impl<'de, V: Visitor<'de>> Visitor<'de> for Watched<'_, V> {
    type Value = V::Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.inner.expecting(f)
    }

    forward_values! {
        visit_none() visit_unit() visit_bool(value: bool) visit_char(value: char)
        visit_i8(value: i8) visit_i16(value: i16) visit_i32(value: i32) visit_i64(value: i64)
        visit_u8(value: u8) visit_u16(value: u16) visit_u32(value: u32) visit_u64(value: u64)
        visit_i128(value: i128) visit_u128(value: u128) visit_f32(value: f32) visit_f64(value: f64)
        visit_str(value: &str) visit_borrowed_str(value: &'de str) visit_string(value: String)
        visit_bytes(value: &[u8]) visit_borrowed_bytes(value: &'de [u8]) visit_byte_buf(value: Vec<u8>)
    }

    fn visit_some<D: Deserializer<'de>>(self, inner: D) -> Result<V::Value, D::Error> {
        self.inner.visit_some(self.findings.watch(inner))
    }

    fn visit_newtype_struct<D: Deserializer<'de>>(self, inner: D) -> Result<V::Value, D::Error> {
        self.inner.visit_newtype_struct(self.findings.watch(inner))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, elements: A) -> Result<V::Value, A::Error> {
        self.inner.visit_seq(self.findings.watch(elements))
    }

    fn visit_map<A: MapAccess<'de>>(self, entries: A) -> Result<V::Value, A::Error> {
        self.inner.visit_map(Watched {
            inner: entries,
            findings: self.findings,
            owner: self.owner,
            fields: self.fields,
        })
    }

    fn visit_enum<A: EnumAccess<'de>>(self, variant: A) -> Result<V::Value, A::Error> {
        let variant = self.findings.watch_enum(variant, self.owner);
        self.inner.visit_enum(variant)
    }
}

impl<'de, S: DeserializeSeed<'de>> DeserializeSeed<'de> for Watched<'_, S> {
    type Value = S::Value;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<S::Value, D::Error> {
        self.inner.deserialize(self.findings.watch(deserializer))
    }
}

impl<'de, A: SeqAccess<'de>> SeqAccess<'de> for Watched<'_, A> {
    type Error = A::Error;

    fn next_element_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, A::Error> {
        self.inner.next_element_seed(self.findings.watch(seed))
    }

    fn size_hint(&self) -> Option<usize> {
        self.inner.size_hint()
    }
}

impl<'de, A: MapAccess<'de>> MapAccess<'de> for Watched<'_, A> {
    type Error = A::Error;

    fn next_key<K: Deserialize<'de>>(&mut self) -> Result<Option<K>, A::Error> {
        let key = self.next_key_seed(PhantomData)?;
        if !self.fields.is_empty() {
            self.record_key(key.as_ref());
        }
        Ok(key)
    }

    fn next_key_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, A::Error> {
        self.inner.next_key_seed(self.findings.watch(seed))
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, A::Error> {
        self.inner.next_value_seed(self.findings.watch(seed))
    }

    fn size_hint(&self) -> Option<usize> {
        self.inner.size_hint()
    }
}

impl<'a, 'de, A: EnumAccess<'de>> EnumAccess<'de> for Watched<'a, A> {
    type Error = A::Error;
    type Variant = Watched<'a, A::Variant>;

    fn variant<K: Deserialize<'de>>(self) -> Result<(K, Self::Variant), A::Error> {
        let (key, mut contents) = self.variant_seed(PhantomData)?;
        contents.owner.variant = Some(Variant::of(&key));
        Ok((key, contents))
    }

    fn variant_seed<S: DeserializeSeed<'de>>(
        self,
        seed: S,
    ) -> Result<(S::Value, Self::Variant), A::Error> {
        let (variant, contents) = self.inner.variant_seed(seed)?;
        Ok((variant, self.findings.watch_enum(contents, self.owner)))
    }
}

impl<'de, A: VariantAccess<'de>> VariantAccess<'de> for Watched<'_, A> {
    type Error = A::Error;

    forward_requests! { tuple_variant(length: usize) }

    fn unit_variant(self) -> Result<(), A::Error> {
        self.inner.unit_variant()
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, A::Error> {
        self.inner.newtype_variant_seed(self.findings.watch(seed))
    }

    fn struct_variant<V: Visitor<'de>>(
        self,
        fields: Names,
        visitor: V,
    ) -> Result<V::Value, A::Error> {
        let visitor = self.findings.watch_struct(visitor, self.owner, fields);
        self.inner.struct_variant(fields, visitor)
    }
}
