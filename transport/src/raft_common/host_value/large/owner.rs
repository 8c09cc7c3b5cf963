//! Decides whether a struct that was decoded and one that was serialized have the same definition.
//!
//! serde's name for a type does not settle that. All variants of an enum share it, and a type may be
//! written under another name.

use std::hash::{Hash as _, Hasher};
use std::mem::discriminant;

use serde::Deserialize;
use serde::de::value::{self, StrDeserializer};

pub(super) type Name = &'static str;

/// A struct or a struct variant that was decoded.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Reader {
    /// serde's name for the struct or the enum.
    pub(super) name: Name,
    pub(super) rust_type: Name,
    pub(super) variant: Option<Variant>,
}

/// A struct or a struct variant that was serialized.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Writer {
    /// serde's name for the struct or the enum.
    pub(super) name: Name,
    /// The type whose `Serialize` was called. It may be a wrapper, such as a `Box`.
    pub(super) rust_type: Name,
    pub(super) variant: Option<Name>,
}

/// A variant that was decoded. A deserializer sees only the key to which its name was decoded.
#[derive(Clone, Copy, Debug)]
pub(super) struct Variant {
    pub(super) id: u64,
    id_of_name: fn(&str) -> Option<u64>,
}

impl Variant {
    pub(super) fn of<'de, K: Deserialize<'de>>(key: &K) -> Self {
        Self {
            id: id_of(key),
            id_of_name: |name| key_of::<K>(name).as_ref().map(id_of),
        }
    }
}

/// Returns the discriminant of `key` as a number. This runs for every enum value that is decoded.
fn id_of<K>(key: &K) -> u64 {
    let mut number = Number(0);
    discriminant(key).hash(&mut number);
    number.finish()
}

/// Keeps the integer that is written to it. `Hash` is the only safe way to read a discriminant.
struct Number(u64);

impl Hasher for Number {
    #[inline]
    fn write(&mut self, bytes: &[u8]) {
        for &byte in bytes {
            self.0 = self.0.rotate_left(8) ^ u64::from(byte);
        }
    }

    #[inline]
    fn finish(&self) -> u64 {
        self.0
    }
}

/// Decodes the name of a field or a variant to the enum `K` that a derived `Deserialize` uses for it.
pub(super) fn key_of<'de, K: Deserialize<'de>>(name: &str) -> Option<K> {
    K::deserialize(StrDeserializer::<value::Error>::new(name)).ok()
}

impl Reader {
    /// Returns whether `writer` has the same definition.
    pub(super) fn reads(&self, writer: &Writer) -> bool {
        let is_same_variant = match (self.variant, writer.variant) {
            (Some(variant), Some(name)) => (variant.id_of_name)(name) == Some(variant.id),
            (None, None) => true,
            _ => false,
        };
        let own = paths(self.rust_type).next();
        let is_same_type = paths(writer.rust_type).any(|path| Some(path) == own);
        // `into`, `transparent` and `serialize_with` hide the type, so an equal name counts too. A wrong
        // match refuses a value visibly, whereas a missed one would lose its field.
        is_same_variant && (is_same_type || self.name == writer.name)
    }
}

/// Returns the paths in the name of a type, such as `Box` and `User` in `Box<User>`.
fn paths(rust_type: &str) -> impl Iterator<Item = &str> {
    let separators = ['<', '>', '(', ')', '[', ']', '&', ',', ';', ' '];
    rust_type.split(separators).filter(|path| !path.is_empty())
}
