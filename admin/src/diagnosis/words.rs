//! Puts counts, lists and times into short English phrases.

use std::collections::BTreeSet;

/// The largest number of nodes that a phrase names. More nodes are only counted.
const NODES_NAMED_MAX: usize = 5;

/// The longest quotation of an error, in characters.
const QUOTE_MAX: usize = 110;

pub(super) fn count(number: usize, one: &str, many: &str) -> String {
    format!("{number} {}", if number == 1 { one } else { many })
}

/// Joins `items` as `a, b and c`, or with another `conjunction`.
pub(super) fn join(items: impl IntoIterator<Item = impl ToString>, conjunction: &str) -> String {
    let mut items = Vec::from_iter(items.into_iter().map(|it| it.to_string()));
    match items.pop() {
        Some(last) if !items.is_empty() => format!("{} {conjunction} {last}", items.join(", ")),
        last => last.unwrap_or_default(),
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

/// Shortens an error from a node to the start of its first clause, so that it fits into a sentence.
pub(super) fn quote(text: &str) -> String {
    let clause = text.split_once("; ").map_or(text, |it| it.0);
    let clause = Vec::from_iter(clause.split_whitespace()).join(" ");
    match clause.char_indices().nth(QUOTE_MAX) {
        Some((end, _)) => format!("{}...", clause.split_at(end).0),
        None => clause,
    }
}

/// Gives `text` a capital letter and a full stop.
pub(super) fn sentence(text: &str) -> String {
    let mut letters = text.strip_suffix('.').unwrap_or(text).chars();
    let first = letters.next().map(|it| it.to_ascii_uppercase());
    first.into_iter().chain(letters).chain(['.']).collect()
}
