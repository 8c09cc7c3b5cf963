//! Checks that the patches in `tests/sabotage` and `tests/nemesis/planted` still apply, and have
//! the header that `tests/sabotage/run` reads. Only `make sabotage` checks that the named test
//! actually catches the patch.

use std::process::Command;

use crate::assert_none;
use crate::source::{Source, has_function, repo_root, tree};

/// Returns the patches in `directory`.
fn patches(directory: &str) -> Vec<&'static Source> {
    let inside = tree().iter().filter(|it| it.path.starts_with(directory));
    let patches: Vec<_> = inside.filter(|it| it.path.ends_with(".patch")).collect();
    assert!(!patches.is_empty(), "{directory} has no patches");
    patches
}

/// Returns the rest of the header line that starts with `name`.
fn field<'a>(patch: &'a Source, name: &str) -> Option<&'a str> {
    let (header, _) = patch.text.split_once("\ndiff --git ")?;
    header.lines().find_map(|line| line.strip_prefix(name))
}

#[test]
fn patches_have_a_description_and_still_apply() {
    let mut wrong = Vec::new();
    for (directory, description) in [
        ("tests/sabotage/", "Removes: "),
        ("tests/nemesis/planted/", "Plants: "),
    ] {
        for patch in patches(directory) {
            if field(patch, description).is_none() {
                wrong.push(patch.at(1, &format!("`{description}` is missing")));
            }
            let git = Command::new("git")
                .args(["apply", "--check", &patch.path])
                .current_dir(repo_root())
                .output()
                .expect("cannot run git");
            if !git.status.success() {
                wrong.push(patch.at(1, &String::from_utf8_lossy(&git.stderr)));
            }
        }
    }
    assert_none(wrong);
}

#[test]
fn every_sabotage_patch_names_an_existing_test() {
    let stale = patches("tests/sabotage/").into_iter().filter(|patch| {
        let test = field(patch, "Caught by: cargo test --locked ")
            .and_then(|command| command.rsplit_once(" -- --exact "))
            .and_then(|(_, test)| test.rsplit("::").next());
        !test.is_some_and(has_function) && !patch.path.ends_with("/switch.patch")
    });
    assert_none(stale.map(|patch| patch.at(2, "`Caught by:` must name one existing test")));
}
