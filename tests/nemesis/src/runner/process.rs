//! Plays each run in a process of its own.
//!
//! A fresh process has no state that an earlier run could have changed, so the run is deterministic.
//! The parent can also end a run that loops while virtual time stands still. The parent writes the
//! [`Case`] to the child's standard input, and the child writes the [`Report`] to its standard output.

use std::io::{self, Write as _};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use super::case::Case;
use crate::simulation::Report;

/// The argument that makes the nemesis call [`play_as_child`].
pub const CHILD_ARGUMENT: &str = "--child";

/// The default of [`Launcher::timeout`]. It leaves room for the slowest seeds on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(600);

/// Starts the processes in which runs are played.
#[derive(Debug, Clone)]
pub struct Launcher {
    /// The path of the nemesis's executable.
    pub program: PathBuf,
    /// The wall-clock time after which a run is killed and fails.
    pub timeout: Duration,
}

impl Launcher {
    /// Creates a launcher for the executable `program`, with the default timeout.
    pub fn new(program: impl Into<PathBuf>) -> Self {
        Self {
            program: program.into(),
            timeout: TIMEOUT,
        }
    }

    /// Plays `case` in a new process. If the process dies or takes too long, the report has a
    /// violation that says so.
    ///
    /// # Errors
    ///
    /// If the process cannot be started.
    pub fn play(&self, case: &Case) -> io::Result<Report> {
        // The parent owns the directory, so that a killed child leaves no files behind.
        let directory = tempfile::tempdir()?;
        let mut child = Command::new(&self.program)
            .arg(CHILD_ARGUMENT)
            .env("TMPDIR", directory.path())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()?;
        let (Some(mut input), Some(output)) = (child.stdin.take(), child.stdout.take()) else {
            unreachable!("both streams are piped");
        };
        input.write_all(&serde_json::to_vec(case)?)?;
        drop(input);
        let (sender, receiver) = mpsc::sync_channel(1);
        // The thread ends when the child exits or is killed.
        thread::spawn(move || drop(sender.send(io::read_to_string(output))));
        let Ok(text) = receiver.recv_timeout(self.timeout) else {
            child.kill()?;
            child.wait()?;
            let limit = self.timeout;
            return Ok(failed(format!("the run did not end within {limit:?}")));
        };
        let status = child.wait()?;
        let report = serde_json::from_str(&text?);
        Ok(report.unwrap_or_else(|_| failed(format!("the run ended with {status}"))))
    }
}

fn failed(violation: String) -> Report {
    Report {
        violations: vec![violation],
        ..Report::default()
    }
}

/// Plays the run that a [`Launcher`] has sent to this process.
///
/// # Errors
///
/// If the standard input does not hold a case, or the standard output is closed.
pub fn play_as_child() -> io::Result<()> {
    let case: Case = serde_json::from_str(&io::read_to_string(io::stdin())?)?;
    // This thread may already have seeded its hash maps from the operating system.
    let thread = thread::Builder::new().stack_size(16 << 20);
    let report = thread.spawn(|| case.play_here())?.join();
    let report = report.map_err(|_| io::Error::other("the run panicked"))?;
    io::stdout().write_all(&serde_json::to_vec(&report)?)
}
