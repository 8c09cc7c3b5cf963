//! Puts counts, lists and times into short English phrases.

use std::collections::BTreeSet;

/// The largest number of nodes that a phrase names. More nodes are only counted.
const NODES_NAMED_MAX: usize = 5;

pub(super) fn count(number: usize, one: &str, many: &str) -> String {
    format!("{number} {}", if number == 1 { one } else { many })
}

/// Joins `items` as `a, b and c`, or with another `conjunction`.
pub(super) fn join(items: impl IntoIterator<Item = impl ToString>, conjunction: &str) -> String {
    let items: Vec<_> = items.into_iter().map(|item| item.to_string()).collect();
    match items.as_slice() {
        [] => String::new(),
        [only] => only.clone(),
        [others @ .., last] => format!("{} {conjunction} {last}", others.join(", ")),
    }
}

pub(super) fn nodes(ids: &BTreeSet<u64>) -> String {
    match ids.len() {
        1 => format!("node {}", join(ids, "and")),
        ..=NODES_NAMED_MAX => format!("nodes {}", join(ids, "and")),
        all => format!("{all} nodes"),
    }
}

/// Names some nodes as alternatives.
pub(super) fn any_node(ids: &BTreeSet<u64>) -> String {
    match ids.len() {
        ..=NODES_NAMED_MAX => format!("node {}", join(ids, "or")),
        all => format!("one of {all} nodes"),
    }
}

/// Names some nodes, followed by the form of a verb that agrees with them.
pub(super) fn nodes_do(ids: &BTreeSet<u64>, one: &str, many: &str) -> String {
    format!("{} {}", nodes(ids), if ids.len() == 1 { one } else { many })
}

/// Gives `text` a capital letter and a full stop.
pub(super) fn sentence(text: &str) -> String {
    let mut sentence = text.strip_suffix('.').unwrap_or(text).to_owned();
    if let Some(first_letter) = sentence.get_mut(..1) {
        first_letter.make_ascii_uppercase();
    }
    sentence.push('.');
    sentence
}
