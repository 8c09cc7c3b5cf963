//! Sends signals to terminate or pause a process. A pause always ends when this process exits.
//!
//! The signals are sent through `sh`, because sending them directly would need unsafe code.

use std::process::Stdio;

use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::process::{Child, Command};
use tokio::time::{Instant, timeout};

use crate::error::ClusterError;
use crate::limits::SIGNAL;

/// A script that stops the process, prints a line, waits for its standard input to close, and
/// resumes the process. It ignores terminal signals because it must survive to send SIGCONT.
const PAUSE: &str =
    r#"trap '' INT TERM HUP; kill -STOP "$0" || exit 1; echo; read -r _; kill -CONT "$0""#;

/// Sends SIGTERM to request a graceful shutdown.
///
/// # Errors
///
/// Returns [`ClusterError::System`] or [`ClusterError::NotInTime`] if the signal cannot be sent.
pub async fn terminate(pid: u32) -> Result<(), ClusterError> {
    let mut shell = shell(r#"kill -TERM "$0""#, pid)?;
    ended(&mut shell, "SIGTERM to be sent", pid).await
}

/// A guard for a process paused with SIGSTOP. The process resumes when the guard is dropped or when
/// this process exits for any reason.
#[derive(Debug)]
pub struct Pause {
    shell: Child,
    pid: u32,
}

impl Pause {
    /// Pauses the process `pid`. The signal has been sent by the time this returns.
    ///
    /// # Errors
    ///
    /// Returns [`ClusterError::System`] or [`ClusterError::NotInTime`] if the signal cannot be
    /// sent.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the process resumes.
    pub async fn begin(pid: u32) -> Result<Self, ClusterError> {
        let mut shell = shell(PAUSE, pid)?;
        let mut line = String::new();
        if let Some(said) = shell.stdout.take() {
            let said = timeout(SIGNAL, BufReader::new(said).read_line(&mut line)).await;
            said.map_err(|_| late("SIGSTOP to be sent", pid))?
                .map_err(refused)?;
        }
        if line.is_empty() {
            return Err(refused(std::io::Error::other("there is no such process")));
        }
        Ok(Self { shell, pid })
    }

    /// Resumes the process with SIGCONT if it still exists. Returns the time at which the shell
    /// exited, just after sending the signal.
    ///
    /// # Errors
    ///
    /// Returns [`ClusterError::System`] or [`ClusterError::NotInTime`] if the shell does not exit.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the process resumes.
    pub async fn end(mut self) -> Result<Instant, ClusterError> {
        drop(self.shell.stdin.take());
        let ended = timeout(SIGNAL, self.shell.wait()).await;
        // Ignore the shell's exit status: it is not an error if the process has already exited.
        ended
            .map_err(|_| late("SIGCONT to be sent", self.pid))?
            .map_err(refused)?;
        Ok(Instant::now())
    }
}

fn shell(script: &str, pid: u32) -> Result<Child, ClusterError> {
    Command::new("sh")
        .args(["-c", script])
        .arg(pid.to_string())
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .map_err(refused)
}

async fn ended(shell: &mut Child, what: &'static str, pid: u32) -> Result<(), ClusterError> {
    let status = timeout(SIGNAL, shell.wait())
        .await
        .map_err(|_| late(what, pid))?
        .map_err(refused)?;
    if status.success() {
        Ok(())
    } else {
        Err(refused(std::io::Error::other("there is no such process")))
    }
}

const fn refused(source: std::io::Error) -> ClusterError {
    ClusterError::System {
        what: "to send a signal to a node",
        source,
    }
}

fn late(what: &'static str, pid: u32) -> ClusterError {
    ClusterError::NotInTime {
        what,
        limit: SIGNAL,
        missing: format!("process {pid}"),
    }
}
