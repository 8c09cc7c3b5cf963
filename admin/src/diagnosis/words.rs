//! Puts counts, lists and times into short English phrases.

use std::collections::BTreeSet;

/// The largest number of nodes that a phrase names. More nodes are only counted.
const NODES_NAMED_MAX: usize = 5;

/// The longest quotation of an error, in characters.
const QUOTE_MAX: usize = 110;

/// The longest quotation of an error that the operator must see in full, in characters.
const FULL_QUOTE_MAX: usize = 600;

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
    on_one_line(clause, QUOTE_MAX)
}

/// Works like [`quote`], but keeps all clauses. Use this if the error is the only clue to the remedy.
pub(super) fn in_full(text: &str) -> String {
    on_one_line(text, FULL_QUOTE_MAX)
}

fn on_one_line(text: &str, chars_max: usize) -> String {
    let line = text.split_whitespace().collect::<Vec<_>>().join(" ");
    match line.char_indices().nth(chars_max) {
        Some((end, _)) => format!("{}...", line.split_at(end).0),
        None => line,
    }
}

/// Gives `text` a capital letter and a full stop.
pub(super) fn sentence(text: &str) -> String {
    let mut letters = text.strip_suffix('.').unwrap_or(text).chars();
    let first = letters.next().map(|it| it.to_ascii_uppercase());
    first.into_iter().chain(letters).chain(['.']).collect()
}
