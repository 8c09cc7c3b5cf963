//! A Linux namespace kept alive by a shell.
//!
//! The namespace's mounts and interfaces disappear when the shell exits. The shell exits when its
//! input pipe closes, so nothing is left on the machine however this process ends.

use std::process::Stdio;

use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, Lines};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};
use tokio::time::timeout;

use crate::limits::ROOM;

/// The kind of namespace.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Own {
    /// A mount namespace.
    Mounts,
    /// A network namespace.
    Network,
}

impl Own {
    const fn unshare(self) -> &'static [&'static str] {
        match self {
            Self::Mounts => &["--mount", "--propagation", "private"],
            Self::Network => &["--net"],
        }
    }

    const fn nsenter(self) -> (&'static str, &'static str) {
        match self {
            Self::Mounts => ("mount", "mnt"),
            Self::Network => ("net", "net"),
        }
    }
}

/// A namespace and the shell that keeps it alive.
#[derive(Debug)]
pub(super) struct Namespace {
    own: Own,
    pid: u32,
    stdin: ChildStdin,
    lines: Lines<BufReader<ChildStdout>>,
    // Dropping this kills the shell.
    _shell: Child,
}

impl Namespace {
    /// Creates a namespace. Fails with a description if this machine does not allow it.
    pub(super) async fn open(own: Own) -> Result<Self, String> {
        let mut shell = Command::new("unshare")
            .args(own.unshare())
            .arg("sh")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .kill_on_drop(true)
            .spawn()
            .map_err(|error| format!("cannot run unshare: {error}"))?;
        let pipes = shell.stdin.take().zip(shell.stdout.take());
        let (Some((stdin, stdout)), Some(pid)) = (pipes, shell.id()) else {
            return Err("cannot open pipes to the shell".to_owned());
        };
        let mut namespace = Self {
            own,
            pid,
            stdin,
            lines: BufReader::new(stdout).lines(),
            _shell: shell,
        };
        let entered = namespace.run("true").await;
        entered.map_err(|why| format!("cannot create a namespace ({why})"))?;
        Ok(namespace)
    }

    pub(super) const fn pid(&self) -> u32 {
        self.pid
    }

    /// Returns the wrapper command that runs a program in this namespace without forking.
    pub(super) fn prefix(&self) -> Vec<String> {
        let (flag, file) = self.own.nsenter();
        let namespace = format!("--{flag}=/proc/{}/ns/{file}", self.pid);
        vec!["nsenter".to_owned(), namespace, "--".to_owned()]
    }

    /// Runs a shell command in this namespace. Returns its output, or a description of the failure.
    pub(super) async fn run(&mut self, line: &str) -> Result<String, String> {
        let asked = format!("({line}) </dev/null 2>&1; s=$?; echo; echo \"=$s\"\n");
        let answer = async {
            let sent = self.stdin.write_all(asked.as_bytes()).await;
            sent.map_err(|_| "the shell has exited".to_owned())?;
            let mut said = Vec::new();
            loop {
                match self.lines.next_line().await {
                    Ok(Some(end)) if end.starts_with('=') => {
                        let text = said.join("\n").trim().to_owned();
                        return if end == "=0" {
                            Ok(text)
                        } else {
                            Err(format!("{line}: {text}"))
                        };
                    }
                    Ok(Some(other)) => said.push(other),
                    Ok(None) | Err(_) => return Err("the shell has exited".to_owned()),
                }
            }
        };
        let late = || format!("{line}: timed out after {} s", ROOM.as_secs());
        timeout(ROOM, answer).await.unwrap_or_else(|_| Err(late()))
    }
}
