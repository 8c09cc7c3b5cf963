//! A plaintext HTTP/2 client. All stores use it, so client overhead does not affect the
//! comparison.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use h2::client::SendRequest;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tonic::codegen::http::{HeaderMap, Request, StatusCode, request};

use super::processes::Member;
use crate::Failure;
use crate::peers::CALL_LIMIT;

/// Maximum concurrent requests per connection. The servers allow at least 200.
const STREAMS: usize = 128;

/// The connections to one node. Clones share them.
#[derive(Clone)]
pub(super) struct Http2 {
    url: String,
    connections: Vec<SendRequest<Bytes>>,
}

/// An HTTP response.
#[derive(Debug)]
pub(super) struct Response {
    pub(super) status: StatusCode,
    pub(super) body: Bytes,
    pub(super) trailers: Option<HeaderMap>,
}

impl Response {
    /// Returns an error with the body and the request's `key`, unless the status is 200.
    pub(super) fn expect_ok(self, key: &str) -> Result<(), Failure> {
        if self.status == StatusCode::OK {
            return Ok(());
        }
        let message = String::from_utf8_lossy(&self.body);
        Err(format!("{} for {key}: {message}", self.status).into())
    }
}

/// Requests `path` from the server at `url`, over a new connection.
pub(super) async fn get(url: &str, path: &str) -> Result<Response, Failure> {
    let node = Http2::connect(url, 1).await?;
    let request = node.request("GET", path).body(())?;
    node.send(0, request, Bytes::new()).await
}

impl Http2 {
    /// Connects to `http://host:port` with enough connections for `requests` concurrent requests.
    pub(super) async fn connect(url: &str, requests: usize) -> Result<Self, Failure> {
        let address = url.strip_prefix("http://").ok_or("not an http:// URL")?;
        let mut connections = Vec::new();
        for _ in 0..requests.div_ceil(STREAMS).max(1) {
            let stream = TcpStream::connect(address).await?;
            stream.set_nodelay(true)?;
            let (sender, connection) = h2::client::handshake(stream).await?;
            // The task ends when the last sender is dropped. Connection errors reach the callers.
            drop(tokio::spawn(connection));
            connections.push(sender);
        }
        Ok(Self {
            url: url.to_owned(),
            connections,
        })
    }

    /// Connects to each of `members` as [`Self::connect`] does.
    pub(super) async fn connect_all(
        members: &[Member],
        requests: usize,
    ) -> Result<Arc<[Self]>, Failure> {
        let mut nodes = Vec::new();
        for member in members {
            nodes.push(Self::connect(&member.url(), requests).await?);
        }
        Ok(nodes.into())
    }

    /// Returns a request builder for `path`.
    pub(super) fn request(&self, method: &str, path: &str) -> request::Builder {
        let uri = format!("{}{path}", self.url);
        Request::builder().method(method).uri(uri)
    }

    /// Sends a request over the connection selected by `number`.
    pub(super) async fn send(
        &self,
        number: u64,
        request: Request<()>,
        body: Bytes,
    ) -> Result<Response, Failure> {
        timeout(CALL_LIMIT, self.exchange(number, request, body)).await?
    }

    async fn exchange(
        &self,
        number: u64,
        request: Request<()>,
        body: Bytes,
    ) -> Result<Response, Failure> {
        let index = usize::try_from(number)? % self.connections.len();
        let mut sender = self.connections[index].clone().ready().await?;
        let (response, mut sent) = sender.send_request(request, body.is_empty())?;
        if !body.is_empty() {
            sent.send_data(body, true)?;
        }
        let (head, mut incoming) = response.await?.into_parts();
        let mut body = BytesMut::new();
        while let Some(part) = incoming.data().await {
            let part = part?;
            incoming.flow_control().release_capacity(part.len())?;
            body.extend_from_slice(&part);
        }
        Ok(Response {
            status: head.status,
            body: body.freeze(),
            trailers: incoming.trailers().await?,
        })
    }
}
