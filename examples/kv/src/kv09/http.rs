//! The HTTP API: `GET` and `PUT` for keys, and the node's status.
//!
//! Only the leader of the key's group serves writes and linearizable reads. Other nodes respond
//! with 503 and name the leader.
//!
//! If a write fails after it has been proposed, the outcome is reported as unknown (504). openraft
//! 0.9 returns the same error for a write that was rejected and for a write that remained in the
//! log after a leader change.

use std::sync::Arc;

use axum::extract::{DefaultBodyLimit, Path, State};
use axum::http::header::CONNECTION;
use axum::http::{StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Json, Router};
use bytes::Bytes;
use quicraft_admin::Refusal;
use tokio::time::timeout;

use super::Put;
use super::node::{Group, Host};
use super::status::status;
use crate::kv::http::Network;
use crate::kv::shard::group_of;
use crate::kv::store::limits::{KEY_BYTES, VALUE_BYTES};

struct Front {
    host: Arc<Host>,
    network: Box<dyn Network>,
}

type Shared = State<Arc<Front>>;

/// Returns a router that serves the whole HTTP API.
pub(super) fn router(host: Arc<Host>, network: Box<dyn Network>) -> Router {
    Router::new()
        .route("/kv/{key}", get(read).put(write))
        .route("/status", get(show))
        .layer(DefaultBodyLimit::max(VALUE_BYTES))
        .with_state(Arc::new(Front { host, network }))
}

/// Validates `key`, and returns the group that stores the key together with that group's number.
fn locate<'a>(host: &'a Host, key: &str) -> Result<(&'a Group, u64), Refusal> {
    if key.is_empty() || key.len() > KEY_BYTES {
        let error = format!(
            "a key must have 1 to {KEY_BYTES} bytes, but this one has {}",
            key.len()
        );
        return Err(Refusal::new(StatusCode::BAD_REQUEST, error));
    }
    let number = group_of(key.as_bytes(), host.groups.len() as u64);
    let group = usize::try_from(number)
        .ok()
        .and_then(|index| host.groups.get(index));
    match group {
        Some(group) => Ok((group, number)),
        None => Err(Refusal::new(StatusCode::SERVICE_UNAVAILABLE, "no such group").of(number)),
    }
}

/// Fails with 503 unless this node leads the group.
fn check_leads(host: &Host, group: &Group, number: u64) -> Result<(), Refusal> {
    let leader = group.raft.metrics().borrow().current_leader;
    if leader == Some(host.config.node) {
        return Ok(());
    }
    let error = match leader {
        Some(leader) => format!("node {leader} leads the group"),
        None => "the group has no known leader".to_owned(),
    };
    Err(Refusal::new(StatusCode::SERVICE_UNAVAILABLE, error).of(number))
}

async fn read(
    State(front): Shared,
    Path(key): Path<String>,
    uri: Uri,
) -> Result<Response, Refusal> {
    let (group, number) = locate(&front.host, &key)?;
    if uri.query() != Some("consistency=local") {
        check_leads(&front.host, group, number)?;
        let limit = front.host.config.request_timeout;
        let unavailable =
            |error: String| Refusal::new(StatusCode::SERVICE_UNAVAILABLE, error).of(number);
        match timeout(limit, group.raft.ensure_linearizable()).await {
            Ok(Ok(_)) => {}
            Ok(Err(error)) => return Err(unavailable(error.to_string())),
            Err(_) => return Err(unavailable("no majority responded in time".to_owned())),
        }
    }
    match group.machine.get(key.as_bytes()) {
        Ok(Some(value)) => Ok(value.into_response()),
        Ok(None) => Err(Refusal::new(StatusCode::NOT_FOUND, "no such key").of(number)),
        Err(error) => {
            let failed = Refusal::new(StatusCode::INTERNAL_SERVER_ERROR, error.to_string());
            Err(failed.of(number))
        }
    }
}

async fn write(
    State(front): Shared,
    Path(key): Path<String>,
    value: Bytes,
) -> Result<Response, Refusal> {
    if front.host.is_stopping() {
        let stopping = Refusal::new(StatusCode::SERVICE_UNAVAILABLE, "this node is stopping");
        return Ok(([(CONNECTION, "close")], stopping).into_response());
    }
    let (group, number) = locate(&front.host, &key)?;
    check_leads(&front.host, group, number)?;
    let put = Put {
        key: key.into(),
        value,
    };
    let unknown = |why: String| Refusal::new(StatusCode::GATEWAY_TIMEOUT, why).of(number);
    match timeout(
        front.host.config.request_timeout,
        group.raft.client_write(put),
    )
    .await
    {
        Ok(Ok(written)) => Ok(Json(written.data).into_response()),
        Ok(Err(error)) => Err(unknown(format!("unknown: {error}"))),
        Err(_) => Err(unknown("unknown: not committed in time".to_owned())),
    }
}

async fn show(State(front): Shared) -> Response {
    Json(status(&front.host, front.network.status())).into_response()
}
