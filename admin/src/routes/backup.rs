//! Serves `GET /admin/backup`, whose response body is a backup of the cluster.
//!
//! A failure after the first byte cannot change the status code. The body then ends with the
//! reason, and does not pass verification.

use std::io;
use std::time::Duration;

use axum::body::Body;
use axum::extract::State;
use axum::http::header::CONTENT_TYPE;
use axum::http::{StatusCode, Uri};
use axum::response::{IntoResponse as _, Response};
use futures_util::{StreamExt as _, stream};
use quicraft_manager::RaftManager;
use quicraft_manager::backup::BackupError;
use tokio::io::{AsyncReadExt as _, DuplexStream};
use tokio::sync::OwnedSemaphorePermit;

use super::context::{BACKUPS_MAX, Context};
use crate::{Refusal, one_line};

/// How long a group may take to build its snapshot, and how long a client may stop reading.
pub(crate) const STEP_TIMEOUT: Duration = Duration::from_secs(600);

/// The size of the buffer between the backup and the connection.
const BUFFER_BYTES: usize = 256 << 10;

/// With the query `partial`, a group that cannot provide a snapshot is left out.
pub(super) async fn backup(State(context): State<Context>, uri: Uri) -> Result<Response, Refusal> {
    let is_partial = uri.query() == Some("partial");
    if !is_partial {
        context.check_all_groups()?;
    }
    let Ok(permit) = context.backups.try_acquire_owned() else {
        let error = format!("this node is already writing {BACKUPS_MAX} backups");
        return Err(Refusal::new(StatusCode::SERVICE_UNAVAILABLE, error));
    };

    let (output, input) = tokio::io::duplex(BUFFER_BYTES);
    let writing = tokio::spawn(write(context.manager, output, is_partial, permit));
    let mut chunks = stream::try_unfold(input, next_chunk).boxed();

    // A failure before the first byte can still be reported with a status code.
    let Some(first) = chunks.next().await else {
        let error = match writing.await {
            Ok(Ok(())) => String::new(),
            Ok(Err(backup_error)) => one_line(&backup_error),
            Err(join_error) => join_error.to_string(),
        };
        return Err(Refusal::new(StatusCode::SERVICE_UNAVAILABLE, error));
    };
    let body = Body::from_stream(stream::iter([first]).chain(chunks));
    Ok(([(CONTENT_TYPE, "application/octet-stream")], body).into_response())
}

/// Writes a backup to `output`, and logs the outcome.
async fn write(
    manager: RaftManager,
    output: DuplexStream,
    is_partial: bool,
    permit: OwnedSemaphorePermit,
) -> Result<(), BackupError> {
    let written = if is_partial {
        manager.backup_partial(output, STEP_TIMEOUT, |_| {}).await
    } else {
        manager.backup(output, STEP_TIMEOUT, |_| {}).await
    };
    drop(permit);

    match written {
        Ok(summary) => {
            for (group, error) in &summary.errors {
                tracing::warn!(target: "quicraft::admin", %group, error, "a backup lacks a group");
            }
            tracing::info!(target: "quicraft::admin", bytes = summary.bytes, "wrote a backup");
            Ok(())
        }
        Err(error) => {
            tracing::warn!(target: "quicraft::admin", error = one_line(&error), "a backup failed");
            Err(error)
        }
    }
}

/// Reads the next chunk, and returns it together with the rest of the `input`.
async fn next_chunk(mut input: DuplexStream) -> io::Result<Option<(Vec<u8>, DuplexStream)>> {
    let mut chunk = Vec::with_capacity(BUFFER_BYTES);
    if input.read_buf(&mut chunk).await? == 0 {
        return Ok(None);
    }
    Ok(Some((chunk, input)))
}
