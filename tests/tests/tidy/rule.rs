//! Applies a rule to the repository, which must pass, and to samples that must pass or fail.

use crate::source::{Source, tree};

/// A function that returns a message for each violation in a file.
pub(crate) type Rule = fn(&Source) -> Vec<String>;

/// Formats a violation with its file and line number.
pub(crate) fn at(source: &Source, line: usize, what: &str) -> String {
    format!("{}:{line}: {what}", source.path)
}

/// Asserts that no file in the repository violates the rule.
#[track_caller]
pub(crate) fn assert_tree_passes(rule: Rule) {
    let findings: Vec<_> = tree().iter().flat_map(rule).collect();
    assert!(findings.is_empty(), "\n{}\n", findings.join("\n"));
}

/// Asserts that the rule reports a violation in the sample `text`.
#[track_caller]
pub(crate) fn assert_rejects(rule: Rule, path: &str, text: &str) {
    let findings = rule(&Source::new(path, text));
    assert!(
        !findings.is_empty(),
        "no violation was reported in {path}:\n{text}"
    );
}

/// Asserts that the rule reports no violation in the sample `text`.
#[track_caller]
pub(crate) fn assert_accepts(rule: Rule, path: &str, text: &str) {
    let findings = rule(&Source::new(path, text));
    assert!(findings.is_empty(), "\n{}\n", findings.join("\n"));
}
