//! Error responses: their status codes, headers and bodies.

use axum::Json;
use axum::extract::rejection::{JsonRejection, PathRejection};
use axum::http::header::{CONNECTION, RETRY_AFTER};
use axum::http::{HeaderValue, StatusCode};
use axum::response::{IntoResponse, Response};
use quicraft_manager::{ClusterError, MetaRefusal, OperationError, RequestError};
use serde::Serialize;

use crate::one_line;

/// The value of the `Retry-After` header, in seconds. An election takes about this long.
const RETRY_AFTER_SECONDS: &str = "1";

/// An error response, whose body is `{"error": ..., "group": ..., "leader": ...}`.
#[derive(Debug)]
#[must_use]
pub struct Refusal {
    status: StatusCode,
    error: String,
    group: Option<u64>,
    leader: Option<u64>,
    reason: Option<String>,
}

#[derive(Serialize)]
struct RefusalBody<'a> {
    error: &'a str,
    group: Option<u64>,
    leader: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    reason: Option<&'a str>,
}

/// The `error` field of the response to a request whose outcome is unknown.
const UNKNOWN: &str = "unknown";

impl Refusal {
    /// Creates a response with the message `error`. A 503 response asks the client to retry.
    pub fn new(status: StatusCode, error: impl Into<String>) -> Self {
        Self {
            status,
            error: error.into(),
            group: None,
            leader: None,
            reason: None,
        }
    }

    /// Names the group that the error concerns.
    pub const fn of(mut self, group: u64) -> Self {
        self.group = Some(group);
        self
    }

    /// Converts the error of a failed request to `group` into a response.
    pub fn request(group: u64, error: &RequestError) -> Self {
        let text = format!("{error:#}");
        let refusal = match error {
            RequestError::NoLeader { leader, .. } => Self {
                leader: leader.map(|leader| leader.node),
                ..Self::new(StatusCode::SERVICE_UNAVAILABLE, text)
            },
            RequestError::TooLarge { .. } => Self::new(StatusCode::PAYLOAD_TOO_LARGE, text),
            RequestError::Unknown { asked, .. } => Self {
                leader: Some(asked.node),
                reason: Some(text),
                ..Self::new(StatusCode::GATEWAY_TIMEOUT, UNKNOWN)
            },
            RequestError::Failed { asked, .. } => Self {
                leader: Some(asked.node),
                ..Self::new(StatusCode::INTERNAL_SERVER_ERROR, text)
            },
            RequestError::Overloaded { .. }
            | RequestError::Stopped { .. }
            | RequestError::OtherCluster { .. } => Self::new(StatusCode::SERVICE_UNAVAILABLE, text),
            // For variants added later, we cannot tell whether the request took effect.
            _ => Self::new(StatusCode::INTERNAL_SERVER_ERROR, text),
        };
        refusal.of(group)
    }
}

impl From<ClusterError> for Refusal {
    fn from(error: ClusterError) -> Self {
        let status = match &error {
            ClusterError::Node(_) | ClusterError::Name(_) => StatusCode::BAD_REQUEST,
            // Replace the manager's message, which names a Rust method, with one that names the
            // command and the route.
            ClusterError::Refused(MetaRefusal::OtherAddress { node, known }) => {
                let error = format!(
                    "node {node} is already a member at {known}; to change its address, run \
                     `quicraft address`, or POST to /admin/address"
                );
                return Self::new(StatusCode::CONFLICT, error);
            }
            ClusterError::Refused(_)
            | ClusterError::ListsOnlyItself { .. }
            | ClusterError::NotUpgraded { .. }
            | ClusterError::OtherDeclaration { .. }
            | ClusterError::ReleaseTooOld { .. }
            | ClusterError::NotRebuilt { .. }
            | ClusterError::NotRepaired { .. }
            | ClusterError::Aborted { .. }
            | ClusterError::Indispensable { .. }
            | ClusterError::NoMajority { .. } => StatusCode::CONFLICT,
            ClusterError::UnknownOperation { .. } => StatusCode::NOT_FOUND,
            ClusterError::NotStarted | ClusterError::ShuttingDown => {
                StatusCode::SERVICE_UNAVAILABLE
            }
            error if error.is_retryable() => StatusCode::SERVICE_UNAVAILABLE,
            _ => StatusCode::INTERNAL_SERVER_ERROR,
        };
        Self::new(status, one_line(&error))
    }
}

impl From<OperationError> for Refusal {
    fn from(error: OperationError) -> Self {
        let status = match error {
            OperationError::UnknownGroup { .. } => StatusCode::NOT_FOUND,
            OperationError::Timeout { .. } => StatusCode::SERVICE_UNAVAILABLE,
            _ => StatusCode::CONFLICT,
        };
        Self::new(status, one_line(&error))
    }
}

impl From<JsonRejection> for Refusal {
    fn from(error: JsonRejection) -> Self {
        Self::new(error.status(), error.body_text())
    }
}

impl From<PathRejection> for Refusal {
    fn from(error: PathRejection) -> Self {
        Self::new(StatusCode::BAD_REQUEST, error.body_text())
    }
}

impl IntoResponse for Refusal {
    fn into_response(self) -> Response {
        let body = RefusalBody {
            error: &self.error,
            group: self.group,
            leader: self.leader,
            reason: self.reason.as_deref(),
        };
        let mut response = (self.status, Json(body)).into_response();
        let headers = response.headers_mut();
        if self.status == StatusCode::SERVICE_UNAVAILABLE {
            headers.insert(RETRY_AFTER, HeaderValue::from_static(RETRY_AFTER_SECONDS));
        }
        if self.status == StatusCode::REQUEST_TIMEOUT {
            // The rest of the body may still arrive, and must not be parsed as the next request.
            headers.insert(CONNECTION, HeaderValue::from_static("close"));
        }
        response
    }
}
