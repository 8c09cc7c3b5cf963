//! Tests values that plain MessagePack does not preserve, or for which it is too large.

use std::marker::PhantomData;
use std::time::Duration;

use serde::{Deserializer, Serializer};
use serde_json::Value;
use serde_json::value::RawValue;

use super::*;

/// Asserts that the encoder chooses `encoding` for `value`, and that the bytes decode to the same
/// value.
#[track_caller]
fn uses<T: Serialize + DeserializeOwned + Debug>(encoding: Encoding, value: T) {
    let decoded =
        |bytes: &[u8]| format!("{:?}", decode_value::<T>(ValueForm::Named, bytes).unwrap());
    let bytes = encoded(&value, ValueForm::Named);
    assert_eq!(
        (bytes[0], decoded(&bytes)),
        (encoding.tag(), format!("{value:?}"))
    );
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct All;

/// A duration that is written as a `u128` and read as a `u64`.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Millis(pub(super) Duration);

impl Serialize for Millis {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.0.as_millis().serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Millis {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        u64::deserialize(deserializer).map(|millis| Self(Duration::from_millis(millis)))
    }
}

/// Deserializes an optional field as `Some` whenever the field is present, even if its value is
/// null.
pub(super) fn present<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
    from: D,
) -> Result<Option<T>, D::Error> {
    T::deserialize(from).map(Some)
}

/// Decodes a value by way of a JSON value, as code that migrates old data often does.
pub(super) fn through_json<'de, D: Deserializer<'de>, T: DeserializeOwned>(
    from: D,
) -> Result<T, D::Error> {
    serde_json::from_value(Value::deserialize(from)?).map_err(serde::de::Error::custom)
}

#[test]
fn ordinary_types_need_no_fallback() {
    #[derive(Debug, Serialize, Deserialize)]
    #[serde(tag = "type")]
    enum Ordinary {
        All {
            at: IpAddr,
            time: Duration,
            floats: (f32, f64, f64),
            bytes: Bytes,
            letter: char,
            marker: PhantomData<u8>,
            result: Result<(), String>,
        },
    }
    let ordinary = Ordinary::All {
        at: "::1".parse().unwrap(),
        time: Duration::new(1, 2),
        floats: (0.1, -0.0, 1e300),
        bytes: Bytes::from_static(b"text"),
        letter: 'ü',
        marker: PhantomData,
        result: Ok(()),
    };
    uses(Encoding::MessagePack, ordinary);
    uses(
        Encoding::MessagePack,
        BTreeMap::from([(u128::MAX, i128::MIN)]),
    );
    uses(
        Encoding::MessagePack,
        (0..126).fold(json!(null), |inner, _| json!([inner])),
    );
    uses(Encoding::MessagePack, vec![None::<u8>; 100_000]);
}

#[test]
fn patch_that_clears_a_field_needs_no_fallback() {
    #[derive(Debug, Serialize, Deserialize)]
    struct Patch {
        #[serde(default, deserialize_with = "present")]
        #[serde(skip_serializing_if = "Option::is_none")]
        name: Option<Option<String>>,
        #[serde(default, deserialize_with = "present")]
        #[serde(skip_serializing_if = "Option::is_none")]
        email: Option<Option<String>>,
    }
    let (name, email) = (None, Some(None));
    uses(Encoding::MessagePack, Patch { name, email });
}

#[test]
fn untagged_enum_keeps_its_variant() {
    #[derive(Debug, Serialize, Deserialize)]
    #[serde(untagged)]
    enum Keys {
        All(All),
        These(Vec<String>),
    }
    #[derive(Debug, Serialize, Deserialize)]
    #[serde(untagged)]
    enum Target {
        Id { id: u64, of: PhantomData<String> },
    }
    uses(Encoding::Json, Untagged::Bytes(Bytes::from_static(b"abc")));
    uses(Encoding::Json, Keys::All(All));
    let of = PhantomData;
    uses(Encoding::Json, Target::Id { id: 7, of });
}

#[test]
fn types_that_depend_on_json_fall_back_to_it() {
    #[derive(Debug, Serialize, Deserialize)]
    struct Versioned(#[serde(deserialize_with = "through_json")] BTreeMap<u64, String>);
    uses(Encoding::Json, Millis(Duration::from_secs(30)));
    uses(
        Encoding::Json,
        RawValue::from_string(r#"{"a":1}"#.to_owned()).unwrap(),
    );
    uses(Encoding::Json, Versioned([(1, "a".to_owned())].into()));
}

#[test]
fn option_that_wraps_nothing_falls_back_to_a_tree() {
    uses(Encoding::Tree, Some(None::<u8>));
    uses(Encoding::Tree, Some(()));
    uses(Encoding::Tree, Some(Value::Null));
    uses(
        Encoding::Tree,
        (Some(()), u128::MAX, i128::MIN, Ok::<_, ()>(vec![1_u8]), 'ü'),
    );
}

/// Encoding fails if a value would decode as a different variant of an untagged enum. The variants
/// in this test differ only in a type name or an integer width, which no encoding records.
#[test]
fn value_that_no_encoding_preserves_is_refused() {
    #[derive(Serialize, Deserialize)]
    struct Get {
        key: u8,
    }
    #[derive(Serialize, Deserialize)]
    struct Delete {
        key: u8,
    }
    #[derive(Serialize, Deserialize)]
    #[serde(untagged)]
    enum Ambiguous {
        Get(Get),
        Delete(Delete),
        Small(u8),
        Large(u64),
    }
    for value in [Ambiguous::Delete(Delete { key: 1 }), Ambiguous::Large(1)] {
        let mut bytes = BytesMut::from(&b"kept"[..]);
        let error = encode_value(&value, ValueForm::Named, WIDE, &mut bytes).unwrap_err();
        assert!(error.to_string().contains("a different value"), "{error}");
        assert_eq!(&bytes[..], b"kept");
    }
}

/// A large `Vec<u8>` is still encoded with field names, so a version of the type with an added
/// field can decode it. The 3 MiB vector fits in the 4 MiB limit only as a MessagePack byte string.
#[test]
fn large_byte_vector_is_decoded_after_a_field_is_added() {
    #[derive(Serialize, Deserialize)]
    struct Old {
        blob: Vec<u8>,
    }
    #[derive(Deserialize)]
    struct New {
        blob: Vec<u8>,
        #[serde(default)]
        ttl: Option<u64>,
    }
    for length in [1 << 20, 3 << 20] {
        let old = Old {
            blob: (0..=255).cycle().take(length).collect(),
        };
        let mut bytes = BytesMut::new();
        assert!(encode_value(&old, ValueForm::Named, 4 << 20, &mut bytes).unwrap() <= 4 << 20);
        let new: New = decode_value(ValueForm::Named, &bytes).unwrap();
        assert!(new.blob == old.blob && new.ttl.is_none());
    }
}

#[test]
fn value_is_refused_only_above_the_limit_of_the_decoder() {
    // The bytes have a 5-byte length prefix.
    let value = |size: usize| Bytes::from(vec![7; size - 5]);
    assert_eq!(encoded(&value(WIDE), ValueForm::Named).len(), 1 + WIDE);
    let past = encode_value(
        &value(WIDE + 1),
        ValueForm::Named,
        WIDE,
        &mut BytesMut::new(),
    );
    assert!(matches!(past, Err(CodecError::TooLong { .. })), "{past:?}");
}

/// Protocol rule R19: the fallback encodings produce the expected bytes. These bytes are stored in
/// logs, so later releases must be able to read them.
#[test]
fn fallbacks_have_golden_bytes() {
    assert_eq!(
        &encoded(&Millis(Duration::from_secs(30)), ValueForm::Named)[..],
        b"\x0330000"
    );
    let value = (
        (
            Some(None::<u8>),
            (),
            true,
            1_u8,
            2_u16,
            -3_i8,
            0.5_f32,
            0.5_f64,
        ),
        (Ok::<_, ()>('a'), Bytes::from_static(b"b"), vec![4_u8]),
    );
    let golden = b"\x04\x81\xa3Seq\x92\
        \x81\xa3Seq\x98\x81\xa4Some\xa4None\xa4Unit\x81\xa4Bool\xc3\x81\xa2U8\x01\x81\xa3U64\x02\
        \x81\xa3I64\xfd\x81\xa3F32\xca\x3f\0\0\0\x81\xa3F64\xcb\x3f\xe0\0\0\0\0\0\0\
        \x81\xa3Seq\x93\x81\xa3Map\x91\x92\x81\xa3Str\xa2Ok\x81\xa3Str\xa1a\
        \x81\xa5Bytes\xc4\x01b\x81\xa5U8Seq\xc4\x01\x04";
    assert_eq!(encoded(&value, ValueForm::Named), golden[..]);
    assert_eq!(value, decode_value(ValueForm::Named, golden).unwrap());
}

/// Deeply nested input is rejected in both the JSON and the `Tree` encoding, so that a peer cannot
/// overflow the stack.
#[test]
fn deeply_nested_input_is_refused() {
    let json = [&[Encoding::Json.tag()][..], &[b'['; 100_000]].concat();
    let tree = [
        &[Encoding::Tree.tag()][..],
        &b"\x81\xa4Some".repeat(100_000),
        b"\xa4None",
    ]
    .concat();
    for bytes in [json, tree] {
        assert!(decode_value::<Value>(ValueForm::Named, &bytes).is_err());
    }
}
