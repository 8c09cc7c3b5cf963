//! Keys whose group this node does not host, or has not opened yet: a write is handed to whoever leads the group, a
//! linearizable read is sent on to a node that has it.

use axum::http::header::LOCATION;
use axum::http::{StatusCode, Uri};
use axum::response::{IntoResponse as _, Response};
use quicraft_manager::{Proposed, RequestError, RequestOptions};

use super::Front;
use crate::kv::host::KvHost;
use crate::kv::types::{Command, TypeConfig};

/// Proposes a command wherever the group is; `None` if this node knows no such group, or leaves the cluster.
pub(super) async fn propose(
    front: &Front,
    group: u64,
    command: Command,
    options: RequestOptions,
) -> Option<Result<Proposed<TypeConfig>, RequestError>> {
    if let Some(here) = front.host.group(group) {
        return Some(here.propose(command, options).await);
    }
    let elsewhere = front.host.group_elsewhere(group)?;
    // Boxed, because nearly every request is for a group that is here.
    Some(Box::pin(elsewhere.propose(command, options)).await)
}

/// Sends a client to a node that has the group, with all that it asked for. `None` if this node is to have it itself,
/// which is so in a moment; so no client is sent round and round.
pub(super) fn redirect(host: &KvHost, group: u64, asked: &Uri) -> Option<Response> {
    let node = host.node_with(group)?;
    let path = asked.path_and_query()?;
    let location = format!("http://{node}{path}");
    Some((StatusCode::TEMPORARY_REDIRECT, [(LOCATION, location)]).into_response())
}
