//! Handles requests for keys whose group is not currently running on this node.
//!
//! Writes are forwarded to the group's leader. Linearizable reads are redirected to a node that
//! runs the group.

use axum::http::header::LOCATION;
use axum::http::{StatusCode, Uri};
use axum::response::{IntoResponse as _, Response};
use quicraft_manager::{Proposed, RequestError, RequestOptions};

use super::Front;
use crate::kv::host::KvHost;
use crate::kv::types::{Command, TypeConfig};

/// Proposes a command to a group, whether or not the group runs on this node.
///
/// Returns `None` if the group is unknown. Also returns `None` if the command would have to be
/// forwarded while this node is leaving the cluster.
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
    // Box the large future of this rare path, since nearly all requests are for local groups.
    Some(Box::pin(elsewhere.propose(command, options)).await)
}

/// Returns a response that redirects the client to the same path and query on a node that runs the
/// group.
///
/// Returns `None` if this node is about to start the group itself, because a redirect could then
/// cause a loop.
pub(super) fn redirect(host: &KvHost, group: u64, asked: &Uri) -> Option<Response> {
    let node = host.node_with(group)?;
    let path = asked.path_and_query()?;
    let location = format!("http://{node}{path}");
    Some((StatusCode::TEMPORARY_REDIRECT, [(LOCATION, location)]).into_response())
}
