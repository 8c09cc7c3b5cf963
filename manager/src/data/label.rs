//! Values that are sent, stored in JSON and shown under short, stable names.
//!
//! A label is parsed once, when it is deserialized. The sender may run a later version, so a label that
//! this version does not know is kept as it is, and is never an error.

use std::cmp::Ordering;
use std::fmt;

use quicraft_identity::CredentialPart;
use quicraft_storage::CopyStage;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// A type whose values have short, stable names.
pub trait Label: Copy + Eq + 'static {
    /// All values of the type.
    const ALL: &'static [Self];

    /// Returns the name of the value.
    fn label(self) -> &'static str;
}

/// A value that may come from a later version of Quicraft. It is serialized, displayed and ordered as its
/// label.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::exhaustive_enums, reason = "a label is either known or not")]
pub enum Labelled<T> {
    /// A value that this version knows.
    Known(T),
    /// Any other label.
    Unknown(String),
}

impl<T: Label> Labelled<T> {
    /// Returns the value with the name `label`.
    pub fn parse(label: &str) -> Self {
        match T::ALL.iter().find(|value| value.label() == label) {
            Some(&value) => Self::Known(value),
            None => Self::Unknown(label.to_owned()),
        }
    }

    /// Returns the value, or `None` if this version does not know it.
    pub const fn known(&self) -> Option<T> {
        match self {
            Self::Known(value) => Some(*value),
            Self::Unknown(_) => None,
        }
    }

    /// Returns the name of the value.
    pub fn label(&self) -> &str {
        match self {
            Self::Known(value) => value.label(),
            Self::Unknown(label) => label,
        }
    }
}

impl<T: Label> From<T> for Labelled<T> {
    fn from(value: T) -> Self {
        Self::Known(value)
    }
}

impl<T: Label> PartialEq<T> for Labelled<T> {
    fn eq(&self, value: &T) -> bool {
        self.known() == Some(*value)
    }
}

impl<T: Label> Ord for Labelled<T> {
    fn cmp(&self, other: &Self) -> Ordering {
        self.label().cmp(other.label())
    }
}

impl<T: Label> PartialOrd for Labelled<T> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl<T: Label> fmt::Display for Labelled<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.label())
    }
}

impl<T: Label> Serialize for Labelled<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.label())
    }
}

impl<'de, T: Label> Deserialize<'de> for Labelled<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Ok(Self::parse(&String::deserialize(deserializer)?))
    }
}

/// Defines a public enum that implements [`Label`]. Each variant is written as `Variant = "label"`.
#[doc(hidden)]
#[macro_export]
macro_rules! labelled_enum {
    ($(#[$doc:meta])* $name:ident { $($(#[$variant_doc:meta])* $variant:ident = $label:literal,)* }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
        #[non_exhaustive]
        pub enum $name {
            $($(#[$variant_doc])* $variant,)*
        }

        impl $name {
            /// Returns a short, stable name.
            pub const fn label(self) -> &'static str {
                match self {
                    $(Self::$variant => $label,)*
                }
            }
        }

        impl $crate::Label for $name {
            const ALL: &'static [Self] = &[$(Self::$variant),*];

            fn label(self) -> &'static str {
                Self::label(self)
            }
        }
    };
}

impl Label for CopyStage {
    const ALL: &'static [Self] = Self::ALL;

    fn label(self) -> &'static str {
        Self::label(self)
    }
}

impl Label for CredentialPart {
    const ALL: &'static [Self] = Self::ALL;

    fn label(self) -> &'static str {
        Self::label(self)
    }
}
