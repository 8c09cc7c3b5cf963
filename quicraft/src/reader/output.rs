//! The output of a subcommand that prints users' data.
//!
//! JSON allows some characters that a terminal interprets, and an application may write its own JSON.
//! All output is therefore escaped here, in a form that keeps the meaning of a JSON string.

use std::io::{self, Write};
use std::mem;

/// A writer that escapes the characters that a terminal would interpret, and notices a closed pipe.
pub(super) struct Output<W> {
    inner: W,
    /// The first bytes of a character that the next write completes.
    incomplete: Vec<u8>,
    /// Whether the reader has gone. The application may wrap or replace the error that shows this.
    is_closed: bool,
}

impl<W: Write> Output<W> {
    pub(super) const fn new(inner: W) -> Self {
        Self {
            inner,
            incomplete: Vec::new(),
            is_closed: false,
        }
    }

    pub(super) const fn is_closed(&self) -> bool {
        self.is_closed
    }

    fn write_bytes(&mut self, bytes: &[u8]) -> io::Result<()> {
        let mut chunks = bytes.utf8_chunks().peekable();
        while let Some(chunk) = chunks.next() {
            self.write_text(chunk.valid())?;
            if chunks.peek().is_none() {
                self.incomplete = chunk.invalid().to_vec();
            } else {
                self.write_text("\u{fffd}")?;
            }
        }
        Ok(())
    }

    fn write_text(&mut self, text: &str) -> io::Result<()> {
        let mut start = 0;
        for (position, letter) in text.char_indices() {
            if needs_escape(letter) {
                self.inner.write_all(&text.as_bytes()[start..position])?;
                write!(self.inner, "\\u{:04x}", u32::from(letter))?;
                start = position + letter.len_utf8();
            }
        }
        self.inner.write_all(&text.as_bytes()[start..])
    }

    fn record(&mut self, result: io::Result<()>) -> io::Result<()> {
        result.inspect_err(|error| self.is_closed |= error.kind() == io::ErrorKind::BrokenPipe)
    }
}

/// Returns whether `letter` controls a terminal, ends a line or changes the direction of the text.
/// Valid JSON has a line feed or a tab only between its values.
fn needs_escape(letter: char) -> bool {
    match letter {
        '\n' | '\t' => false,
        '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}' => {
            true
        }
        _ => letter.is_control(),
    }
}

impl<W: Write> Write for Output<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = if self.incomplete.is_empty() {
            self.write_bytes(bytes)
        } else {
            let mut joined = mem::take(&mut self.incomplete);
            joined.extend_from_slice(bytes);
            self.write_bytes(&joined)
        };
        self.record(written)?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        let flushed = self.inner.flush();
        self.record(flushed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_characters_are_escaped_however_the_writes_are_split() {
        let text = "é😀\u{1b}[2J\u{7f}\u{9b}\r\u{202e}".as_bytes();
        let bytes = [text, b"\x9b\xe2\x80!\n"].concat();
        for size in 1..=bytes.len() {
            let mut output = Output::new(Vec::new());
            for part in bytes.chunks(size) {
                output.write_all(part).unwrap();
            }
            assert_eq!(
                String::from_utf8(output.inner).unwrap(),
                "é😀\\u001b[2J\\u007f\\u009b\\u000d\\u202e\u{fffd}\u{fffd}!\n"
            );
        }
    }
}
