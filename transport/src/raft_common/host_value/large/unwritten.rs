//! Finds a field that a type reads but never writes, as `#[serde(skip_serializing)]` causes.
//!
//! A round trip cannot show that loss, because both values are compared through `Serialize`. serde
//! does not reveal a field with `#[serde(skip)]`, nor the fields of a struct that has or is a
//! flattened field, nor those inside a tagged or untagged enum.

use bytes::BytesMut;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::super::encoding::Encoding;
use super::super::probe::is_verbatim;
use super::super::{ValueEncoder, ValueForm, decode_up_to};
use super::known::known_in;
use super::unread::{Decoded, Unread};
use crate::raft_common::codec::CodecError;

impl ValueEncoder {
    /// Appends the encoding of `value` like [`Self::encode`], and returns the decoded copy. A
    /// [`Verbatim`](super::super::Verbatim) value is not checked again, and has no copy.
    ///
    /// # Errors
    ///
    /// Also returns [`CodecError::UnwrittenField`] if `T` reads a field that it has not written,
    /// unless `may_ignore` returns `true` for its name.
    pub fn write<T: Serialize + DeserializeOwned>(
        self,
        value: &T,
        bytes_max: usize,
        may_ignore: fn(&str) -> bool,
        into: &mut BytesMut,
    ) -> Result<Option<T>, CodecError> {
        if is_verbatim(value)
            && self
                .write_as(Encoding::MessagePack, value, bytes_max, into)
                .is_some()
        {
            return Ok(None);
        }
        match self.encode(&RoundTrip::Original(value), bytes_max, into)? {
            (_, RoundTrip::Original(_)) => Ok(None),
            (_, RoundTrip::Copy(Decoded { value, unread })) => {
                check(&value, unread, may_ignore)?;
                Ok(Some(value))
            }
        }
    }
}

/// Lets the encoder's own round trip find the unread fields, which saves decoding the value again.
enum RoundTrip<'a, T> {
    Original(&'a T),
    Copy(Decoded<T>),
}

impl<T: Serialize> Serialize for RoundTrip<'_, T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Original(value) => value.serialize(serializer),
            Self::Copy(decoded) => decoded.value.serialize(serializer),
        }
    }
}

impl<'de, T: Deserialize<'de>> Deserialize<'de> for RoundTrip<'_, T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Decoded::deserialize(deserializer).map(Self::Copy)
    }
}

/// Decodes a value of at most `bytes_max` bytes, and checks that `T` has written every field that it
/// reads, except for the fields for whose names `may_ignore` returns `true`.
///
/// # Errors
///
/// Returns [`CodecError::UnwrittenField`] if a field was not written, and the decoder's error if
/// `bytes` is not a valid encoding of `T`.
pub fn decode_written<T: Serialize + DeserializeOwned>(
    bytes: &[u8],
    bytes_max: usize,
    may_ignore: fn(&str) -> bool,
) -> Result<T, CodecError> {
    let Decoded { value, unread } = decode_up_to(ValueForm::Named, bytes, bytes_max)?;
    check(&value, unread, may_ignore)?;
    Ok(value)
}

/// Checks that each field which was `unread` when `value` was decoded has been left out only
/// because of its value, or may be ignored.
pub(super) fn check<T: Serialize>(
    value: &T,
    mut unread: Vec<Unread>,
    may_ignore: fn(&str) -> bool,
) -> Result<(), CodecError> {
    unread.retain(|field| !field.names.iter().any(|name| may_ignore(name)));
    if unread.is_empty() {
        return Ok(());
    }

    let wanted: Vec<_> = unread
        .iter()
        .flat_map(|field| field.names.clone())
        .collect();
    let known = known_in(value, &wanted).unwrap_or_default();
    for Unread { owner, names } in unread {
        let mut writers = known
            .iter()
            .filter(|(writer, _)| owner.reads(writer))
            .peekable();
        // A struct that is never written is only a way to read another type, as with `from`.
        let is_written = writers.peek().is_some();
        if is_written && !writers.any(|(_, known)| names.iter().any(|name| known.contains(name))) {
            let field = format!("{}.{}", owner.name, names.join(" or "));
            return Err(CodecError::UnwrittenField { field });
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::net::IpAddr;
    use std::time::Duration;

    use serde::de::DeserializeOwned;
    use serde::{Deserialize, Serialize};

    use super::super::LargeValue;
    use super::*;

    #[derive(Default, Serialize, Deserialize)]
    struct User {
        #[serde(alias = "login")]
        name: String,
        #[serde(skip_serializing)]
        #[expect(dead_code, reason = "only serde uses it")]
        hash: Option<String>,
    }

    fn lost_with<T: Serialize + DeserializeOwned>(
        value: &T,
        may_ignore: fn(&str) -> bool,
    ) -> Option<String> {
        match LargeValue::encode(value).unwrap().verify_all(may_ignore) {
            Ok(_) => None,
            Err(CodecError::UnwrittenField { field }) => Some(field),
            Err(error) => panic!("{error}"),
        }
    }

    fn lost<T: Serialize + DeserializeOwned>(value: &T) -> Option<String> {
        lost_with(value, |_| false)
    }

    #[test]
    fn field_that_is_never_written_is_found_at_any_depth() {
        #[derive(Serialize, Deserialize)]
        enum Account {
            Wrapped(User),
            Inline {
                #[serde(default, skip_serializing)]
                pin: u16,
            },
        }

        assert_eq!(lost(&User::default()).unwrap(), "User.hash");
        let nested = BTreeMap::from([(1, vec![Some(Account::Wrapped(User::default()))])]);
        assert_eq!(lost(&nested).unwrap(), "User.hash");
        assert_eq!(lost(&Account::Inline { pin: 7 }).unwrap(), "Account.pin");
        assert_eq!(lost(&Vec::<User>::new()), None);
        assert_eq!(lost_with(&User::default(), |name| name == "hash"), None);
    }

    #[test]
    fn aliases_and_fields_that_are_skipped_by_value_are_not_lost() {
        #[derive(Default, Serialize, Deserialize)]
        #[serde(rename_all = "camelCase", deny_unknown_fields)]
        struct Note {
            #[serde(alias = "a", alias = "z")]
            full_text: String,
            #[serde(alias = "author", skip_serializing_if = "Option::is_none")]
            owner: Option<u8>,
            #[serde(skip)]
            _cache: u8,
        }

        #[derive(Serialize, Deserialize)]
        enum Event {
            Tagged {
                #[serde(default, skip_serializing_if = "Vec::is_empty")]
                tags: Vec<u8>,
            },
        }

        let note = |owner| Note {
            owner,
            ..Note::default()
        };
        assert_eq!(lost(&[note(None), note(Some(1))]), None);
        assert_eq!(lost(&[note(Some(1)), note(None)]), None);
        assert_eq!(lost(&Event::Tagged { tags: Vec::new() }), None);
    }

    #[test]
    fn variant_does_not_excuse_the_field_of_another() {
        #[derive(Serialize, Deserialize)]
        enum Event {
            Created {
                #[serde(skip_serializing)]
                token: Option<u8>,
            },
            Updated {
                #[serde(skip_serializing_if = "Option::is_none")]
                token: Option<u8>,
            },
            Cleared {},
        }

        for token in [None, Some(1)] {
            let events = [Event::Updated { token }, Event::Created { token: Some(7) }];
            assert_eq!(lost(&events).unwrap(), "Event.token");
            assert_eq!(lost(&[Event::Cleared {}, Event::Updated { token }]), None);
        }
    }

    #[test]
    fn struct_is_recognised_by_its_type_or_else_by_its_name() {
        #[derive(Default, Serialize, Deserialize)]
        #[serde(rename(serialize = "renamed"))]
        struct Renamed {
            #[serde(skip_serializing)]
            #[expect(dead_code, reason = "only serde uses it")]
            hash: Option<u8>,
        }

        #[derive(Default, Serialize, Deserialize)]
        #[serde(transparent)]
        struct Wrapper(User);

        mod old {
            #[derive(serde::Deserialize)]
            pub(super) struct Config {
                pub(super) millis: Option<u8>,
                pub(super) seconds: Option<u8>,
            }
        }

        #[derive(Serialize, Deserialize)]
        #[serde(from = "old::Config")]
        struct Config {
            millis: u8,
        }

        impl From<old::Config> for Config {
            fn from(old: old::Config) -> Self {
                let millis = old.millis.or(old.seconds).unwrap_or(0);
                Self { millis }
            }
        }

        assert_eq!(lost(&Box::new(Renamed::default())).unwrap(), "Renamed.hash");
        assert_eq!(lost(&Wrapper::default()).unwrap(), "User.hash");
        // With `into`, the helper could be the struct that was written.
        let config = Config { millis: 1 };
        assert_eq!(lost(&config).unwrap(), "Config.seconds");
        assert_eq!(lost_with(&config, |name| name == "seconds"), None);
    }

    #[test]
    fn field_that_another_value_writes_is_not_lost() {
        use serde::ser::SerializeStruct as _;

        #[derive(Deserialize)]
        struct Manual {
            note: Option<u8>,
        }

        impl Serialize for Manual {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                let mut fields = serializer.serialize_struct("Manual", self.note.iter().len())?;
                if let Some(note) = self.note {
                    fields.serialize_field("note", &note)?;
                }
                fields.end()
            }
        }

        assert_eq!(lost(&[None, Some(1)].map(|note| Manual { note })), None);
    }

    #[test]
    fn other_representations_raise_no_alarm() {
        #[derive(Default, Serialize, Deserialize)]
        struct Inner {
            #[serde(skip_serializing_if = "Option::is_none")]
            limit: Option<u8>,
        }

        #[derive(Default, Serialize, Deserialize)]
        struct Flat {
            #[serde(flatten)]
            inner: Inner,
            nested: Inner,
        }

        #[derive(Serialize, Deserialize)]
        #[serde(tag = "type", content = "value")]
        enum Adjacent {
            Empty,
            Full { inner: Inner },
        }

        #[derive(Serialize, Deserialize)]
        #[serde(from = "Stored")]
        struct Current {
            total: u8,
        }

        #[derive(Deserialize)]
        struct Stored {
            total: Option<u8>,
            sum: Option<u8>,
        }

        impl From<Stored> for Current {
            fn from(stored: Stored) -> Self {
                let total = stored.total.or(stored.sum).unwrap_or(0);
                Self { total }
            }
        }

        assert_eq!(lost(&Flat::default()), None);
        assert_eq!(lost(&Adjacent::Empty), None);
        let inner = Inner::default();
        assert_eq!(lost(&Adjacent::Full { inner }), None);
        assert_eq!(lost(&Current { total: 1 }), None);
        let address = IpAddr::from([127, 0, 0, 1]);
        assert_eq!(lost(&(Duration::ZERO, 1..2, address, u128::MAX)), None);
    }

    #[test]
    fn unwritten_field_is_found_in_a_fallback_encoding() {
        #[derive(Serialize, Deserialize)]
        struct Update {
            owner: Option<Option<u8>>,
            #[serde(skip_serializing)]
            #[expect(dead_code, reason = "only serde reads it")]
            password: Option<u8>,
        }

        let update = Update {
            owner: Some(None),
            password: Some(7),
        };
        let mut bytes = BytesMut::new();
        let encoder = ValueForm::Named.encoder();
        encoder.encode(&update, usize::MAX, &mut bytes).unwrap();
        assert_ne!(bytes[0], Encoding::MessagePack.tag());
        let checked = decode_written::<Update>(&bytes, usize::MAX, |_| false);
        assert!(matches!(checked, Err(CodecError::UnwrittenField { .. })));
    }
}
