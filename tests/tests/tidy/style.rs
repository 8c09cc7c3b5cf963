//! Checks the style rules in CONTRIBUTING.md that clippy has no lint for.

use crate::assert_none;
use crate::source::{names, tree};

/// Reports each line in the repository that `is_wrong` matches, except in this file.
fn lines_matching(is_wrong: impl Fn(&str) -> bool, advice: &str) -> Vec<String> {
    let mut found = Vec::new();
    for source in tree()
        .iter()
        .filter(|source| !source.path.ends_with("tidy/style.rs"))
    {
        let wrong = source.lines().filter(|(_, text)| is_wrong(text));
        found.extend(wrong.map(|(line, _)| source.at(line, advice)));
    }
    found
}

#[test]
fn every_file_starts_with_a_module_comment() {
    let rust = tree().iter().filter(|source| source.is_rust());
    let bare = rust.filter(|source| !source.text.starts_with("//! "));
    assert_none(bare.map(|source| source.at(1, "start with `//!` and describe the file's job")));
}

#[test]
fn no_unfinished_work_markers_are_committed() {
    let has_marker = |line: &str| names(line).any(|word| ["TODO", "FIXME", "XXX"].contains(&word));
    assert_none(lines_matching(has_marker, "finish this work or report it"));
}

#[test]
fn no_machine_specific_path_is_committed() {
    let has_path = |line: &str| {
        let words = line.split(|c: char| !(c.is_alphanumeric() || "/._-}*".contains(c)));
        let mut roots = words.filter_map(|word| word.strip_prefix('/')?.split_once('/'));
        roots.any(|(root, _)| ["work", "root", "home", "tmp", "Users"].contains(&root))
    };
    assert_none(lines_matching(
        has_path,
        "this path is specific to one machine",
    ));
}
