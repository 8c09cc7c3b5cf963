//! Runs part of a benchmark in a child process, whose memory can then be measured on its own.
//!
//! The child reports to its parent with lines of JSON on its standard output.

use std::path::Path;
use std::process::Stdio;
use std::sync::Arc;

use quicraft_certs::{CredentialFiles, CredentialSettings, CredentialStore, Credentials};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncBufReadExt, BufReader, Lines};
use tokio::process::{ChildStdout, Command};
use tokio::time::timeout;

use crate::{Failure, LIMIT};

/// A child process. Dropping this kills the process.
pub(crate) struct Child {
    process: tokio::process::Child,
    lines: Lines<BufReader<ChildStdout>>,
}

impl Child {
    /// Starts this executable with `arguments`.
    pub(crate) fn start(arguments: &[&str]) -> Result<Self, Failure> {
        let mut process = Command::new(std::env::current_exe()?)
            .args(arguments)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .kill_on_drop(true)
            .spawn()?;
        let stdout = process.stdout.take().ok_or("no standard output")?;
        let lines = BufReader::new(stdout).lines();
        Ok(Self { process, lines })
    }

    pub(crate) fn pid(&self) -> Result<u32, Failure> {
        Ok(self.process.id().ok_or("a child process exited early")?)
    }

    /// Waits for the next value that the child passes to [`send`].
    pub(crate) async fn receive<T: DeserializeOwned>(&mut self) -> Result<T, Failure> {
        let line = timeout(LIMIT, self.lines.next_line()).await??;
        Ok(serde_json::from_str(
            &line.ok_or("a child process exited early")?,
        )?)
    }
}

/// Sends a value to the parent process.
pub(crate) fn send(value: impl Serialize) {
    println!("{}", serde_json::json!(value));
}

/// Waits until the parent process has exited, so that a child never outlives it.
pub(crate) async fn parent_exited() -> Result<(), Failure> {
    tokio::io::copy(&mut tokio::io::stdin(), &mut tokio::io::sink()).await?;
    Ok(())
}

/// Loads the credentials that the parent wrote to `directory` for node `id`.
pub(crate) fn credentials(directory: &Path, id: u64) -> Result<Arc<CredentialStore>, Failure> {
    let files = CredentialFiles::new(
        directory.join("ca.crt"),
        directory.join(format!("node-{id}.crt")),
        directory.join(format!("node-{id}.key")),
    );
    let credentials = Credentials::load(&files, &CredentialSettings::default())?;
    Ok(CredentialStore::new(credentials))
}
