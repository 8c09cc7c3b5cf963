//! Parses the text that nodes report. No other module of the diagnosis looks inside that text.
//!
//! Nodes send their errors as sentences. These contain the messages of the application and
//! of the operating system, so they have no typed form.

/// The longest quotation of an error's cause, in characters.
const QUOTE_MAX: usize = 110;

/// The longest quotation of an error that the operator must see in full, in characters.
const FULL_QUOTE_MAX: usize = 600;

/// The separator between the cause of an error and its details or its remedy.
const CLAUSE_SEPARATOR: &str = "; ";

/// An error message from a node.
#[derive(Clone, Copy, Debug)]
pub(super) struct ReportedError<'a>(pub(super) &'a str);

impl ReportedError<'_> {
    /// Returns the start of the first clause, which fits into another sentence.
    pub(super) fn cause(self) -> String {
        let Self(text) = self;
        let cause = match text.split_once(CLAUSE_SEPARATOR) {
            Some((cause, _remedy)) => cause,
            None => text,
        };
        on_one_line(cause, QUOTE_MAX)
    }

    /// Returns all clauses. Use this if the error is the only clue to the remedy.
    pub(super) fn in_full(self) -> String {
        on_one_line(self.0, FULL_QUOTE_MAX)
    }

    /// Returns whether the error is about a certificate whose validity begins in the future.
    pub(super) fn is_not_valid_yet(self) -> bool {
        self.0.contains("not valid yet")
    }
}

fn on_one_line(text: &str, chars_max: usize) -> String {
    let line = text.split_whitespace().collect::<Vec<_>>().join(" ");
    match line.char_indices().nth(chars_max) {
        Some((end, _)) => format!("{}...", &line[..end]),
        None => line,
    }
}
