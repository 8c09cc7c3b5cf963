//! Tests how states are compared between processes, and loaded by other releases.

use std::collections::{BTreeMap, HashMap, HashSet, LinkedList, VecDeque};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::super::{CodecError, LargeValue, portable_digest};

#[derive(Default, Serialize, Deserialize)]
struct Old {
    users: HashMap<String, u32>,
}

#[derive(Default, Serialize, Deserialize)]
struct New {
    users: HashMap<String, u64>,
    invoices: BTreeMap<String, Vec<u8>>,
    limit: Option<u8>,
    total: f64,
}

fn users<N: From<u8>>() -> HashMap<String, N> {
    (0..50).map(|id| (format!("u{id}"), id.into())).collect()
}

fn new() -> New {
    New {
        users: users(),
        ..New::default()
    }
}

fn digest(value: &(impl Serialize + ?Sized)) -> u64 {
    portable_digest(value).unwrap()
}

/// Stores `value`, loads it as a `T`, and returns the name of the field that would be lost.
fn lost<T: Serialize + DeserializeOwned>(
    value: &(impl Serialize + DeserializeOwned),
    may_ignore: fn(&str) -> bool,
) -> Option<String> {
    let bytes = LargeValue::encode(value).unwrap().verify().unwrap();
    match LargeValue::<T>::decode_all(&bytes, may_ignore) {
        Ok(_) => None,
        Err(CodecError::IgnoredField { field }) => Some(field),
        Err(error) => panic!("{error}"),
    }
}

#[test]
fn digest_is_the_same_in_every_process_with_this_protocol_version() {
    let value = (7_u8, "text", vec![Some(1.5), None], Ok::<_, ()>(-1));
    assert_eq!(digest(&value), 2_825_534_223_541_196_279);
}

#[test]
fn order_counts_only_where_it_is_part_of_the_value() {
    let set = || (0..50).collect::<HashSet<u8>>();
    assert_eq!(digest(&set()), digest(&set()));
    assert_eq!(digest(&users::<u8>()), digest(&users::<u8>()));
    let (up, down) = ([1, 2], [2, 1]);
    assert_ne!(digest(&up[..]), digest(&down[..]));
    assert_ne!(digest(&Vec::from(up)), digest(&Vec::from(down)));
    assert_ne!(digest(&VecDeque::from(up)), digest(&VecDeque::from(down)));
    assert_ne!(
        digest(&LinkedList::from(up)),
        digest(&LinkedList::from(down))
    );
}

#[test]
fn new_field_is_neither_compared_nor_lost_until_it_has_data() {
    let old = Old { users: users() };
    assert_eq!(digest(&new()), digest(&old));
    assert_eq!(lost::<Old>(&new(), |_| false), None);
    let changes: [(_, fn(&mut New)); 3] = [
        ("invoices", |state| {
            state.invoices.entry("a".into()).or_default().push(0)
        }),
        ("limit", |state| state.limit = Some(1)),
        ("total", |state| state.total = 0.5),
    ];
    for (field, change) in changes {
        let mut new = new();
        change(&mut new);
        assert_ne!(digest(&new), digest(&old), "{field}");
        assert_eq!(lost::<Old>(&new, |_| false).as_deref(), Some(field));
        assert_eq!(lost::<New>(&new, |_| false), None);
        let is_listed = |name: &str| ["invoices", "limit", "total"].contains(&name);
        assert_eq!(lost::<Old>(&new, is_listed), None);
    }
}

#[test]
fn empty_values_in_collections_and_options_are_compared() {
    assert_ne!(digest(&Some(0)), digest(&None::<u8>));
    assert_ne!(digest(&vec![0]), digest(&vec![0, 0]));
    let map = |key| BTreeMap::from([(key, 0)]);
    assert_ne!(digest(&map("a")), digest(&map("b")));
}

#[test]
fn field_that_a_flattened_struct_ignores_is_found() {
    #[derive(Serialize, Deserialize)]
    struct Flat {
        #[serde(flatten)]
        old: Old,
    }

    let new = New {
        total: 1.0,
        ..new()
    };
    assert_eq!(lost::<Vec<Flat>>(&vec![new], |_| false).unwrap(), "total");
}

#[test]
fn renamed_field_is_kept_but_a_replaced_one_is_lost() {
    #[derive(Serialize, Deserialize)]
    struct Renamed {
        #[serde(alias = "users")]
        accounts: HashMap<String, u64>,
    }

    #[derive(Serialize, Deserialize)]
    struct Replaced {
        #[serde(default = "users")]
        accounts: HashMap<String, f64>,
    }

    let old = Old { users: users() };
    assert_eq!(lost::<Renamed>(&old, |_| false), None);
    assert_eq!(lost::<Replaced>(&old, |_| false).unwrap(), "users");
}
