//! Writes the log to standard error, in a way that can neither block nor panic a node.
//!
//! A subscriber that writes directly blocks the runtime's threads once a log collector stalls, and
//! panics if the disk is full. This module puts the lines in a bounded queue, from which a
//! dedicated thread writes them. They are dropped while the queue is full or the output fails, and
//! the log reports their number when it continues.
//!
//! If standard error is systemd's journal, each line has the priority of its level.
//!
//! ```no_run
//! let _log = quicraft_admin::logging::start("info");
//! ```

mod journal;

use std::backtrace::{Backtrace, BacktraceStatus};
use std::fmt::Display;
use std::io::{self, Write};
use std::panic::{self, PanicHookInfo};
use std::sync::{Arc, Mutex, OnceLock, mpsc};
use std::time::Duration;
use std::{env, thread};

use quicraft_transport::internal::lock;
use quicraft_transport::internal::redacted::escape;
use quicraft_transport::internal::task::message_of;
use tracing::Level;
use tracing_appender::non_blocking::{ErrorCounter, NonBlocking, NonBlockingBuilder, WorkerGuard};
use tracing_subscriber::filter::{ParseError, Targets};
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;

use self::journal::Prioritized;

/// The number of lines that can wait to be written: 8,192.
const QUEUED_LINES_MAX: usize = 8_192;

/// How long closing the log waits for the queued lines to be written: 1 s.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// The thread that writes the log. It is global, because a subcommand exits the process without dropping
/// the [`Log`].
static WRITER: Mutex<Option<WorkerGuard>> = Mutex::new(None);

/// The log of this process, from [`start`]. Keep it until `main` returns. Dropping it ends the log, and
/// waits up to 1 s for the queued lines.
#[derive(Debug)]
#[must_use = "the log ends when this value is dropped"]
pub struct Log {
    queue: NonBlocking,
    /// Whether this is the process's first log, which has installed the subscriber.
    is_first: bool,
}

impl Log {
    /// Writes `text` and a line break after the lines logged so far, whatever the filter is. Use this
    /// instead of `eprintln!`, for example for the error with which the process exits. In the journal,
    /// the line counts as an error.
    pub fn write_line(&self, text: impl Display) {
        let priority = journal::prefix(Level::ERROR);
        push_line(&self.queue, format_args!("{priority}{text}"));
    }
}

impl Drop for Log {
    fn drop(&mut self) {
        if self.is_first {
            finish();
        }
    }
}

/// Installs the global `tracing` subscriber, and a panic hook that logs panics instead of printing them.
///
/// `default_filter` selects the events, in the syntax of [`Targets`]. The variable `RUST_LOG` replaces that
/// filter if it has a level for all targets, and is otherwise added to it. If the process already has a
/// subscriber, that one stays in use.
///
/// # Panics
///
/// If the system cannot create a thread.
pub fn start(default_filter: &str) -> Log {
    static QUEUE: OnceLock<NonBlocking> = OnceLock::new();
    let mut is_first = false;
    let queue = QUEUE.get_or_init(|| {
        is_first = true;
        install(default_filter)
    });
    Log {
        queue: queue.clone(),
        is_first,
    }
}

fn install(default_filter: &str) -> NonBlocking {
    let (queue, writer) = start_writer(io::stderr(), QUEUED_LINES_MAX);
    *lock(&WRITER) = Some(writer);
    let chosen = env::var("RUST_LOG").unwrap_or_default();
    let filter = choose_filter(default_filter, &chosen).unwrap_or_else(|error| {
        push_line(&queue, format_args!("the log filter is invalid: {error}"));
        let fallback = Targets::new().with_default(Level::INFO);
        default_filter.parse().unwrap_or(fallback)
    });
    let lines = tracing_subscriber::fmt::layer()
        .with_writer(Prioritized(queue.clone()))
        .with_ansi(false);
    let subscriber = tracing_subscriber::registry().with(lines).with(filter);
    let is_installed = subscriber.try_init().is_ok();
    // Install the hook only if panics unwind. A panic that aborts the process leaves no time to
    // write the queued lines.
    if is_installed && cfg!(panic = "unwind") {
        let queue = queue.clone();
        let previous = panic::take_hook();
        panic::set_hook(Box::new(move |info| {
            let has_ended = lock(&WRITER).is_none();
            if has_ended {
                previous(info);
            } else {
                log_panic(&queue, info);
            }
        }));
    }
    queue
}

/// Returns `chosen` if it has a default level, and otherwise adds it to `default_filter`. A
/// misspelt level is parsed as a target name, and must not disable logging for all other targets.
fn choose_filter(default_filter: &str, chosen: &str) -> Result<Targets, ParseError> {
    // `Targets` would read an empty part as the level `error` for all targets.
    let parts: Vec<_> = chosen
        .split(',')
        .map(str::trim)
        .filter(|part| !part.is_empty())
        .collect();
    if parts.is_empty() {
        return default_filter.parse();
    }
    let chosen: Targets = parts.join(",").parse()?;
    if chosen.default_level().is_some() {
        return Ok(chosen);
    }
    Ok(default_filter.parse::<Targets>()?.with_targets(chosen))
}

/// Ends the log like dropping the [`Log`] does.
pub(crate) fn finish() {
    let writer = lock(&WRITER).take();
    if let Some(writer) = writer {
        stop_writer(writer);
    }
}

fn start_writer(
    output: impl Write + Send + 'static,
    lines_max: usize,
) -> (NonBlocking, WorkerGuard) {
    let overflow = Arc::new(OnceLock::new());
    let (queue, writer) = NonBlockingBuilder::default()
        .buffered_lines_limit(lines_max)
        .thread_name("quicraft-text")
        .finish(Output {
            output,
            overflow: Arc::clone(&overflow),
            failed: 0,
            reported: 0,
        });
    overflow.get_or_init(|| queue.error_counter());
    (queue, writer)
}

fn stop_writer(writer: WorkerGuard) {
    // Drop the guard on another thread, because that can block. If the queue is full, the guard
    // prints a message to standard output, which may have stalled too.
    let (done_sender, done) = mpsc::sync_channel::<()>(0);
    let stopping = thread::Builder::new().spawn(move || {
        drop(writer);
        drop(done_sender);
    });
    if stopping.is_ok() {
        // Nothing is ever sent, so the wait ends when the sender is dropped or the time is up.
        let _disconnected_or_late = done.recv_timeout(FLUSH_TIMEOUT);
    }
}

fn push_line(queue: &NonBlocking, text: impl Display) {
    // The write never fails. If the queue is full, it drops the line and counts it.
    drop(queue.clone().write_all(format!("{text}\n").as_bytes()));
}

/// Logs a panic as an error, or as plain text if the filter would discard that. openraft reports the panic
/// of a group without any details, so this may be the only trace of the cause.
fn log_panic(queue: &NonBlocking, info: &PanicHookInfo<'_>) {
    let thread = thread::current();
    let name = thread.name().unwrap_or("unnamed");
    if tracing::enabled!(target: "quicraft::panic", Level::ERROR) {
        tracing::error!(
            target: "quicraft::panic",
            thread = name,
            place = info.location().map(tracing::field::display),
            message_of_panic = message_of(info.payload()),
            "panicked"
        );
    } else {
        push_line(queue, escape(&format!("thread '{name}' {info}")));
    }
    let backtrace = Backtrace::capture();
    if backtrace.status() == BacktraceStatus::Captured {
        push_line(queue, backtrace);
    }
}

/// The destination of the queued lines. It reports the lines that were dropped.
struct Output<W> {
    output: W,
    /// The number of lines that did not fit in the queue.
    overflow: Arc<OnceLock<ErrorCounter>>,
    /// The number of lines that could not be written.
    failed: usize,
    /// The number of dropped lines, of either kind, that have been reported.
    reported: usize,
}

impl<W: Write> Write for Output<W> {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        if self.output.write_all(line).is_err() {
            self.failed += 1;
        }
        Ok(line.len())
    }

    /// Reports the dropped lines. The thread calls this whenever it has emptied the queue.
    fn flush(&mut self) -> io::Result<()> {
        let dropped = self.failed + self.overflow.get().map_or(0, ErrorCounter::dropped_lines);
        debug_assert!(
            dropped >= self.reported,
            "the counts of dropped lines only grow"
        );
        let unreported = dropped - self.reported;
        if unreported > 0 {
            let priority = journal::prefix(Level::WARN);
            let line =
                format!("{priority}dropped {unreported} log lines that could not be written\n");
            if self.output.write_all(line.as_bytes()).is_ok() {
                self.reported = dropped;
            }
        }
        // Never return an error. The writer thread would print it to standard error, and panic if
        // printing failed too.
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead as _, BufReader, Read as _};

    use super::*;

    /// More than a pipe can hold.
    const LONG_LINE_BYTES: usize = 1 << 21;

    /// Returns a queue for two lines whose thread is blocked, and the other end of its pipe.
    fn stalled() -> (NonBlocking, WorkerGuard, io::PipeReader) {
        let (mut reader, output) = io::pipe().unwrap();
        let (queue, writer) = start_writer(output, 2);
        push_line(&queue, "a".repeat(LONG_LINE_BYTES));
        reader.read_exact(&mut [0]).unwrap();
        for line in ["b", "c", "d", "e"] {
            push_line(&queue, line);
        }
        (queue, writer, reader)
    }

    #[test]
    fn lines_beyond_the_limit_are_dropped_and_counted_while_the_reader_stalls() {
        let (queue, _writer, reader) = stalled();
        let mut lines = BufReader::new(reader).lines().map(Result::unwrap).skip(1);
        for expected in ["b", "c", "dropped 2 log lines that could not be written"] {
            assert_eq!(lines.next().unwrap(), expected);
        }
        push_line(&queue, "later");
        assert_eq!(lines.next().unwrap(), "later");
    }

    #[test]
    fn chosen_filter_replaces_the_default_only_if_it_has_a_level_for_all_targets() {
        let enables = |chosen, target| {
            let filter = choose_filter("info,openraft=off", chosen).unwrap();
            filter.would_enable(target, &Level::INFO)
        };
        assert!(enables("", "quicraft") && !enables("", "openraft"));
        assert!(enables("warning", "quicraft") && !enables("warn", "quicraft"));
        assert!(enables("openraft=info", "quicraft") && enables("openraft=info", "openraft"));
        choose_filter("info", "openraft=loud").unwrap_err();
    }

    #[test]
    fn stray_commas_and_spaces_do_not_change_the_filter() {
        let filter = |chosen| choose_filter("info", chosen).unwrap();
        for chosen in [",app=off", "app=off,", " app=off , "] {
            assert_eq!(filter(chosen), filter("app=off"), "{chosen:?}");
        }
        assert_eq!(filter(" ,"), filter(""));
    }

    #[test]
    fn end_of_the_log_writes_the_queued_lines() {
        let (reader, output) = io::pipe().unwrap();
        let (queue, writer) = start_writer(output, 2);
        push_line(&queue, "last");
        stop_writer(writer);
        assert_eq!(io::read_to_string(reader).unwrap(), "last\n");
    }

    #[test]
    fn lines_that_a_full_disk_has_refused_are_reported_later() {
        let mut room = [0; 64];
        let mut output = Output {
            output: &mut [][..],
            overflow: Arc::default(),
            failed: 0,
            reported: 0,
        };
        output.write_all(b"lost\n").unwrap();
        output.flush().unwrap();
        output.output = &mut room;
        output.flush().unwrap();
        assert!(room.starts_with(b"dropped 1 log lines"));
    }
}
