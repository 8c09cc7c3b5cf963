//! Checks the design rules, the style rules and the documentation by reading the source files.
//!
//! A rule is a function that returns the violations in one file. Its test applies it to the whole
//! repository, and also to samples that violate it, so that a rule that no longer detects anything
//! fails too. Rules that the compiler or clippy already enforce are not repeated here.

mod documents;
mod metrics;
mod monitoring;
mod pages;
mod protocol;
mod rule;
mod sabotages;
mod source;
mod style;
mod walls;
