//! Downloads a backup from a node, and verifies it on the way.

use std::error::Error;
use std::path::Path;
use std::time::Duration;

use futures_util::TryFutureExt as _;
use quicraft_manager::backup::{BackupProgress, BackupSummary, verify};
use reqwest::Response;
use tokio::io::{AsyncWriteExt as _, DuplexStream};
use tokio::time::Instant;

use super::{FileError, Inspect, Output};
use crate::Client;

/// The size of the buffer between the download and the verification.
const BUFFER_BYTES: usize = 256 << 10;

/// How often progress is printed within one group.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

/// Writes a backup of the cluster to `path`, and prints its progress to standard error. With
/// `is_partial`, a group that cannot provide a snapshot is left out instead of failing the backup.
///
/// # Errors
///
/// Returns an error if `path` exists or cannot be written, or if the node does not send an intact
/// backup.
///
/// # Cancel safety
///
/// If the future is dropped, no file is left, and the bytes on standard output do not pass
/// verification.
pub async fn download(
    client: &Client,
    path: &Path,
    is_partial: bool,
    inspect: Inspect<'_>,
) -> Result<BackupSummary, FileError> {
    let mut output = Output::create(path)?;
    let response = client
        .backup(is_partial)
        .await
        .map_err(|error| download_error(client, error))?;

    // The verification reads a copy of every byte that is saved.
    let (copy_writer, copy_reader) = tokio::io::duplex(BUFFER_BYTES);
    let saving = save(client, response, &mut output, copy_writer);
    let mut last_printed = Instant::now();
    let verifying = verify(copy_reader, |progress, chunk| {
        let is_complete = progress.bytes == progress.group.snapshot_bytes;
        if is_complete || last_printed.elapsed() >= PROGRESS_INTERVAL {
            last_printed = Instant::now();
            print_progress(progress);
        }
        inspect(progress, chunk)
    })
    .map_err(|error| download_error(client, error));
    let ((), summary) = tokio::try_join!(saving, verifying)?;

    output.finish().await?;
    Ok(summary)
}

/// Writes the body of `response` to both `output` and `copy`.
async fn save(
    client: &Client,
    mut response: Response,
    output: &mut Output,
    mut copy: DuplexStream,
) -> Result<(), FileError> {
    loop {
        let chunk = match client.while_responsive(response.chunk()).await {
            Ok(Ok(Some(chunk))) => chunk,
            Ok(Ok(None)) => return Ok(()),
            Ok(Err(read_error)) => return Err(download_error(client, read_error)),
            Err(unresponsive) => return Err(download_error(client, unresponsive)),
        };
        if let Err(error) = output.writer().write_all(&chunk).await {
            return Err(output.error(error));
        }
        // Ignore a write error. It means that the verification has failed, and the verification
        // reports its own error.
        drop(copy.write_all(&chunk).await);
    }
}

fn download_error(client: &Client, source: impl Error + Send + Sync + 'static) -> FileError {
    FileError::Download {
        from: client.to_string(),
        source: Box::new(source),
    }
}

#[expect(clippy::print_stderr, reason = "this is a command's progress")]
fn print_progress(progress: BackupProgress<'_>) {
    eprintln!(
        "[{}/{}] {}: {} of {} bytes",
        progress.position,
        progress.groups,
        progress.group.name,
        progress.bytes,
        progress.group.snapshot_bytes
    );
}
