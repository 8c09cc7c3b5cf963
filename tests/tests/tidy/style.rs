//! Checks the style rules in CONTRIBUTING.md that apply to every file.

use crate::rule::{assert_accepts, assert_rejects, assert_tree_passes, at};
use crate::source::Source;

/// Checks that a Rust file starts with a comment that describes its purpose.
fn missing_header(source: &Source) -> Vec<String> {
    let first = source.text.lines().next().unwrap_or("");
    if !source.is_rust()
        || first
            .strip_prefix("//! ")
            .is_some_and(|text| text.len() > 20)
    {
        return Vec::new();
    }
    vec![at(
        source,
        1,
        "a file must start with `//!` and a sentence that describes its purpose",
    )]
}

#[test]
fn every_file_starts_with_a_module_comment() {
    let rule = missing_header;
    assert_tree_passes(rule);
    assert_rejects(
        rule,
        "certs/src/a.rs",
        "use std::fs;\n//! Reads files from the disk.",
    );
    assert_rejects(rule, "certs/src/a.rs", "//! Placeholder.");
    assert_rejects(rule, "certs/src/a.rs", "");
    assert_accepts(rule, "certs/src/a.rs", "//! Reads files from the disk.");
    assert_accepts(rule, "Makefile", "help:");
}

/// Reports markers of unfinished work. They are assembled from parts so that this file passes.
fn unfinished_markers(source: &Source) -> Vec<String> {
    let marks = [
        ["TO", "DO"],
        ["FIX", "ME"],
        ["X", "XX"],
        ["unimple", "mented!"],
    ]
    .map(|parts| parts.concat());
    let found = source.lines().filter(|(_, line)| {
        let stands_alone = |mark: &String| {
            line.match_indices(mark.as_str()).any(|(start, _)| {
                let ends = [
                    line[..start].chars().next_back(),
                    line[start + mark.len()..].chars().next(),
                ];
                !ends.into_iter().flatten().any(char::is_alphanumeric)
            })
        };
        marks.iter().any(stands_alone)
    });
    found
        .map(|(line, _)| {
            at(
                source,
                line,
                "finish this work or report it to the maintainers instead of leaving a marker",
            )
        })
        .collect()
}

#[test]
fn no_unfinished_work_markers_are_committed() {
    assert_tree_passes(unfinished_markers);
    assert_rejects(
        unfinished_markers,
        "certs/src/a.rs",
        &format!("// {}: later", ["TO", "DO"].concat()),
    );
    assert_rejects(
        unfinished_markers,
        "README.md",
        &format!("({})", ["FIX", "ME"].concat()),
    );
    assert_accepts(unfinished_markers, "certs/src/a.rs", "let mastodon = 1;");
}

/// Reports absolute paths that are specific to a developer's machine.
fn machine_paths(source: &Source) -> Vec<String> {
    let roots = ["work", "root", "home", "tmp", "Users"];
    let found = source.lines().filter(|(_, line)| {
        roots.iter().any(|root| {
            let path = format!("/{root}/");
            line.match_indices(&path).any(|(start, _)| {
                let before = line[..start].chars().next_back();
                // After a word, the match is in the middle of another path or a URL.
                before.is_none_or(|c| !(c.is_alphanumeric() || "._-}*".contains(c)))
            })
        })
    });
    found
        .map(|(line, _)| at(source, line, "this path is specific to one machine"))
        .collect()
}

#[test]
fn no_machine_specific_path_is_committed() {
    let path = |root: &str| format!("cd /{root}/quicraft");
    assert_tree_passes(machine_paths);
    assert_rejects(machine_paths, "README.md", &path("home"));
    assert_rejects(machine_paths, "Makefile", &path("tmp"));
    assert_accepts(
        machine_paths,
        "README.md",
        "https://example.org/work/page and target/tmp/a",
    );
}

/// Reports generic file and directory names, which tend to collect unrelated code.
fn generic_names(source: &Source) -> Vec<String> {
    let generic = ["utils", "util", "helpers", "helper", "common", "misc"];
    let parts = source.path.trim_end_matches(".rs").split('/');
    let found = parts.filter(|part| source.is_rust() && generic.contains(part));
    found
        .map(|part| at(source, 1, &format!("the name `{part}` is too generic")))
        .collect()
}

#[test]
fn files_and_directories_have_descriptive_names() {
    assert_tree_passes(generic_names);
    assert_rejects(generic_names, "certs/src/utils.rs", "");
    assert_rejects(generic_names, "tests/tests/common/mod.rs", "");
    assert_accepts(generic_names, "certs/src/clock.rs", "");
}
