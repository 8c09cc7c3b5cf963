//! Keeps the application's data out of the errors that operators see.
//!
//! Errors become text in many places, including inside openraft, and that text reaches health
//! reports, peers and unauthenticated routes. [`Redacted`] is therefore safe in all of them, and
//! the log and the calling program have to ask for its details.

use std::error::Error;
use std::fmt;

/// An error whose details may quote a command, a state or a response.
///
/// `Display` shows only the summary, and the error has no source. `Debug`, the alternate format
/// `{:#}` and [`Redacted::reveal`] also show the details, with control characters escaped, so that
/// they cannot forge a line in a log.
///
/// The storage crate wraps the errors and the panics of a state machine in this type, unless they
/// already have it. Return one yourself to choose the summary that the cluster's status shows.
///
/// ```
/// use quicraft_transport::Redacted;
///
/// let error = Redacted::new("an index is damaged", "no row for ann@example.com");
/// assert_eq!(error.to_string(), "an index is damaged (the node's log has the details)");
/// assert_eq!(format!("{error:#}"), "an index is damaged: no row for ann@example.com");
/// ```
#[derive(Clone)]
pub struct Redacted {
    summary: String,
    details: Option<String>,
}

impl Redacted {
    /// Creates an error from a `summary` that anyone may read, and `details` that are private.
    pub fn new(summary: impl Into<String>, details: impl fmt::Display) -> Self {
        Self {
            summary: summary.into(),
            details: Some(escape(&details.to_string())),
        }
    }

    /// Creates an error whose whole text anyone may read.
    pub fn public(text: impl Into<String>) -> Self {
        Self {
            summary: text.into(),
            details: None,
        }
    }

    /// Formats `error` and its sources on one line, including the details of any [`Redacted`] among
    /// them. Use the result only in the log, or return it to the calling program.
    pub fn reveal(error: &dyn Error) -> String {
        let mut text = format!("{error:#}");
        let mut next = error.source();
        while let Some(source) = next {
            // Some errors already show their sources.
            let part = format!("{source:#}");
            if !text.contains(&part) {
                text = format!("{text}: {part}");
            }
            next = source.source();
        }
        escape(&text)
    }
}

impl fmt::Display for Redacted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let summary = &self.summary;
        match &self.details {
            None => f.write_str(summary),
            Some(details) if f.alternate() => write!(f, "{summary}: {details}"),
            Some(_) => write!(f, "{summary} (the node's log has the details)"),
        }
    }
}

/// `unwrap` and a `main` function that fails use `Debug`, and both report to the calling program.
impl fmt::Debug for Redacted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self:#}")
    }
}

impl Error for Redacted {}

/// Replaces the control characters and the line separators in `text` with escape sequences.
pub fn escape(text: &str) -> String {
    let mut line = String::with_capacity(text.len());
    for letter in text.chars() {
        if letter.is_control() || matches!(letter, '\u{2028}' | '\u{2029}') {
            line.extend(letter.escape_default());
        } else {
            line.push(letter);
        }
    }
    line
}

#[cfg(test)]
mod tests {
    use std::io;
    use std::sync::Arc;

    use super::*;

    #[derive(Debug, thiserror::Error)]
    #[error("cannot save")]
    struct Outer(#[source] Arc<io::Error>);

    #[test]
    fn details_of_a_source_are_shown_only_on_request_and_on_one_line() {
        let redacted = Redacted::new("it panicked", "é\n<0>forged\r\u{1b}\u{2028}");
        let error = Outer(Arc::new(io::Error::other(redacted)));
        let source = error.source().unwrap();
        assert_eq!(
            source.to_string(),
            "it panicked (the node's log has the details)"
        );
        assert!(source.source().is_none());
        assert_eq!(
            Redacted::reveal(&error),
            r"cannot save: it panicked: é\n<0>forged\r\u{1b}\u{2028}"
        );
    }
}
