//! Checks that the patches in `tests/sabotage` and `tests/nemesis/planted` still apply, and that
//! the test named by each sabotage patch exists. Only `make sabotage` checks that the test actually
//! catches the patch.

use crate::rule::{assert_accepts, assert_rejects, assert_tree_passes};
use crate::source::{Source, tree};

fn check_sabotage(source: &Source) -> Vec<String> {
    if !source.path.starts_with("tests/sabotage/") || !source.path.ends_with(".patch") {
        return Vec::new();
    }
    let path = &source.path;
    let Some((header, patch)) = source.text.split_once("\ndiff --git ") else {
        return vec![format!("{path}: no diff follows the header")];
    };
    let field = |name: &str| header.lines().find_map(|line| line.strip_prefix(name));
    let mut wrong = Vec::new();
    if field("Removes: ").is_none_or(|text| text.len() < 20) {
        wrong.push(format!(
            "{path}: the `Removes:` line is missing or too short"
        ));
    }
    let test = field("Caught by: cargo test --locked ")
        .and_then(|command| command.rsplit_once(" -- --exact "))
        .and_then(|(_, test)| test.rsplit("::").next());
    match test {
        None => wrong.push(format!(
            "{path}: the `Caught by:` line must name exactly one test"
        )),
        Some(test) => {
            let declared = format!("fn {test}(");
            let known = tree()
                .iter()
                .any(|file| file.is_rust() && file.text.contains(&declared));
            if !known {
                wrong.push(format!("{path}: there is no test {test}"));
            }
        }
    }
    wrong.extend(stale_hunks(path, patch));
    wrong
}

/// Reports the hunks of a patch whose original lines no longer appear in the target file. Git would
/// refuse to apply such a patch.
fn stale_hunks(path: &str, patch: &str) -> Vec<String> {
    let mut wrong = Vec::new();
    for file_diff in patch.split("\n--- a/").skip(1) {
        let mut hunks = file_diff.split("\n@@ ");
        let target = hunks.next().and_then(|head| head.lines().next());
        let file = tree()
            .iter()
            .find(|file| Some(file.path.as_str()) == target);
        let current: Vec<_> = file.map_or("", |file| file.text.as_str()).lines().collect();
        for hunk in hunks {
            let changed = hunk.lines().skip(1);
            let before: Vec<_> = changed
                .filter_map(|line| line.strip_prefix([' ', '-']))
                .collect();
            if before.is_empty() || !current.windows(before.len()).any(|lines| lines == before) {
                let text = before.join("\n");
                wrong.push(format!("{path}: these lines no longer exist:\n{text}"));
            }
        }
    }
    wrong
}

/// Checks that a planted bug has a description and still applies.
fn check_planted_bug(source: &Source) -> Vec<String> {
    let path = &source.path;
    if !path.starts_with("tests/nemesis/planted/") || !path.ends_with(".patch") {
        return Vec::new();
    }
    match source.text.split_once("\ndiff --git ") {
        Some((header, patch)) if header.starts_with("Plants: ") => stale_hunks(path, patch),
        _ => vec![format!(
            "{path}: the patch must start with a `Plants:` line"
        )],
    }
}

#[test]
fn planted_bug_patches_still_apply() {
    assert_tree_passes(check_planted_bug);
    let path = "tests/nemesis/planted/a.patch";
    let patch = |line: &str| {
        format!(
            "Plants: a\n\ndiff --git a/Makefile b/Makefile\n--- a/Makefile\n+++ b/Makefile\n@@ -1 +0,0 @@\n-{line}\n"
        )
    };
    assert_accepts(check_planted_bug, path, &patch(".DEFAULT_GOAL := help"));
    assert_rejects(check_planted_bug, path, &patch("a line that is gone"));
    let stale_context = ".DEFAULT_GOAL := help\n a line that is gone";
    assert_rejects(check_planted_bug, path, &patch(stale_context));
    assert_rejects(
        check_planted_bug,
        path,
        "diff --git a/Makefile b/Makefile\n",
    );
}

#[test]
fn sabotage_patches_still_apply() {
    let count = tree()
        .iter()
        .filter(|source| source.path.ends_with(".patch"))
        .count();
    assert!(count >= 7, "only {count} patches were found");
    assert_tree_passes(check_sabotage);
    let patch = |test: &str, line: &str| {
        format!(
            "Removes: nothing, because it is a sample\n\
             Caught by: cargo test --locked -p quicraft-tests --test tidy -- --exact a::{test}\n\n\
             diff --git a/Makefile b/Makefile\n--- a/Makefile\n+++ b/Makefile\n@@ -1 +0,0 @@\n-{line}\n"
        )
    };
    let (path, test) = ("tests/sabotage/a.patch", "sabotage_patches_still_apply");
    let line = ".DEFAULT_GOAL := help";
    assert_accepts(check_sabotage, path, &patch(test, line));
    assert_rejects(check_sabotage, path, &patch("a_test_that_is_gone", line));
    assert_rejects(check_sabotage, path, &patch(test, "a line that is gone"));
    assert_rejects(
        check_sabotage,
        path,
        &patch(test, line).replace("Removes", "Breaks"),
    );
    assert_rejects(check_sabotage, path, "Removes: nothing");
}
