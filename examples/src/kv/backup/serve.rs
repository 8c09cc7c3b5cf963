//! Serves `GET /admin/backup`, whose response body is a backup of the cluster.
//!
//! A failure after the first byte cannot change the status code. The body then ends with the
//! reason, and does not pass verification.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::http::StatusCode;
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse as _, Response};
use axum::routing::get;
use futures_util::{StreamExt as _, stream};
use quicraft_manager::RaftManager;
use tokio::io::AsyncReadExt as _;
use tokio::sync::Semaphore;

use crate::kv::http::Refusal;
use crate::kv::process::one_line;

/// How long a group may take to build its snapshot, and how long a client may stop reading.
pub(super) const STEP_TIMEOUT: Duration = Duration::from_secs(600);

/// The number of backups that a node writes concurrently. A client that has disconnected counts
/// until the next write fails, so an immediate retry needs a second slot.
const BACKUPS_MAX: usize = 2;

/// The size of the buffer between the backup and the connection.
pub(super) const BUFFER_BYTES: usize = 256 << 10;

/// Returns the route for backups.
pub(in crate::kv) fn routes<S: Clone + Send + Sync + 'static>(manager: RaftManager) -> Router<S> {
    let slots = Arc::new(Semaphore::new(BACKUPS_MAX));
    let handler = move || backup(manager.clone(), Arc::clone(&slots));
    let wrong_method = async || Refusal::new(StatusCode::METHOD_NOT_ALLOWED, "use GET");
    Router::new().route("/admin/backup", get(handler).fallback(wrong_method))
}

async fn backup(manager: RaftManager, slots: Arc<Semaphore>) -> Result<Response, Refusal> {
    let unavailable = |error: String| Refusal::new(StatusCode::SERVICE_UNAVAILABLE, error);
    let busy = format!("this node is already writing {BACKUPS_MAX} backups");
    let slot = slots.try_acquire_owned().map_err(|_| unavailable(busy))?;
    let (output, input) = tokio::io::duplex(BUFFER_BYTES);
    let writing = tokio::spawn(async move {
        let written = manager.backup(output, STEP_TIMEOUT, |_| {}).await;
        drop(slot);
        let written = written.map(|it| it.bytes).map_err(|error| one_line(&error));
        match &written {
            Ok(bytes) => tracing::info!(target: "quicraft::kv", bytes, "wrote a backup"),
            Err(error) => tracing::warn!(target: "quicraft::kv", error, "a backup failed"),
        }
        written
    });
    let chunks = stream::try_unfold(input, |mut input| async move {
        let mut chunk = Vec::with_capacity(BUFFER_BYTES);
        let length = input.read_buf(&mut chunk).await?;
        io::Result::Ok((length > 0).then_some((chunk, input)))
    });
    let mut chunks = chunks.boxed();
    let Some(first) = chunks.next().await else {
        let error = writing.await.unwrap_or_else(|error| Err(error.to_string()));
        return Err(unavailable(error.err().unwrap_or_default()));
    };
    let body = Body::from_stream(stream::iter([first]).chain(chunks));
    Ok(([(CONTENT_TYPE, "application/octet-stream")], body).into_response())
}
