//! Tests how commands are recognised and decoded by other processes and releases.

use std::collections::{BTreeMap, HashMap, HashSet};

use bytes::BytesMut;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::super::encoding::Encoding;
use super::super::{
    CodecError, EntryDecoder, LeaderLog, ValueForm, check_decoded, decode_value, fingerprint,
    had_fingerprint, outline,
};

#[derive(Serialize, Deserialize)]
struct Old {
    text: String,
}

#[derive(Clone, Copy, Default, Serialize, Deserialize)]
enum Priority {
    #[default]
    Normal,
    High,
}

const fn three() -> u8 {
    3
}

#[derive(Serialize, Deserialize)]
struct New {
    #[serde(default)]
    text: String,
    owner: Option<u64>,
    #[serde(default)]
    priority: Priority,
    #[serde(default = "three")]
    retries: u8,
}

#[derive(Serialize, Deserialize)]
struct Flat<T> {
    key: u8,
    #[serde(flatten)]
    note: T,
}

fn old() -> Old {
    Old { text: "a".into() }
}

fn new() -> New {
    New {
        text: "a".into(),
        owner: None,
        priority: Priority::Normal,
        retries: three(),
    }
}

fn print(value: &impl Serialize) -> u64 {
    fingerprint(value).unwrap()
}

fn encoded(encoding: Encoding, value: &impl Serialize) -> BytesMut {
    let mut bytes = BytesMut::from(&[encoding.tag()][..]);
    encoding.encode(value, &mut bytes).unwrap();
    bytes
}

fn repeats<T: Serialize + DeserializeOwned>(retry: &T, first: &impl Serialize) -> bool {
    had_fingerprint::<T>(&encoded(Encoding::MessagePack, retry), print(first))
}

#[test]
fn fingerprint_never_changes() {
    let map = BTreeMap::from([(-1, Some(1.5)), (2, None)]);
    let value = (new(), vec![1_u8, 2], HashSet::from([true]), map, u128::MAX);
    assert_eq!(print(&value), 6_450_276_551_273_480_583);
}

#[test]
fn order_of_maps_and_sets_does_not_change_a_fingerprint() {
    let value = || {
        let sets = (0..20_u8).map(|key| (key.to_string(), (0..key).collect::<HashSet<_>>()));
        let note: HashMap<_, _> = sets.collect();
        Flat { key: 1, note }
    };
    assert_eq!(print(&value()), print(&value()));
}

#[test]
fn different_values_have_different_fingerprints() {
    let prints = [
        print(&(1, 2)),
        print(&(2, 1)),
        print(&vec![3, 4]),
        print(&vec![4, 3]),
        print(&vec![vec![3], vec![4]]),
        print(&vec![0]),
        print(&Vec::<u8>::new()),
        print(&json!({})),
        print(&json!({"a": 0})),
        print(&json!({"a": false})),
        print(&json!({"a": 1, "b": 2})),
        print(&json!({"a": 2, "b": 1})),
        print(&Ok::<u8, u8>(0)),
        print(&Err::<u8, u8>(0)),
        print(&None::<u8>),
        print(&Some(0)),
        print(&-1),
        print(&u64::MAX),
        print(&new()),
        print(&New {
            owner: Some(0),
            ..new()
        }),
    ];
    assert_eq!(HashSet::from(prints).len(), prints.len());
}

#[test]
fn empty_field_differs_from_an_absent_one_unless_that_is_its_default() {
    #[derive(Serialize, Deserialize)]
    struct Flagged<T> {
        text: String,
        #[serde(default)]
        flag: T,
    }

    let flagged = |flag| Flagged {
        text: "a".into(),
        flag,
    };
    let values = [json!(null), json!(0), json!(false), json!(""), json!([])];
    let prints = values.map(|flag| print(&flagged(flag)));
    assert_eq!(HashSet::from(prints).len(), prints.len());

    let unset = Flagged {
        text: "a".into(),
        flag: false,
    };
    assert_ne!(print(&unset), print(&old()));
    assert!(repeats(&unset, &old()));
}

#[test]
fn added_fields_count_only_if_they_differ_from_their_defaults() {
    let empty = New {
        retries: 0,
        ..new()
    };
    assert!(repeats(&new(), &old()));
    assert!(repeats(&new(), &new()));
    assert!(!repeats(&empty, &new()));
    let flat_new = Flat {
        key: 1,
        note: new(),
    };
    let flat_old = Flat {
        key: 1,
        note: old(),
    };
    assert!(repeats(
        &vec![Ok::<_, ()>(flat_new)],
        &vec![Ok::<_, ()>(flat_old)]
    ));

    let changes: [fn(&mut New); 4] = [
        |note| note.text = "b".into(),
        |note| note.owner = Some(0),
        |note| note.priority = Priority::High,
        |note| note.retries = 4,
    ];
    for change in changes {
        let mut note = new();
        change(&mut note);
        assert!(!repeats(&note, &old()));
    }
}

#[test]
fn outline_depends_on_variants_and_used_fields_but_not_on_data() {
    #[derive(Serialize)]
    #[serde(tag = "type")]
    enum Tagged {
        Put { name: String },
        Delete { name: String },
    }

    let put = |name: &str| Tagged::Put { name: name.into() };
    let delete = Tagged::Delete { name: "a".into() };
    let one = outline(&[put("a")]).unwrap();
    assert_eq!(outline(&[put("b"), put("c")]).unwrap(), one);
    assert_ne!(outline(&[put("")]).unwrap(), one);
    assert_ne!(outline(&[delete]).unwrap(), one);
    let priorities = [Priority::Normal, Priority::High].map(|value| outline(&value).unwrap());
    assert_ne!(priorities[0], priorities[1]);
}

#[test]
fn ignored_data_is_found_in_every_encoding_with_names() {
    let encodings = [
        Encoding::MessagePack,
        Encoding::PackedMessagePack,
        Encoding::Json,
        Encoding::Tree,
    ];
    for encoding in encodings {
        let lost = |owner: Option<u64>, may_ignore: fn(&str) -> bool| {
            let note = json!({"text": "a", "owner": owner});
            let bytes = encoded(encoding, &(vec![7_u8], note));
            let decoded: (Vec<u8>, Old) = decode_value(ValueForm::Named, &bytes).unwrap();
            match check_decoded(&bytes, &decoded, may_ignore, &mut BytesMut::new()) {
                Ok(()) => None,
                Err(CodecError::IgnoredField { field }) => Some(field),
                Err(error) => panic!("{error}"),
            }
        };
        assert_eq!(lost(Some(7), |_| false).as_deref(), Some("owner"));
        assert_eq!(lost(Some(7), |field| field == "owner"), None);
        assert_eq!(lost(None, |_| false), None);
    }
}

/// Protocol rule R19: a follower refuses to drop data from the entry of a later release.
#[test]
fn ignored_data_is_found_in_an_entry_with_packed_lists() {
    let decoder = EntryDecoder {
        refuses_ignored_data: true,
    };
    for owner in [None, Some(7)] {
        let command = (vec![200_u8; 100], json!({"text": "a", "owner": owner}));
        let mut bytes = BytesMut::new();
        let written = LeaderLog::default().write(1, &command, 1_000, &mut bytes);
        assert!(written.unwrap() < 150, "the list is packed");
        match decoder.decode::<(Vec<u8>, Old)>(&bytes) {
            Ok(_) => assert_eq!(owner, None),
            Err(error) => assert!(owner.is_some() && error.to_string().contains("owner")),
        }
    }
}
