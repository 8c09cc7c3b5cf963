//! Downloads a backup from a node, and verifies it on the way.

use std::error::Error;
use std::path::Path;
use std::time::Duration;

use quicraft_manager::backup::{BackupProgress, BackupSummary, verify};
use tokio::io::AsyncWriteExt as _;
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
    let lost = |source: Box<dyn Error + Send + Sync>| FileError::Download {
        from: client.to_string(),
        source,
    };
    let mut output = Output::create(path)?;
    let mut response = client
        .backup(is_partial)
        .await
        .map_err(|it| lost(it.into()))?;
    let (mut copy, input) = tokio::io::duplex(BUFFER_BYTES);
    let saving = async move {
        loop {
            let chunk = client.while_responsive(response.chunk()).await;
            let chunk = chunk.map_err(|it| lost(it.into()))?;
            let Some(chunk) = chunk.map_err(|it| lost(it.into()))? else {
                break;
            };
            let written = output.writer().write_all(&chunk).await;
            written.map_err(|error| output.error(error))?;
            // The verification stops reading only when it fails, and then reports why.
            drop(copy.write_all(&chunk).await);
        }
        Ok::<_, FileError>(output)
    };
    let mut printed = Instant::now();
    let verifying = verify(input, |progress, chunk| {
        let is_complete = progress.bytes == progress.group.snapshot_bytes;
        if is_complete || printed.elapsed() >= PROGRESS_INTERVAL {
            printed = Instant::now();
            print_progress(progress);
        }
        inspect(progress, chunk)
    });
    let verifying = async { verifying.await.map_err(|error| lost(error.into())) };
    let (output, summary) = tokio::try_join!(saving, verifying)?;
    output.finish().await?;
    Ok(summary)
}

#[expect(clippy::print_stderr, reason = "this is a command's progress")]
fn print_progress(progress: BackupProgress<'_>) {
    let (group, position, groups) = (progress.group, progress.position, progress.groups);
    let (name, bytes, total) = (&group.name, progress.bytes, group.snapshot_bytes);
    eprintln!("[{position}/{groups}] {name}: {bytes} of {total} bytes");
}
