//! Serde support for the 128-bit IDs in types that applications embed in their own commands and
//! responses. For use with `#[serde(with)]`.
//!
//! For `tag`, `untagged` and `flatten`, serde copies values into a buffer that does not support
//! `u128`. An ID therefore enters the buffer as the bytes that MessagePack would write, and leaves
//! it through `deserialize_any`. Everywhere else it must remain a `u128`: stored data depends on
//! that, bincode has no `deserialize_any`, and serde_json's would round the ID to a float.
//!
//! The buffer's types are private, and a failed call consumes them, so only their names identify
//! them. If serde renames them, the tests below fail, and such commands are refused, not misread.

use std::any::type_name;
use std::fmt;

use serde::de::value::SeqAccessDeserializer;
use serde::de::{Error, SeqAccess, Visitor};
use serde::{Deserialize as _, Deserializer, Serializer};

/// Serializes a `u128`. Writes it as bytes if the target is serde's internal buffer for `tag`,
/// `untagged` and `flatten`, which does not support `u128`.
pub(crate) fn serialize<S: Serializer>(id: &u128, serializer: S) -> Result<S::Ok, S::Error> {
    if type_name::<S>().contains("::ContentSerializer") {
        serializer.serialize_bytes(&id.to_be_bytes())
    } else {
        serializer.serialize_u128(*id)
    }
}

/// Deserializes a `u128`. This also works from serde's internal buffer for `tag`, `untagged` and
/// `flatten`, which does not support `u128`.
pub(crate) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<u128, D::Error> {
    let name = type_name::<D>();
    if name.contains("::ContentDeserializer") || name.contains("::ContentRefDeserializer") {
        deserializer.deserialize_any(Buffered)
    } else {
        u128::deserialize(deserializer)
    }
}

/// A visitor that reads a `u128` from serde's internal buffer. It accepts only representations that
/// lose no precision.
struct Buffered;

impl<'de> Visitor<'de> for Buffered {
    type Value = u128;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a 128-bit ID, which JSON cannot hold inside `tag`, `untagged` or `flatten`")
    }

    fn visit_u64<E: Error>(self, id: u64) -> Result<u128, E> {
        Ok(id.into())
    }

    /// MessagePack writes a `u128` as 16 big-endian bytes.
    fn visit_bytes<E: Error>(self, bytes: &[u8]) -> Result<u128, E> {
        match bytes.try_into() {
            Ok(array) => Ok(u128::from_be_bytes(array)),
            Err(_) => Err(E::invalid_length(bytes.len(), &self)),
        }
    }

    /// JSON writes the 16 big-endian bytes of a `u128` as a list of numbers.
    fn visit_seq<A: SeqAccess<'de>>(self, bytes: A) -> Result<u128, A::Error> {
        <[u8; 16]>::deserialize(SeqAccessDeserializer::new(bytes)).map(u128::from_be_bytes)
    }
}

#[cfg(test)]
mod tests {
    use std::fmt::Debug;

    use bytes::BytesMut;
    use quicraft_transport::internal::ValueForm;
    use serde::de::DeserializeOwned;
    use serde::{Deserialize, Serialize};

    use crate::{CommandId, MetaRefusal, MetaReply, MetaState};

    const ID: u128 = u128::MAX / 3 + 1;

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    #[serde(tag = "type")]
    enum Tagged<T> {
        One { value: T },
        Newtype(T),
    }

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    #[serde(untagged)]
    enum Untagged<T> {
        One(T),
    }

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Flattened<T> {
        #[serde(flatten)]
        value: T,
    }

    /// Asserts that `value` decodes to an equal value after it is encoded with MessagePack.
    fn round_trips<T: Serialize + DeserializeOwned + PartialEq + Debug>(value: T) {
        let mut bytes = BytesMut::new();
        let encoded = ValueForm::Named
            .encoder()
            .encode(&value, usize::MAX, &mut bytes);
        assert_eq!(bytes[0], 0, "the tag of MessagePack");
        assert_eq!(encoded.unwrap().1, value);
    }

    #[test]
    fn ids_round_trip_inside_tag_untagged_and_flatten() {
        let value = CommandId {
            client: ID,
            opened: 1,
            sequence: 2,
        };
        round_trips(Tagged::One { value });
        round_trips(Untagged::One(value));
        round_trips(Flattened { value });
        round_trips(Tagged::Newtype(MetaRefusal::Founded { uid: ID }));
        let value = MetaReply::Refused(MetaRefusal::Founded { uid: ID });
        round_trips(Tagged::One { value });
        let value = MetaState {
            uid: ID,
            ..MetaState::default()
        };
        round_trips(Tagged::One { value });
    }
}
