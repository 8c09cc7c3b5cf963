//! A byte string that stores short contents without allocating.
//!
//! Every replica decodes and clones each command several times, and keeps each response for a
//! while. Most of those values are short.

use std::fmt;
use std::ops::Deref;

use bytes::Bytes;
use quicraft_transport::internal::Verbatim;
use serde::de::{Error, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// The size up to which a [`Payload`] needs no allocation.
pub(crate) const INLINE_BYTES: usize = 62;

/// An immutable byte string that is cheap to clone. Up to [`INLINE_BYTES`] bytes are stored in the
/// value itself. It is serialized in the same way as [`Bytes`].
#[derive(Clone)]
pub(crate) enum Payload {
    Inline {
        length: u8,
        bytes: [u8; INLINE_BYTES],
    },
    Shared(Bytes),
}

impl Payload {
    /// Copies `parts` into one byte string.
    pub(crate) fn concat(parts: &[&[u8]]) -> Self {
        Self::inline(parts).unwrap_or_else(|| Self::Shared(parts.concat().into()))
    }

    /// Returns bytes that a decoder has read, which may share the memory of its input.
    pub(crate) fn decoded(bytes: &[u8]) -> Self {
        Self::inline(&[bytes]).unwrap_or_else(|| Self::Shared(Verbatim(bytes).to_bytes()))
    }

    /// Copies `parts` into one byte string, unless that needs an allocation.
    pub(crate) fn inline(parts: &[&[u8]]) -> Option<Self> {
        let mut bytes = [0; INLINE_BYTES];
        let mut end = 0;
        for part in parts {
            bytes.get_mut(end..end + part.len())?.copy_from_slice(part);
            end += part.len();
        }
        let length = u8::try_from(end).ok()?;
        Some(Self::Inline { length, bytes })
    }
}

impl Deref for Payload {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        match self {
            Self::Inline { length, bytes } => &bytes[..usize::from(*length)],
            Self::Shared(bytes) => bytes,
        }
    }
}

/// Shows only the size, so that the application's data never appears in logs.
impl fmt::Debug for Payload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.len())
    }
}

impl Serialize for Payload {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        Verbatim(self).serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Payload {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_bytes(PayloadVisitor)
    }
}

struct PayloadVisitor;

impl Visitor<'_> for PayloadVisitor {
    type Value = Payload;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a byte string")
    }

    fn visit_bytes<E: Error>(self, bytes: &[u8]) -> Result<Self::Value, E> {
        Ok(Payload::concat(&[bytes]))
    }
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;
    use quicraft_transport::internal::{ValueForm, decode_value, encode_value};
    use serde::de::DeserializeOwned;

    use super::*;

    fn encoded(value: &(impl Serialize + DeserializeOwned), form: ValueForm) -> BytesMut {
        let mut bytes = BytesMut::new();
        encode_value(value, form, usize::MAX, &mut bytes).unwrap();
        bytes
    }

    #[test]
    fn payload_is_encoded_like_bytes_on_both_sides_of_the_inline_limit() {
        for length in [0, 1, 61, 62, 63, 200] {
            let bytes: Bytes = (0..length).collect();
            let (front, back) = bytes.split_at(bytes.len() / 2);
            let payload = Payload::concat(&[front, back]);
            assert_eq!(
                matches!(payload, Payload::Inline { .. }),
                bytes.len() <= INLINE_BYTES
            );
            for form in [ValueForm::Named, ValueForm::Positional] {
                let stored = encoded(&bytes, form);
                assert_eq!(encoded(&payload, form), stored);
                let decoded: Payload = decode_value(form, &stored).unwrap();
                assert_eq!(*decoded, *bytes);
            }
        }
    }
}
