//! The text that operators read and type.

use std::error::Error;
use std::io::{self, BufRead as _, Read as _};
use std::time::Duration;

/// Formats an error and its chain of sources on one line, skipping any source whose text is already
/// included.
pub fn one_line(error: &dyn Error) -> String {
    let mut line = error.to_string();
    let mut source = error.source();
    while let Some(error) = source {
        let text = error.to_string();
        if !line.contains(&text) {
            line = format!("{line}: {text}");
        }
        source = error.source();
    }
    line.split_whitespace().collect::<Vec<_>>().join(" ")
}

/// Converts a duration to milliseconds, saturating at `u64::MAX`.
pub fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

/// Asks the operator to type `yes`, and blocks until a line has been read. The end of the input
/// counts as a refusal.
#[expect(clippy::print_stderr, reason = "this is a command's prompt")]
pub fn confirm() -> bool {
    eprintln!("Type yes to continue:");
    let mut line = String::new();
    let bytes_max = 64;
    let read = io::stdin().lock().take(bytes_max).read_line(&mut line);
    read.is_ok() && line.trim() == "yes"
}
