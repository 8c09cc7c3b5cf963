//! The route that creates and retires sets of shards.

use axum::Json;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode};
use serde::{Deserialize, Serialize};
use tokio::time::timeout_at;

use super::context::{Body, Context, LONG_TIMEOUT};
use crate::{Refusal, ShardChange, deadline_of};

/// A request to change a set of shards, which is also the response.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Shards {
    name: String,
    action: ShardChange,
}

pub(super) async fn change(
    State(context): State<Context>,
    headers: HeaderMap,
    body: Body<Shards>,
) -> Result<Json<Shards>, Refusal> {
    let shards = body?;
    let deadline = deadline_of(&headers, LONG_TIMEOUT)?;
    let change = context
        .application
        .change_shards(&context.manager, &shards.name, shards.action);
    match timeout_at(deadline, change).await {
        Ok(Ok(())) => Ok(shards),
        Ok(Err(refusal)) => Err(refusal),
        Err(_elapsed) => Err(Refusal::new(
            StatusCode::SERVICE_UNAVAILABLE,
            "the change has not finished yet",
        )),
    }
}
