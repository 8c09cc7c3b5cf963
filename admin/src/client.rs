//! Sends requests to the routes of a running node.

use std::fmt;
#[cfg(unix)]
use std::path::Path;
use std::pin::pin;
#[cfg(unix)]
use std::sync::Arc;
use std::time::Duration;

use reqwest::{ClientBuilder, Method, RequestBuilder, Response, StatusCode};
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::time::timeout;

use crate::deadline::{HEADER, TIMEOUT_MAX};
use crate::millis;
use crate::routes::STEP_TIMEOUT;
#[cfg(unix)]
use crate::socket_path::SocketPath;

/// The time allowed for connecting, and for a response to arrive after the node's own timeout.
const GRACE: Duration = Duration::from_secs(10);

/// The size in bytes after which the rest of an error response is not read.
const ERROR_BODY_BYTES_MAX: usize = 1 << 20;

/// An error from a request to a node.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ClientError {
    /// The node cannot be reached, or its response cannot be read.
    #[error("no response from {node}; {advice}")]
    Unreachable {
        /// The node's address or socket.
        node: String,
        /// The things to check.
        advice: &'static str,
        /// The cause.
        source: reqwest::Error,
    },
    /// The node has refused the request.
    #[error("{reason} ({status})")]
    Refused {
        /// The status of the response.
        status: StatusCode,
        /// The node's error message.
        reason: String,
    },
}

impl ClientError {
    /// Returns whether the node has responded that the same request may succeed later.
    pub fn is_retryable(&self) -> bool {
        matches!(self, Self::Refused { status, .. } if *status == StatusCode::SERVICE_UNAVAILABLE)
    }
}

/// A client of one node. It is displayed as the node's address or socket.
#[derive(Clone, Debug)]
pub struct Client {
    http: reqwest::Client,
    base: String,
    node: String,
    advice: &'static str,
    /// Keeps the path of the socket valid.
    #[cfg(unix)]
    _socket: Option<Arc<SocketPath>>,
}

impl fmt::Display for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.node)
    }
}

impl Client {
    /// Creates a client for the HTTP port at `address`, which is a `HOST:PORT` or a URL.
    ///
    /// # Errors
    ///
    /// Returns an error if the HTTP client cannot be created.
    pub fn of_address(address: &str) -> Result<Self, ClientError> {
        let scheme = if address.contains("://") {
            ""
        } else {
            "http://"
        };
        let base = format!("{scheme}{}", address.trim_end_matches('/'));
        let advice = "check the address, and that the node is running";
        Self::new(ClientBuilder::new(), base, address.to_owned(), advice)
    }

    /// Creates a client for the Unix socket in the data directory `directory`.
    ///
    /// # Errors
    ///
    /// Returns an error if the HTTP client cannot be created.
    #[cfg(unix)]
    pub fn of_directory(directory: &Path) -> Result<Self, ClientError> {
        let node = directory.join(crate::SOCKET).display().to_string();
        let advice = "check that the node is running with its tools enabled, that this is its data \
                      directory, and that you are the user that runs it";
        let socket = SocketPath::new(directory);
        let client = Self::new(
            ClientBuilder::new().unix_socket(socket.path.clone()),
            "http://localhost".to_owned(),
            node,
            advice,
        )?;
        Ok(Self {
            _socket: Some(Arc::new(socket)),
            ..client
        })
    }

    fn new(
        http: ClientBuilder,
        base: String,
        node: String,
        advice: &'static str,
    ) -> Result<Self, ClientError> {
        let http = http.no_proxy().redirect(reqwest::redirect::Policy::none());
        match http.connect_timeout(GRACE).build() {
            Ok(http) => Ok(Self {
                http,
                base,
                node,
                advice,
                #[cfg(unix)]
                _socket: None,
            }),
            Err(source) => Err(ClientError::Unreachable {
                node,
                advice,
                source,
            }),
        }
    }

    /// Sends a request with a JSON `body`, unless that is null, and returns the JSON response. The
    /// node works on the request for up to `timeout`, which is capped at ten minutes.
    ///
    /// # Errors
    ///
    /// Returns an error if the node does not respond, or refuses the request.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, a change may stop partway. Repeat the request to resume it.
    pub async fn request<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
        body: &Value,
        timeout: Duration,
    ) -> Result<T, ClientError> {
        let timeout = timeout.clamp(Duration::from_millis(1), TIMEOUT_MAX);
        let mut request = self
            .http
            .request(method, format!("{}{path}", self.base))
            .header(HEADER, millis(timeout))
            .timeout(timeout + GRACE);
        if !body.is_null() {
            request = request.json(body);
        }
        let response = self.send(request).await?;
        response
            .json()
            .await
            .map_err(|source| self.unreachable(source))
    }

    /// Starts a backup, and returns the response whose body is the backup.
    pub(crate) async fn backup(&self, is_partial: bool) -> Result<Response, ClientError> {
        let query = if is_partial { "?partial" } else { "" };
        let url = format!("{}/admin/backup{query}", self.base);
        self.while_responsive(self.send(self.http.get(url))).await?
    }

    /// Waits for `work` for as long as the node responds to other requests. There is no fixed
    /// timeout, because a node sends nothing while it saves a snapshot. The node itself aborts a
    /// save that makes no progress.
    pub(crate) async fn while_responsive<T>(
        &self,
        work: impl Future<Output = T>,
    ) -> Result<T, ClientError> {
        let mut work = pin!(work);
        loop {
            if let Ok(output) = timeout(STEP_TIMEOUT, &mut work).await {
                return Ok(output);
            }
            self.request::<Value>(Method::GET, "/admin/events", &Value::Null, GRACE)
                .await?;
        }
    }

    async fn send(&self, request: RequestBuilder) -> Result<Response, ClientError> {
        let retry = request.try_clone();
        let mut response = request
            .send()
            .await
            .map_err(|error| self.unreachable(error))?;
        // A node refuses unknown host names to protect browsers from DNS rebinding. Retry with
        // `Host: localhost`, which a web page cannot do.
        if response.status() == StatusCode::MISDIRECTED_REQUEST
            && let Some(retry) = retry
        {
            response = retry
                .header(reqwest::header::HOST, "localhost")
                .send()
                .await
                .map_err(|error| self.unreachable(error))?;
        }

        let status = response.status();
        if status.is_success() {
            return Ok(response);
        }
        // Limit how much is read, because a server that is not a node may send a body of any
        // length.
        let mut body = Vec::new();
        while body.len() < ERROR_BODY_BYTES_MAX
            && let Ok(Some(chunk)) = response.chunk().await
        {
            body.extend(chunk);
        }
        let body: Value = serde_json::from_slice(&body).unwrap_or_default();
        let reason = body["error"]
            .as_str()
            .unwrap_or("the server may not be a Quicraft node")
            .to_owned();
        Err(ClientError::Refused { status, reason })
    }

    fn unreachable(&self, source: reqwest::Error) -> ClientError {
        ClientError::Unreachable {
            node: self.node.clone(),
            advice: self.advice,
            source: source.without_url(),
        }
    }
}
