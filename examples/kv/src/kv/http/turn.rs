//! Limits the number of concurrent requests that read or write a key, and refuses such requests
//! while the node is stopping.

use std::sync::Arc;

use axum::extract::FromRequestParts;
use axum::http::header::CONNECTION;
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderValue, StatusCode};
use axum::response::{IntoResponse, Response};
use quicraft_admin::{Refusal, origin};
use tokio::sync::OwnedSemaphorePermit;

use super::Front;
use super::connections::InFlight;

/// A permit to serve one request that reads or writes a key. Dropping the value releases the
/// permit.
pub(super) struct Turn {
    front: Arc<Front>,
    _permit: OwnedSemaphorePermit,
    _in_flight: Option<InFlight>,
}

impl Turn {
    /// Builds the response, adding `Connection: close` if the node is stopping.
    pub(super) fn answer(&self, answer: impl IntoResponse) -> Response {
        let mut response = answer.into_response();
        if self.front.host.is_stopping() {
            close(response.headers_mut());
        }
        response
    }
}

/// Adds `Connection: close`, so that the client reconnects to another node.
fn close(headers: &mut HeaderMap) {
    headers.insert(CONNECTION, HeaderValue::from_static("close"));
}

impl FromRequestParts<Arc<Front>> for Turn {
    type Rejection = Response;

    async fn from_request_parts(parts: &mut Parts, front: &Arc<Front>) -> Result<Self, Response> {
        let unavailable = |why| Refusal::new(StatusCode::SERVICE_UNAVAILABLE, why).into_response();
        origin::check_page(&parts.headers, &front.host.config().own().http)
            .map_err(Refusal::into_response)?;
        if front.host.is_stopping() {
            let mut refused = unavailable("this node is stopping");
            close(refused.headers_mut());
            return Err(refused);
        }
        match Arc::clone(&front.requests).try_acquire_owned() {
            Ok(permit) => Ok(Self {
                front: Arc::clone(front),
                _permit: permit,
                _in_flight: InFlight::begin(&parts.extensions),
            }),
            Err(_) => Err(unavailable(
                "this node has reached its limit of concurrent requests",
            )),
        }
    }
}
