//! The HTTP routes, and the state that they share.
//!
//! Every change can be retried on any node, and resumes where it stopped. The `x-deadline-ms`
//! header sets how long to wait for it.
//!
//! | Status | Meaning |
//! | --- | --- |
//! | 200 | Done, now or earlier. Some routes return the outcome for each group. |
//! | 403 | The router is read-only, or the request is cross-origin. Nothing was changed. |
//! | 400, 404, 415, 422 | Invalid node, unknown group or malformed body. |
//! | 409 | The cluster refused the change. Nothing was changed. |
//! | 421 | The `Host` header is not a name of this node. |
//! | 503 with `Retry-After` | The change did not finish in time. Retry on any node. |

mod backup;
mod context;
mod leaders;
mod members;
mod named;
mod operations;
mod probes;
mod repair;
mod replicas;
mod report;
mod shards;
mod status;

use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::middleware::{Next, from_fn, from_fn_with_state};
use axum::response::Response;
use axum::routing::{delete, get, post};
use axum::{Extension, Router};

#[cfg(feature = "client")]
pub(crate) use self::backup::STEP_TIMEOUT;
pub(crate) use self::context::{Access, Context};
pub use self::named::NamedShard;
use crate::{Refusal, origin};

/// Returns the routes that callers with `access` may use. This function is not generic over the
/// router's state, because every application would then compile all handlers again.
pub(crate) fn router(context: Context, access: Access) -> Router {
    let mut changes = Router::new()
        .route("/admin/nodes", post(members::add))
        .route("/admin/nodes/{node}", delete(members::remove))
        .route("/admin/read-replicas", post(members::add_read_replica))
        .route("/admin/replace", post(members::replace))
        .route("/admin/address", post(members::address))
        .route("/admin/zone", post(members::zone))
        .route("/admin/zone-policy", post(members::policy))
        .route("/admin/place", post(members::place))
        .route("/admin/forget", post(members::forget))
        .route("/admin/finish-restore", post(members::finish_restore))
        .route("/admin/transfer", post(leaders::transfer))
        .route("/admin/balance", post(leaders::balance))
        .route("/admin/drain", post(leaders::drain))
        .route("/admin/replicas", post(replicas::set_factor))
        .route("/admin/shards", post(shards::change))
        .route("/admin/named-shards", get(named::list))
        .route("/admin/named-shards/delete", post(named::delete))
        .route("/admin/rebalancing", post(replicas::pause))
        .route("/admin/release", post(replicas::release))
        .route("/admin/compare", post(replicas::compare))
        .route("/admin/rebuild", post(replicas::rebuild))
        .route("/admin/repair", post(repair::repair))
        .route("/admin/operations/{id}", delete(operations::cancel))
        .route("/admin/report/{node}/{file}", get(report::file))
        .route("/admin/backup", get(backup::backup));
    if access == Access::ReadOnly {
        changes = changes.route_layer(from_fn(refuse));
    }
    let operators = Router::new()
        .route("/", get(status::page))
        .route("/admin/overview", get(status::overview))
        .route("/admin/events", get(status::events))
        .route("/admin/status", get(status::status))
        .route("/admin/load", get(status::load))
        .route("/admin/operations", get(operations::list))
        .merge(changes)
        .method_not_allowed_fallback(wrong_method)
        .route_layer(Extension(access))
        .route_layer(from_fn_with_state(context.clone(), check_origin));
    // These routes skip the origin and host name checks, because load balancers and monitoring
    // systems use their own host names.
    Router::new()
        .route("/healthz", get(probes::live))
        .route("/readyz", get(probes::ready))
        .route("/metrics", get(probes::metrics))
        .method_not_allowed_fallback(wrong_method)
        .merge(operators)
        .with_state(context)
}

async fn check_origin(
    State(context): State<Context>,
    request: Request,
    next: Next,
) -> Result<Response, Refusal> {
    let own = context.host_name();
    origin::check_page(request.headers(), &own)?;
    origin::check_name(request.headers(), &own)?;
    Ok(next.run(request).await)
}

async fn refuse(_: Request, _: Next) -> Refusal {
    let error = "this port is read-only; run `quicraft --data DIRECTORY` on the node's machine, as \
                 the user that runs the node";
    Refusal::new(StatusCode::FORBIDDEN, error)
}

async fn wrong_method() -> Refusal {
    let error = "method not allowed; use POST for changes, DELETE for /admin/nodes/ID and \
                 /admin/operations/ID, and GET for everything else";
    Refusal::new(StatusCode::METHOD_NOT_ALLOWED, error)
}
