//! Runs `kv backup`, which downloads a backup from a node and verifies it on the way.

use std::error::Error;
use std::path::Path;
use std::time::Duration;

use quicraft_manager::backup::{BackupProgress, verify};
use reqwest::{Client, Response};
use tokio::io::AsyncWriteExt as _;
use tokio::time::Instant;

use super::output::{Output, failed};
use super::serve::{BUFFER_BYTES, STEP_TIMEOUT};
use super::{TaskError, check};
use crate::kv::config::check_address;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// How often progress is printed within one group.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

type Failure = Box<dyn Error + Send + Sync>;

/// Writes a backup from the node with the HTTP address `from` to the file `path`.
pub(super) async fn backup(from: &str, path: &Path) -> Result<(), TaskError> {
    let lost = |source: Failure| TaskError::Download {
        from: from.to_owned(),
        source,
    };
    let mut output = Output::create(path)?;
    let mut response = request(from).await.map_err(lost)?;
    let (mut copy, input) = tokio::io::duplex(BUFFER_BYTES);
    let file = &mut output.file;
    let saving = async move {
        while let Some(chunk) = response.chunk().await.map_err(|it| lost(it.into()))? {
            file.write_all(&chunk).await.map_err(failed(path))?;
            // The verification stops reading only when it fails, and then reports why.
            drop(copy.write_all(&chunk).await);
        }
        Ok::<_, TaskError>(())
    };
    let (mut check, mut printed) = (check::snapshots(), Instant::now());
    let verifying = verify(input, |progress, chunk| {
        let is_complete = progress.bytes == progress.group.snapshot_bytes;
        if is_complete || printed.elapsed() >= PROGRESS_INTERVAL {
            printed = Instant::now();
            print_progress(progress);
        }
        check(progress, chunk)
    });
    let verifying = async { verifying.await.map_err(|error| lost(error.into())) };
    let ((), summary) = tokio::try_join!(saving, verifying)?;
    output.finish().await?;
    println!("wrote {}: {}", path.display(), check::describe(&summary));
    Ok(())
}

fn print_progress(progress: BackupProgress<'_>) {
    let (group, position, groups) = (progress.group, progress.position, progress.groups);
    let (name, bytes, total) = (&group.name, progress.bytes, group.snapshot_bytes);
    eprintln!("[{position}/{groups}] {name}: {bytes} of {total} bytes");
}

async fn request(from: &str) -> Result<Response, Failure> {
    check_address(from).map_err(|error| format!("--from is not a HOST:PORT: {error}"))?;
    let client = Client::builder()
        .no_proxy()
        .connect_timeout(CONNECT_TIMEOUT)
        // Leave time for the node to report its own timeout.
        .read_timeout(STEP_TIMEOUT + CONNECT_TIMEOUT)
        .build()?;
    let request = client.get(format!("http://{from}/admin/backup"));
    let mut response = request.send().await?;
    let status = response.status();
    if status.is_success() {
        return Ok(response);
    }
    let body = response.chunk().await?.unwrap_or_default();
    let body: serde_json::Value = serde_json::from_slice(&body).unwrap_or_default();
    let reason = body["error"].as_str().unwrap_or("it may not be a kv node");
    Err(format!("the response was {status}: {reason}").into())
}
