//! The HTTP API: keys, status, health checks and administration.
//!
//! | Status | Meaning |
//! | --- | --- |
//! | 200 | Done. A `PUT` or `DELETE` is applied on the leader and durable on a majority. |
//! | 307 | For reads only: the key's group is not on this node, but on the one in `Location`. |
//! | 400 | The key, the query or the deadline is invalid. |
//! | 404, 405 | The key or the path does not exist, or the method is not allowed. |
//! | 408 | The value did not arrive before the deadline. Nothing was written. |
//! | 413 | The value is too large. |
//! | 503 with `Retry-After` | The request cannot be served now. Nothing was written. |
//! | 504 with `"error": "unknown"` | **The write may or may not have happened.** See `reason`. |
//! | 507 | A node of the key's group is low on disk space. Nothing was written. |
//! | 500 | The group failed on the leader. A write may or may not have happened. |
//!
//! A 503 means that there was no leader before the deadline, or that this node is busy, stopping or
//! not in the cluster yet.
//!
//! Any node accepts any request and contacts the leader of the key's group. A client can set a
//! timeout in the `x-deadline-ms` header, and `--request-timeout-ms` is the default. The timeout
//! starts when the request headers arrive, so it includes uploading the value of a `PUT`.
//!
//! Clients can use HTTP/2 with prior knowledge to send many requests over one connection.
//!
//! Every error response has the body `{"error": ..., "group": ..., "leader": ...}`.

mod abort;
mod connections;
mod elsewhere;
mod listener;
mod tools;
mod turn;

use std::future::Future;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::rejection::PathRejection;
use axum::extract::{DefaultBodyLimit, FromRequest as _, Path, Request, State};
use axum::handler::Handler as _;
use axum::http::header::CONTENT_TYPE;
use axum::http::{HeaderMap, StatusCode, Uri};
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Json, Router};
use bytes::Bytes;
use openraft::ReadPolicy;
use quicraft_admin::{Refusal, deadline_of, origin};
use quicraft_manager::RequestOptions;
use serde::Serialize;
use tokio::net::TcpListener;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout_at};

pub use self::connections::ConnectionLimits;
use self::connections::{Connection, keep_open};
use self::listener::ClientListener;
pub(super) use self::tools::tools;
use self::turn::Turn;
use super::host::KvHost;
use super::status::{NetworkStatus, NodeStatus};
use super::store::limits::{KEY_BYTES, VALUE_BYTES};
use super::types::Command;

/// How long the server stays open after shutdown begins. During this time it refuses new requests,
/// which lets clients switch to another node before their connections close.
const STOP_NOTICE: Duration = Duration::from_millis(500);

/// The number of separate sleeps into which [`STOP_NOTICE`] is divided.
const STOP_NOTICE_STEPS: u32 = 10;

/// How long a stopping server waits for in-flight requests.
const DRAIN: Duration = Duration::from_secs(5);

/// Gives the HTTP API access to the links to other nodes. Implementations must not block.
pub trait Network: Send + Sync {
    /// Returns the current status of the links.
    fn status(&self) -> NetworkStatus;

    /// Makes this node forget the last incarnation that it saw of `peer`. A peer that was restored
    /// from a backup has an outdated incarnation, and is refused until this is called. Returns
    /// `false` if `peer` is not a known peer.
    fn forget(&self, peer: u64) -> bool;
}

struct Front {
    host: Arc<KvHost>,
    network: Box<dyn Network>,
    requests: Arc<Semaphore>,
}

type Shared = State<Arc<Front>>;

/// Returns a router that serves the whole HTTP API for `host`.
pub fn router(host: Arc<KvHost>, network: Box<dyn Network>) -> Router {
    let requests = host.config().max_requests;
    let front = Arc::new(Front {
        host,
        network,
        requests: Arc::new(Semaphore::new(requests)),
    });
    let admin = tools(&front.host);
    let operators = if front.host.config().read_only_admin {
        admin.router()
    } else {
        Router::new()
            .route("/peers/{peer}/forget", post(tools::forget))
            .method_not_allowed_fallback(wrong_method)
            .merge(admin.control_router())
    };
    let pages = middleware::from_fn_with_state(Arc::clone(&front), own_pages);
    let keys = get(read)
        .put(write)
        .delete(remove)
        .fallback(wrong_method.layer(pages.clone()));
    Router::new()
        .route("/status", get(status).fallback(wrong_method))
        .merge(operators)
        .fallback(no_such_path)
        .layer(pages)
        .layer(middleware::from_fn(keep_open))
        // Add the hot route after the layers, because each layer clones and boxes every request. On
        // this route, `Turn` does the work of the layers: it checks the origin and keeps the
        // connection open.
        .route("/kv/{key}", keys)
        .with_state(front)
}

/// Middleware that refuses cross-origin requests.
async fn own_pages(
    State(front): Shared,
    request: Request,
    next: Next,
) -> Result<Response, Refusal> {
    origin::check_page(request.headers(), &front.host.config().own().http)?;
    Ok(next.run(request).await)
}

/// Serves HTTP requests with `router` until `stop` completes, and then shuts down gracefully.
///
/// The server stays open for another half second, during which the router should refuse new
/// requests. In-flight requests then have 5 seconds to finish.
///
/// # Errors
///
/// Returns the I/O error if the listener fails.
///
/// # Cancel safety
///
/// Dropping the future closes the listener and every connection.
pub async fn serve(
    listener: TcpListener,
    router: Router,
    stop: impl Future<Output = ()> + Send + 'static,
) -> io::Result<()> {
    serve_with_limits(listener, router, ConnectionLimits::default(), stop).await
}

/// Like [`serve`], but with the given `limits` on client connections instead of the defaults.
///
/// # Errors
///
/// See [`serve`].
///
/// # Cancel safety
///
/// See [`serve`].
pub async fn serve_with_limits(
    listener: TcpListener,
    router: Router,
    limits: ConnectionLimits,
    stop: impl Future<Output = ()> + Send + 'static,
) -> io::Result<()> {
    let (stopping, mut stopped) = tokio::sync::watch::channel(false);
    let stop_server = async move {
        // An error means that the sender was dropped, which also stops the server.
        drop(stopped.wait_for(|&stop| stop).await);
    };
    let service = router.into_make_service_with_connect_info::<Connection>();
    let server = axum::serve(ClientListener::new(listener, limits), service)
        .with_graceful_shutdown(stop_server)
        .into_future();
    let drain_ended = async {
        stop.await;
        give_notice().await;
        stopping.send_replace(true);
        tokio::time::sleep(DRAIN).await;
    };
    tokio::select! {
        result = server => result,
        () = drain_ended => Ok(()),
    }
}

/// Waits for [`STOP_NOTICE`], while the router refuses requests with `Connection: close`.
///
/// Clients get no responses while the process or its machine is paused, so a pause must not use up
/// the notice period. The wait is therefore divided into several sleeps, and a pause of any length
/// uses up only one of them.
async fn give_notice() {
    for _ in 0..STOP_NOTICE_STEPS {
        tokio::time::sleep(STOP_NOTICE / STOP_NOTICE_STEPS).await;
    }
}

/// The response to a write.
#[derive(Serialize)]
struct Written {
    group: u64,
    index: u64,
    existed: bool,
    leader: u64,
}

/// Validates the key and returns it with the ID of its group.
fn locate(
    front: &Front,
    key: Result<Path<String>, PathRejection>,
) -> Result<(Bytes, u64), Refusal> {
    let bad = |error: String| Refusal::new(StatusCode::BAD_REQUEST, error);
    let Path(key) = key.map_err(|error| bad(error.body_text()))?;
    if key.is_empty() || key.len() > KEY_BYTES {
        let error = format!(
            "a key must have 1 to {KEY_BYTES} bytes, but this one has {}",
            key.len()
        );
        return Err(bad(error));
    }
    // Refuse the request until the number of groups is known. With a guessed number, the key could
    // be stored where other nodes would not find it.
    let Some(group) = front.host.group_of(key.as_bytes()) else {
        let error = "this node does not know the cluster yet";
        return Err(Refusal::new(StatusCode::SERVICE_UNAVAILABLE, error));
    };
    Ok((Bytes::from(key), group))
}

/// Returns the 503 response for a group that is not running on this node and cannot be reached on
/// another node.
fn closed(group: u64) -> Refusal {
    let closed = "the group does not run on this node, or has not opened yet";
    Refusal::new(StatusCode::SERVICE_UNAVAILABLE, closed).of(group)
}

async fn read(
    turn: Turn,
    State(front): Shared,
    key: Result<Path<String>, PathRejection>,
    uri: Uri,
    headers: HeaderMap,
) -> Response {
    turn.answer(Box::pin(value_under(&front, key, &uri, &headers)).await)
}

async fn value_under(
    front: &Front,
    key: Result<Path<String>, PathRejection>,
    uri: &Uri,
    headers: &HeaderMap,
) -> Result<Response, Refusal> {
    let (key, group) = locate(front, key)?;
    let value = if is_linearizable(uri)? {
        let deadline = deadline_of(headers, front.host.config().request_timeout)?;
        let elsewhere =
            || elsewhere::redirect(&front.host, group, uri).ok_or_else(|| closed(group));
        let Some(open) = front.host.group(group) else {
            return elsewhere();
        };
        open.read(ReadPolicy::ReadIndex, deadline)
            .await
            .map_err(|error| Refusal::request(group, &error))?;
        let value = front.host.store().get(group, key).await;
        // This node may have left the group and erased its keys since the read was confirmed.
        if open.check_running().is_err() {
            return elsewhere();
        }
        value
    } else {
        front.host.store().get(group, key).await
    };
    match value {
        Ok(Some(value)) => {
            Ok(([(CONTENT_TYPE, "application/octet-stream")], value).into_response())
        }
        Ok(None) => Err(Refusal::new(StatusCode::NOT_FOUND, "no such key").of(group)),
        Err(error) => {
            Err(Refusal::new(StatusCode::INTERNAL_SERVER_ERROR, error.to_string()).of(group))
        }
    }
}

/// Returns whether the request asks for a linearizable read, according to its `consistency` query
/// parameter. Reads are linearizable by default.
fn is_linearizable(uri: &Uri) -> Result<bool, Refusal> {
    let mut linearizable = true;
    for part in uri
        .query()
        .unwrap_or_default()
        .split('&')
        .filter(|part| !part.is_empty())
    {
        linearizable = match part {
            "consistency=local" => false,
            "consistency=linearizable" => true,
            _ => {
                let error = format!(
                    "unknown query parameter {part:?}; use consistency=local or \
                     consistency=linearizable"
                );
                return Err(Refusal::new(StatusCode::BAD_REQUEST, error));
            }
        };
    }
    Ok(linearizable)
}

async fn write(
    turn: Turn,
    State(front): Shared,
    key: Result<Path<String>, PathRejection>,
    request: Request,
) -> Response {
    let written = async {
        let (key, group) = locate(&front, key)?;
        let deadline = deadline_of(request.headers(), front.host.config().request_timeout)?;
        let value = value_of(request, deadline)
            .await
            .map_err(|refusal| refusal.of(group))?;
        // Check the disk space only after reading the request body, so that a refused client can
        // keep its connection.
        if let Err(error) = front.host.check_space(group) {
            return Err(
                Refusal::new(StatusCode::INSUFFICIENT_STORAGE, error.to_string()).of(group),
            );
        }
        propose(&front, group, Command::put(key, value), deadline).await
    };
    // Box the future, because axum moves it through each of its layers.
    turn.answer(Box::pin(written).await)
}

/// Reads the body of a `PUT` request, and fails if the body has not arrived by `deadline`.
///
/// Without a deadline, a client that disappears during an upload would count towards the limit on
/// concurrent requests forever.
async fn value_of(mut request: Request, deadline: Instant) -> Result<Bytes, Refusal> {
    DefaultBodyLimit::max(VALUE_BYTES).apply(&mut request);
    match timeout_at(deadline, Bytes::from_request(request, &())).await {
        Ok(Ok(value)) => Ok(value),
        Ok(Err(error)) => Err(Refusal::new(error.status(), error.body_text())),
        Err(_elapsed) => Err(Refusal::new(
            StatusCode::REQUEST_TIMEOUT,
            "the value did not arrive before the deadline",
        )),
    }
}

async fn remove(
    turn: Turn,
    State(front): Shared,
    key: Result<Path<String>, PathRejection>,
    headers: HeaderMap,
) -> Response {
    let removed = async {
        let (key, group) = locate(&front, key)?;
        let deadline = deadline_of(&headers, front.host.config().request_timeout)?;
        propose(&front, group, Command::delete(key), deadline).await
    };
    turn.answer(Box::pin(removed).await)
}

async fn propose(
    front: &Front,
    group: u64,
    command: Command,
    deadline: Instant,
) -> Result<Json<Written>, Refusal> {
    let options = RequestOptions::until(deadline);
    let proposed = elsewhere::propose(front, group, command, options)
        .await
        .ok_or_else(|| closed(group))?
        .map_err(|error| Refusal::request(group, &error))?;
    Ok(Json(Written {
        group,
        index: proposed.log_id.index,
        existed: proposed.response.existed,
        leader: proposed.leader,
    }))
}

async fn status(State(front): Shared) -> Result<Json<NodeStatus>, Refusal> {
    NodeStatus::of(&front.host, front.network.status())
        .map(Json)
        .map_err(|error| Refusal::new(StatusCode::INTERNAL_SERVER_ERROR, error.to_string()))
}

async fn no_such_path(uri: Uri) -> Refusal {
    let error = format!(
        "unknown path {}; use /, /kv/KEY, /status, /healthz, /readyz, /metrics or /admin/...; \
         backups, cluster changes and /peers/ID/forget need --read-only-admin false",
        uri.path()
    );
    Refusal::new(StatusCode::NOT_FOUND, error)
}

async fn wrong_method() -> Refusal {
    Refusal::new(
        StatusCode::METHOD_NOT_ALLOWED,
        "method not allowed; use GET, PUT or DELETE for /kv/KEY, POST for /peers/ID/forget and \
         changes under /admin/..., DELETE for /admin/nodes/ID, and GET for everything else",
    )
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::FutureExt as _;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_pause_does_not_use_up_the_stop_notice() {
        let mut notice = pin!(give_notice());
        assert!(notice.as_mut().now_or_never().is_none());
        tokio::time::advance(2 * STOP_NOTICE).await;
        let resumed = Instant::now();
        notice.await;
        assert_eq!(resumed.elapsed(), Duration::from_millis(450));
    }
}
