//! Checks the design rules, the style rules and the documentation by reading the source files.
//!
//! Rules that cargo, the compiler or clippy can enforce are not repeated here. The `clippy.toml`
//! files list the functions that must not be called.

mod imports;
mod layers;
mod metrics;
mod pages;
mod protocol;
mod sabotages;
mod security;
mod source;
mod style;

/// Fails with a list of the violations, if there are any.
#[track_caller]
fn assert_none(violations: impl IntoIterator<Item = String>) {
    let violations = Vec::from_iter(violations);
    assert!(violations.is_empty(), "\n{}\n", violations.join("\n"));
}
