//! A byte string that stores short contents without allocating.
//!
//! Every replica decodes and clones each command several times, and keeps each response for a
//! while. Most of those values are short.

use std::fmt;
use std::ops::Deref;

use bytes::Bytes;
use serde::de::{Error, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// An immutable byte string that is cheap to clone. Up to `INLINE` bytes are stored in the value
/// itself. It is serialized in the same way as [`Bytes`].
#[derive(Clone)]
pub(crate) enum Payload<const INLINE: usize> {
    Inline { length: u8, bytes: [u8; INLINE] },
    Shared(Bytes),
}

impl<const INLINE: usize> Payload<INLINE> {
    /// Copies `parts` into one byte string.
    pub(crate) fn concat(parts: &[&[u8]]) -> Self {
        Self::inline(parts).unwrap_or_else(|| Self::Shared(parts.concat().into()))
    }

    /// Copies `parts` into one byte string, unless that needs an allocation.
    pub(crate) fn inline(parts: &[&[u8]]) -> Option<Self> {
        let (mut bytes, mut end) = ([0; INLINE], 0);
        for part in parts {
            bytes.get_mut(end..end + part.len())?.copy_from_slice(part);
            end += part.len();
        }
        let length = u8::try_from(end).ok()?;
        Some(Self::Inline { length, bytes })
    }
}

impl<const INLINE: usize> Deref for Payload<INLINE> {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        match self {
            Self::Inline { length, bytes } => &bytes[..usize::from(*length)],
            Self::Shared(bytes) => bytes,
        }
    }
}

/// Shows only the size, so that the application's data never appears in logs.
impl<const INLINE: usize> fmt::Debug for Payload<INLINE> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.len())
    }
}

impl<const INLINE: usize> Serialize for Payload<INLINE> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(self)
    }
}

impl<'de, const INLINE: usize> Deserialize<'de> for Payload<INLINE> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_bytes(PayloadVisitor)
    }
}

struct PayloadVisitor<const INLINE: usize>;

impl<const INLINE: usize> Visitor<'_> for PayloadVisitor<INLINE> {
    type Value = Payload<INLINE>;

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
    use quicraft_transport::openraft_010::{ValueForm, decode_value, encode_value};
    use serde::de::DeserializeOwned;

    use super::*;

    fn encoded(value: &(impl Serialize + DeserializeOwned), form: ValueForm) -> BytesMut {
        let mut bytes = BytesMut::new();
        encode_value(value, form, usize::MAX, &mut bytes).unwrap();
        bytes
    }

    #[test]
    fn payload_is_encoded_like_bytes_on_both_sides_of_the_inline_limit() {
        for length in 0..=6 {
            let bytes: Bytes = (0..length).collect();
            let (front, back) = bytes.split_at(bytes.len() / 2);
            let payload = Payload::<4>::concat(&[front, back]);
            assert_eq!(matches!(payload, Payload::Inline { .. }), length <= 4);
            for form in [ValueForm::Named, ValueForm::Positional] {
                let stored = encoded(&bytes, form);
                assert_eq!(encoded(&payload, form), stored);
                let decoded: Payload<4> = decode_value(form, &stored).unwrap();
                assert_eq!(*decoded, *bytes);
            }
        }
    }
}
