//! Checks that the patches in `tests/sabotage` and `tests/nemesis/planted` still apply, and that
//! the test named by each sabotage patch exists. Only `make sabotage` checks that the test actually
//! catches the patch.

use crate::rule::{assert_accepts, assert_rejects, assert_tree_passes};
use crate::source::{Source, tree};

/// Checks the header that `tests/sabotage/run` reads, and that the patch still applies.
fn check_patch(source: &Source) -> Vec<String> {
    let path = &source.path;
    let description = match path.rsplit_once('/') {
        _ if !path.ends_with(".patch") => return Vec::new(),
        Some(("tests/sabotage", _)) => "Removes: ",
        Some(("tests/nemesis/planted", _)) => "Plants: ",
        _ => return Vec::new(),
    };
    let Some((header, patch)) = source.text.split_once("\ndiff --git ") else {
        return vec![format!("{path}: no diff follows the header")];
    };
    let field = |name: &str| header.lines().find_map(|line| line.strip_prefix(name));
    let mut wrong = stale_hunks(path, patch);
    if field(description).is_none_or(|text| text.len() < 20) {
        wrong.push(format!("{path}: `{description}` is missing or too short"));
    }
    let test = field("Caught by: cargo test --locked ")
        .and_then(|command| command.rsplit_once(" -- --exact "))
        .and_then(|(_, test)| test.rsplit("::").next());
    let exists = |test: &str| {
        let declared = format!("fn {test}(");
        let mut files = tree().iter().filter(|file| file.is_rust());
        files.any(|file| file.text.contains(&declared))
    };
    if description == "Removes: " && !test.is_some_and(exists) {
        wrong.push(format!("{path}: `Caught by:` must name one existing test"));
    }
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

#[test]
fn patches_have_a_header_and_still_apply() {
    let count = tree()
        .iter()
        .filter(|source| source.path.ends_with(".patch"))
        .count();
    assert!(count >= 7, "only {count} patches were found");
    assert_tree_passes(check_patch);
    let test = "patches_have_a_header_and_still_apply";
    let removes = format!(
        "Removes: nothing, because it is a sample\n\
         Caught by: cargo test --locked -p quicraft-tests --test tidy -- --exact a::{test}"
    );
    let plants = "Plants: nothing, because it is a sample";
    let diff = "diff --git a/Makefile b/Makefile\n--- a/Makefile\n+++ b/Makefile\n@@ -1 +0,0 @@";
    let patch = |header: &str| format!("{header}\n\n{diff}\n-.DEFAULT_GOAL := help\n");
    let (sabotage, planted) = ("tests/sabotage/a.patch", "tests/nemesis/planted/a.patch");
    for (path, header) in [(sabotage, removes.as_str()), (planted, plants)] {
        let valid = patch(header);
        assert_accepts(check_patch, path, &valid);
        let stale_context = format!("{valid} a line that is gone\n");
        assert_rejects(check_patch, path, &stale_context);
        assert_rejects(check_patch, path, &valid.replace("help", "gone"));
        assert_rejects(check_patch, path, &valid.replacen("s: ", "d: ", 1));
        assert_rejects(check_patch, path, header);
    }
    let missing_test = patch(&removes.replace(test, "a_test_that_is_gone"));
    assert_rejects(check_patch, sabotage, &missing_test);
}
