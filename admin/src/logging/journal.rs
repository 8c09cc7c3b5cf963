//! Gives each line the priority of its level, if standard error is systemd's journal.

use std::io::{self, Write};
use std::sync::LazyLock;

use tracing::{Level, Metadata};
use tracing_appender::non_blocking::NonBlocking;
use tracing_subscriber::fmt::MakeWriter;

static IS_JOURNAL: LazyLock<bool> = LazyLock::new(|| is_journal().unwrap_or(false));

/// Returns the text with which a line of this `level` begins. The journal removes it.
pub(super) fn prefix(level: Level) -> &'static str {
    if !*IS_JOURNAL {
        return "";
    }
    match level {
        Level::ERROR => "<3>",
        Level::WARN => "<4>",
        Level::INFO => "<6>",
        _ => "<7>",
    }
}

/// Checks whether standard error is the stream that systemd names in `JOURNAL_STREAM`. It is not
/// enough that the variable is set, because a process with redirected output also inherits it.
#[cfg(unix)]
fn is_journal() -> Option<bool> {
    use std::os::fd::AsFd as _;
    use std::os::unix::fs::MetadataExt as _;

    let journal = std::env::var("JOURNAL_STREAM").ok()?;
    let stderr = io::stderr().as_fd().try_clone_to_owned().ok()?;
    let stderr = std::fs::File::from(stderr).metadata().ok()?;
    Some(journal == format!("{}:{}", stderr.dev(), stderr.ino()))
}

#[cfg(not(unix))]
const fn is_journal() -> Option<bool> {
    None
}

/// The queue of the log, for lines that need their [prefix].
pub(super) struct Prioritized(pub(super) NonBlocking);

impl MakeWriter<'_> for Prioritized {
    type Writer = Line;

    fn make_writer(&self) -> Line {
        Line {
            queue: self.0.clone(),
            prefix: "",
        }
    }

    fn make_writer_for(&self, event: &Metadata<'_>) -> Line {
        Line {
            queue: self.0.clone(),
            prefix: prefix(*event.level()),
        }
    }
}

/// The writer for one event. The subscriber writes the whole event in a single `write` call.
pub(super) struct Line {
    queue: NonBlocking,
    prefix: &'static str,
}

impl Write for Line {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        // The queue must accept or drop the prefix together with its line.
        let prefixed = [self.prefix.as_bytes(), line].concat();
        self.queue.write_all(&prefixed)?;
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.queue.flush()
    }
}
