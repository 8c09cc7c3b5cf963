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
use tokio::io::AsyncReadExt as _;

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
    let (manager, slots) = (context.manager, context.backups);
    let unavailable = |error: String| Refusal::new(StatusCode::SERVICE_UNAVAILABLE, error);
    let busy = format!("this node is already writing {BACKUPS_MAX} backups");
    let slot = slots.try_acquire_owned().map_err(|_| unavailable(busy))?;
    let (output, input) = tokio::io::duplex(BUFFER_BYTES);
    let writing = tokio::spawn(async move {
        let written = match is_partial {
            true => manager.backup_partial(output, STEP_TIMEOUT, |_| {}).await,
            false => manager.backup(output, STEP_TIMEOUT, |_| {}).await,
        };
        drop(slot);
        for (group, error) in written.iter().flat_map(|it| &it.errors) {
            tracing::warn!(target: "quicraft::admin", %group, error, "a backup lacks a group");
        }
        let written = written.map(|it| it.bytes).map_err(|error| one_line(&error));
        match &written {
            Ok(bytes) => tracing::info!(target: "quicraft::admin", bytes, "wrote a backup"),
            Err(error) => tracing::warn!(target: "quicraft::admin", error, "a backup failed"),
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
