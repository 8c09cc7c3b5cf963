//! Writes, reads and verifies backups for a command-line program. The path `-` stands for standard
//! input or standard output.

#[cfg(feature = "client")]
mod download;
pub(crate) mod input;
pub(crate) mod output;

use std::borrow::Cow;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use quicraft_manager::backup::{
    BackupError, BackupKind, BackupProgress, BackupSummary, FORMAT_VERSION,
};
use quicraft_transport::certs::WallClock;

use quicraft_identity::internal::approximately;

#[cfg(feature = "client")]
pub use self::download::download;
pub(crate) use self::input::Input;
pub use self::input::verify;
pub(crate) use self::output::Output;
use self::output::is_standard_stream;

/// A function that checks the application's snapshots in a backup. See
/// [`verify`](quicraft_manager::backup::verify).
pub type Inspect<'a> = &'a mut (dyn FnMut(BackupProgress<'_>, &[u8]) -> io::Result<()> + Send);

/// The reason why a backup cannot be read or written.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum FileError {
    /// The backup cannot be read, or does not pass verification.
    #[error("cannot use {}", name_of(path, "standard input"))]
    Input {
        /// The backup's path.
        path: PathBuf,
        /// The cause.
        source: BackupError,
    },
    /// A backup from a pipe cannot be copied to a temporary file.
    #[error(
        "cannot copy the backup to {}; set TMPDIR to a directory with enough space",
        directory.display()
    )]
    Spool {
        /// The directory for temporary files.
        directory: PathBuf,
        /// The I/O error.
        source: io::Error,
    },
    /// The backup cannot be written.
    #[error("cannot write to {}", name_of(path, "standard output"))]
    Output {
        /// The backup's path.
        path: PathBuf,
        /// The I/O error.
        source: io::Error,
    },
    /// The node has not sent a complete backup.
    #[error("the backup from {from} failed")]
    Download {
        /// The node's address or socket.
        from: String,
        /// The cause.
        source: Box<dyn std::error::Error + Send + Sync>,
    },
}

/// Returns `stream` if `path` stands for it, and otherwise the path.
fn name_of<'a>(path: &'a Path, stream: &'a str) -> Cow<'a, str> {
    if is_standard_stream(path) {
        stream.into()
    } else {
        path.to_string_lossy()
    }
}

/// Describes a backup in one line.
pub fn describe(summary: &BackupSummary) -> String {
    let header = &summary.header;
    let kind = match header.kind {
        BackupKind::Export => format!("export of node {}", header.node),
        _ => format!("backup {:016x}", header.id),
    };
    let age = header
        .began
        .and_then(|began| WallClock::system().now().as_secs().checked_sub(began));
    let began = match age {
        Some(seconds) => format!(
            ", begun {} ago",
            approximately(Duration::from_secs(seconds))
        ),
        None => String::new(),
    };
    let missing_count = summary.missing().count();
    let missing = if missing_count > 0 && header.kind == BackupKind::Online {
        format!(" ({missing_count} of them missing)")
    } else {
        String::new()
    };
    format!(
        "{kind} of cluster {} ({:032x}), {} groups{missing}, {} bytes, format {FORMAT_VERSION}{began}",
        header.cluster.escape_debug(),
        header.uid,
        summary.groups.len(),
        summary.bytes,
    )
}

/// Describes the groups in a backup as a table, with one line for each.
pub fn contents(summary: &BackupSummary) -> String {
    let mut table = row("GROUP", "LAST ENTRY", "SNAPSHOT BYTES");
    for group in &summary.groups {
        let last_index = group.last_index.map(|index| index.to_string());
        table.push_str(&row(
            &group.name.to_string(),
            &last_index.unwrap_or_default(),
            &group.snapshot_bytes.to_string(),
        ));
    }
    table
}

fn row(name: &str, last_index: &str, bytes: &str) -> String {
    format!("{name:<12}  {last_index:>12}  {bytes:>14}\n")
}

/// Prints that a backup has been written to `path`. The message goes to standard error if the backup
/// itself has gone to standard output.
#[expect(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "this is a command's result"
)]
pub fn print_written(path: &Path, summary: &BackupSummary) {
    if is_standard_stream(path) {
        eprintln!("wrote {}", describe(summary));
    } else {
        println!("wrote {}: {}", path.display(), describe(summary));
    }
}
