//! Tests the encodings with many kinds of types.

mod commands;
mod fallbacks;
mod followers;
mod limits;
mod shapes;
mod states;

use std::collections::{BTreeMap, HashMap, HashSet};
use std::fmt::Debug;
use std::net::{IpAddr, SocketAddr};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::*;
use crate::raft_limits::{CODEC_INPUT_BYTES_MAX, VALUE_DEPTH_MAX};

const WIDE: usize = CODEC_INPUT_BYTES_MAX;
const NAMED: u8 = Encoding::MessagePack.tag();
const POSITIONAL: u8 = Encoding::Positional.tag();

fn encoded<T: Serialize + DeserializeOwned>(value: &T, form: ValueForm) -> BytesMut {
    let mut bytes = BytesMut::new();
    let size = encode_value(value, form, WIDE, &mut bytes).unwrap();
    assert_eq!(size + usize::from(form == ValueForm::Named), bytes.len());
    bytes
}

/// Asserts that `value` round-trips when it is encoded with field names. The encoding without field
/// names must either round-trip or return an error.
fn round_trips<T: Serialize + DeserializeOwned + PartialEq + Debug>(value: T) {
    let bytes = encoded(&value, ValueForm::Named);
    assert_eq!(bytes[0], NAMED, "{value:?}");
    assert_eq!(decode_value::<T>(ValueForm::Named, &bytes).unwrap(), value);
    // The positional encoding must either round-trip or fail to encode.
    let mut bytes = BytesMut::from(&b"kept"[..]);
    match encode_value(&value, ValueForm::Positional, WIDE, &mut bytes) {
        Ok(_) => assert_eq!(
            decode_value::<T>(ValueForm::Positional, &bytes[4..]).unwrap(),
            value
        ),
        Err(_) => assert_eq!(&bytes[..], b"kept"),
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Transfer {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    memo: Option<u64>,
    moves: Vec<(u64, u64)>,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "type")]
enum Tagged {
    Put { key: String, at: IpAddr },
    Move(Transfer),
    Nothing,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "t", content = "c", rename_all = "kebab-case")]
enum Adjacent {
    BothAddresses(SocketAddr, SocketAddr),
    Unit,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
enum Untagged {
    Number(u64),
    Address(IpAddr),
    Text(String),
    Bytes(Bytes),
    Plain(Vec<u8>),
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Flat {
    key: String,
    #[serde(flatten)]
    transfer: Transfer,
    #[serde(flatten)]
    more: BTreeMap<String, serde_json::Value>,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Mixed {
    #[serde(rename = "Address")]
    address: IpAddr,
    wide: (u128, i128, f64, char),
    #[serde(default)]
    nothing: Option<String>,
    unit: (),
    by_number: HashMap<u64, HashSet<String>>,
    array: [u8; 4],
    #[serde(skip)]
    forgotten: u64,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Unit;

#[test]
fn types_supported_by_serde_json_round_trip() {
    let at: IpAddr = "::1".parse().unwrap();
    round_trips(Transfer {
        memo: None,
        moves: vec![(5, 0)],
    });
    round_trips(Transfer {
        memo: Some(1),
        moves: vec![(5, 7)],
    });
    round_trips(Tagged::Put {
        key: "a".to_owned(),
        at,
    });
    round_trips(Tagged::Move(Transfer {
        memo: None,
        moves: vec![],
    }));
    round_trips(Tagged::Nothing);
    round_trips(Adjacent::BothAddresses(
        (at, 1).into(),
        ([127, 0, 0, 1], 2).into(),
    ));
    round_trips(Adjacent::Unit);
    round_trips(Untagged::Number(u64::MAX));
    round_trips(Untagged::Address(at));
    round_trips(Untagged::Text("a".to_owned()));
    round_trips(Untagged::Bytes(Bytes::from_static(&[0, 255])));
    round_trips(Flat {
        key: "a".to_owned(),
        transfer: Transfer {
            memo: None,
            moves: vec![(1, 2)],
        },
        more: [("x".to_owned(), json!([1, -1, 1.5, null, {"y": "z"}]))].into(),
    });
    round_trips(Mixed {
        address: at,
        wide: (u128::MAX, i128::MIN, f64::MAX, 'ü'),
        nothing: None,
        unit: (),
        by_number: (0..40)
            .map(|count| (count, (0..count).map(|number| number.to_string()).collect()))
            .collect(),
        array: [0, 1, 2, 255],
        forgotten: 0,
    });
    round_trips(json!({"a": {"b": [1.5, "c"]}}));
    round_trips(serde_json::Value::Null);
    round_trips(Some(Unit));
    round_trips(vec![None, Some(1_u64)]);
    round_trips(Ok::<u8, String>(7));
}

/// Encoding without field names fails if the bytes would decode to a different value. Without this
/// check, the receiver would read the value in this test as
/// `{memo: Some(5), moves: []}`.
#[test]
fn value_that_would_be_misread_positionally_is_refused() {
    let value = Transfer {
        memo: None,
        moves: vec![(5, 0)],
    };
    let bytes = &mut BytesMut::new();
    let error = encode_value(&value, ValueForm::Positional, WIDE, bytes).unwrap_err();
    assert!(
        matches!(&error, CodecError::Misread { reason } if reason.contains("a different value")),
        "{error}"
    );
    // If the value cannot be decoded at all, the reason is the decoder's error.
    let error = encode_value(&json!([1]), ValueForm::Positional, WIDE, bytes).unwrap_err();
    assert!(
        matches!(&error, CodecError::Misread { reason } if !reason.contains("a different value")),
        "{error}"
    );
    assert!(bytes.is_empty());
}

/// Encoding a value with field names can make it much larger. If that exceeds the size limit, a
/// smaller encoding is used, so any value that fits with bincode can still be sent.
#[test]
fn value_over_the_limit_falls_back_to_a_smaller_encoding() {
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Blob {
        data: Vec<u8>,
    }
    let value = Blob {
        data: vec![255; 1_000],
    };
    let bytes = &mut BytesMut::new();
    // Each element takes two bytes unless it is packed. The length takes three, and the name six.
    for (bytes_max, tag, size) in [
        (2_009, NAMED, 2_009),
        (2_008, NAMED, 1_009),
        (1_009, NAMED, 1_009),
        (1_008, POSITIONAL, 1_003),
        (1_002, POSITIONAL, 1_003),
    ] {
        bytes.clear();
        assert_eq!(
            encode_value(&value, ValueForm::Named, bytes_max, bytes).unwrap(),
            size
        );
        assert_eq!((bytes[0], bytes.len()), (tag, 1 + size));
        assert_eq!(
            decode_value::<Blob>(ValueForm::Named, bytes).unwrap(),
            value
        );
    }
    // A value without a usable positional encoding stays named, whatever its size.
    bytes.clear();
    assert_eq!(
        encode_value(&json!("long"), ValueForm::Named, 1, bytes).unwrap(),
        5
    );
}

/// An old and a new version of an application can decode each other's values after the new version
/// has added a field. A variant that the old version lacks causes an error that names the variant.
#[test]
fn old_and_new_versions_of_a_type_decode_each_other() {
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    enum Old {
        Put { key: String },
    }
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    enum New {
        Drop(String),
        Put {
            #[serde(default)]
            ttl: Option<u64>,
            key: String,
        },
    }
    let key = "a".to_owned();
    let old = encoded(&Old::Put { key: key.clone() }, ValueForm::Named);
    let read: New = decode_value(ValueForm::Named, &old).unwrap();
    assert_eq!(
        read,
        New::Put {
            ttl: None,
            key: key.clone()
        }
    );
    let new = encoded(
        &New::Put {
            ttl: Some(1),
            key: key.clone(),
        },
        ValueForm::Named,
    );
    assert_eq!(
        decode_value::<Old>(ValueForm::Named, &new).unwrap(),
        Old::Put { key }
    );
    let error = decode_value::<Old>(
        ValueForm::Named,
        &encoded(&New::Drop(String::new()), ValueForm::Named),
    );
    assert!(error.unwrap_err().in_full().contains("Drop"));
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Nested(Vec<Self>);

impl Nested {
    fn levels(levels: usize) -> Self {
        (1..levels).fold(Self(vec![]), |inner, _| Self(vec![inner]))
    }
}

/// The MessagePack decoder rejects values that are nested more than `VALUE_DEPTH_MAX` levels deep,
/// so that a peer cannot overflow the stack. The sender encodes such values with bincode instead,
/// for which the application itself must limit the depth.
#[test]
fn depth_is_bounded_at_the_limit_and_one_past_it() {
    let mut bytes = vec![0x91; VALUE_DEPTH_MAX - 1];
    bytes.push(0x90);
    assert!(named::decode::<Nested>(&bytes).is_ok());
    bytes.insert(0, 0x91);
    bytes.insert(0, 0x91);
    let error = named::decode::<Nested>(&bytes).unwrap_err();
    assert!(matches!(&error, CodecError::Decode(_)), "{error}");
    for levels in [VALUE_DEPTH_MAX, VALUE_DEPTH_MAX + 2] {
        let value = Nested::levels(levels);
        let bytes = encoded(&value, ValueForm::Named);
        assert_eq!(bytes[0] == NAMED, levels <= VALUE_DEPTH_MAX);
        assert_eq!(
            decode_value::<Nested>(ValueForm::Named, &bytes).unwrap(),
            value
        );
    }
}

/// An input that announces a huge length but lacks the data is rejected before any memory is
/// allocated.
#[test]
fn length_without_elements_is_refused_before_deserializing() {
    for bytes in [
        &[0xdd, 255, 255, 255, 255][..],
        &[0xdf, 255, 255, 255, 255, 0],
        &[0xc6, 255, 0, 0, 0],
    ] {
        let error = named::decode::<Vec<u64>>(bytes).unwrap_err();
        assert!(
            error.to_string().contains("could not be decoded"),
            "{error}"
        );
        assert!(matches!(&error, CodecError::Decode(source) if source.is::<named::ShapeError>()));
    }
}

#[test]
fn unknown_tag_and_trailing_bytes_are_refused() {
    assert!(decode_value::<u8>(ValueForm::Named, &[]).is_err());
    assert!(decode_value::<u8>(ValueForm::Named, &[2, 1]).is_err());
    let error = decode_value::<u8>(ValueForm::Named, &[NAMED, 1, 1]).unwrap_err();
    assert!(matches!(&error, CodecError::Trailing { rest: 1 }));
    assert!(decode_value::<Vec<()>>(ValueForm::Named, &[NAMED, 0xdc, 1, 0]).is_err());
}
