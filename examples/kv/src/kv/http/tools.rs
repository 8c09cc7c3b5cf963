//! Adapts the operator's tools to `kv`, and serves the admin routes that only `kv` has.
//!
//! A node started with `--drill-changes` crashes at the point of a membership change that the
//! `die-at` header names.

use std::sync::Arc;

use axum::Json;
use axum::extract::rejection::PathRejection;
use axum::extract::{Path, State};
use axum::http::{HeaderMap, StatusCode};
use quicraft_admin::{Admin, Application, Refusal};
use quicraft_manager::ChangeObserver;
use serde::Serialize;

use super::Shared;
use super::abort::AbortAt;
use crate::kv::host::KvHost;

/// The name of the header that tells this node to crash at a given step of a membership change, for
/// fault-injection tests. See [`AbortAt`] for the syntax of its value.
const DIE_AT: &str = "die-at";

/// Returns the operator's tools for `host`.
pub(in crate::kv) fn tools(host: &Arc<KvHost>) -> Admin {
    host.admin()
        .clone()
        .with_application(Kv(Arc::clone(host)))
        .with_host_name(&host.config().own().http)
}

struct Kv(Arc<KvHost>);

impl Application for Kv {
    fn is_stopping(&self) -> bool {
        self.0.is_stopping()
    }

    fn has_http_addresses(&self) -> bool {
        true
    }

    fn observer(&self, headers: &HeaderMap) -> Result<Option<Arc<dyn ChangeObserver>>, Refusal> {
        let bad = |error: String| Refusal::new(StatusCode::BAD_REQUEST, error);
        let Some(at) = headers.get(DIE_AT) else {
            return Ok(None);
        };
        if !self.0.config().drill_changes {
            let error =
                "this node does not accept the die-at header; start it with --drill-changes";
            return Err(Refusal::new(StatusCode::FORBIDDEN, error));
        }
        if cfg!(without_drills) {
            let error = "this kv cannot inject faults; build it without `--cfg without_drills`";
            return Err(bad(error.to_owned()));
        }
        let at = at.to_str().map_err(|error| bad(error.to_string()))?;
        let point = at
            .parse::<AbortAt>()
            .map_err(|error| bad(error.to_string()))?;
        Ok(Some(Arc::new(point)))
    }
}

/// The response to `POST /peers/{peer}/forget`, which contains the ID of the peer.
#[derive(Serialize)]
pub(super) struct Forgotten {
    forgotten: u64,
}

/// See [`quicraft_admin::links::forget`].
pub(super) async fn forget(
    State(front): Shared,
    peer: Result<Path<u64>, PathRejection>,
) -> Result<Json<Forgotten>, Refusal> {
    let Path(peer) = peer?;
    if front.network.forget(peer) {
        return Ok(Json(Forgotten { forgotten: peer }));
    }
    let error = format!("node {peer} is not a peer of this node");
    Err(Refusal::new(StatusCode::NOT_FOUND, error))
}
