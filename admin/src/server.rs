//! Serves a router on a TCP port or a Unix socket, with a bounded number of connections.
//!
//! The port is open to anyone. Without limits, its connections could use up the file descriptors
//! that the Raft log needs.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use axum::Router;
use axum::http::StatusCode;
use hyper::server::conn::http1;
use hyper::service::{Service as _, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use quicraft_transport::internal::descriptors::{is_exhausted, with_reserve};
use quicraft_transport::internal::task::TaskOwner;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpListener;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{sleep, timeout};

use crate::{Refusal, SOCKET};

/// The number of connections that a server handles concurrently. At the limit, the oldest one that
/// has not sent a request is closed, so that idle clients cannot delay a probe.
const CONNECTIONS_MAX: usize = 128;

/// The connection limit while the server uses the reserved file descriptors, which the Raft log
/// also needs.
const SCARCE_CONNECTIONS_MAX: usize = 8;

/// The time within which a client must send its request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// The longest life of a connection to the TCP port. No read-only request takes this long.
const LIFETIME: Duration = Duration::from_secs(60);

/// The pause after a connection could not be accepted.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// An error from starting a [`Server`].
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ServeError {
    /// The TCP port cannot be bound.
    #[error("cannot bind {address} (TCP); stop the program that uses it, or use another address")]
    Port {
        /// The requested address.
        address: SocketAddr,
        /// The I/O error.
        source: io::Error,
    },
    /// The Unix socket cannot be created.
    #[error("cannot create the socket {}", path.display())]
    Socket {
        /// The socket's path.
        path: PathBuf,
        /// The I/O error.
        source: io::Error,
    },
}

/// A running server. Dropping it closes the server and all of its connections.
#[derive(Debug)]
#[must_use = "the server stops when this value is dropped"]
pub struct Server {
    task: AbortHandle,
    address: Option<SocketAddr>,
    socket: Option<PathBuf>,
}

impl Server {
    /// Returns the address of the TCP port, or `None` if the server uses a Unix socket.
    pub const fn local_addr(&self) -> Option<SocketAddr> {
        self.address
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.task.abort();
        if let Some(socket) = &self.socket {
            // If the socket cannot be removed, the next start replaces it.
            drop(std::fs::remove_file(socket));
        }
    }
}

/// A server that is starting. Unlike a `BoxFuture`, it keeps the public futures `Sync`.
type Starting<'a> = Pin<Box<dyn Future<Output = Result<Server, ServeError>> + Send + Sync + 'a>>;

pub(crate) fn on_port(address: SocketAddr, router: Router) -> Starting<'static> {
    Box::pin(async move {
        let listener = TcpListener::bind(address)
            .await
            .map_err(|source| ServeError::Port { address, source })?;
        Ok(Server {
            address: listener.local_addr().ok(),
            // No `TaskOwner` has to watch this task for panics, because `/healthz` stops responding
            // if the task dies.
            task: tokio::spawn(serve(listener, router, LIFETIME)).abort_handle(),
            socket: None,
        })
    })
}

pub(crate) fn on_socket(directory: &Path, router: Router, tasks: TaskOwner) -> Starting<'_> {
    Box::pin(async move {
        let path = directory.join(SOCKET);
        match bind_socket(directory).await {
            Ok(listener) => Ok(Server {
                // Connections have no time limit here, because a backup or a membership change can
                // take arbitrarily long.
                task: tokio::spawn(tasks.own(serve(listener, router, Duration::MAX)))
                    .abort_handle(),
                address: None,
                socket: Some(path),
            }),
            Err(source) => Err(ServeError::Socket { path, source }),
        }
    })
}

#[cfg(unix)]
async fn bind_socket(directory: &Path) -> io::Result<tokio::net::UnixListener> {
    use std::fs::Permissions;
    use std::os::unix::fs::{FileTypeExt as _, PermissionsExt as _};

    use tokio::fs;
    use tokio::net::{UnixSocket, UnixStream};

    let short = crate::socket_path::SocketPath::new(directory);
    let path = &short.path;
    // Remove a stale socket that a killed process has left behind.
    let existing = fs::symlink_metadata(path).await;
    if existing.is_ok_and(|metadata| metadata.file_type().is_socket())
        && let Err(error) = UnixStream::connect(path).await
        && error.kind() == io::ErrorKind::ConnectionRefused
    {
        fs::remove_file(path).await?;
    }
    let socket = UnixSocket::new_stream()?;
    socket.bind(path)?;
    // No client can connect before `listen`, so the default permissions never apply.
    fs::set_permissions(path, Permissions::from_mode(0o600)).await?;
    let backlog = 128;
    socket.listen(backlog)
}

#[cfg(not(unix))]
fn bind_socket(_: &Path) -> std::future::Ready<io::Result<TcpListener>> {
    let reason = "this system has no Unix sockets; mount control_router behind your authorisation";
    std::future::ready(Err(io::Error::new(io::ErrorKind::Unsupported, reason)))
}

/// A socket that accepts connections.
trait Listener: Send + Sync {
    type Stream: AsyncRead + AsyncWrite + Send + Unpin + 'static;

    fn poll_stream(&self, cx: &mut Context<'_>) -> Poll<io::Result<Self::Stream>>;
}

impl Listener for TcpListener {
    type Stream = tokio::net::TcpStream;

    fn poll_stream(&self, cx: &mut Context<'_>) -> Poll<io::Result<Self::Stream>> {
        self.poll_accept(cx).map_ok(|(stream, _address)| stream)
    }
}

#[cfg(unix)]
impl Listener for tokio::net::UnixListener {
    type Stream = tokio::net::UnixStream;

    fn poll_stream(&self, cx: &mut Context<'_>) -> Poll<io::Result<Self::Stream>> {
        self.poll_accept(cx).map_ok(|(stream, _address)| stream)
    }
}

/// Accepts a connection, even if the application has used up its file descriptors. Also returns
/// whether the descriptors were used up.
async fn accept<L: Listener>(listener: &L) -> (L::Stream, bool) {
    loop {
        let mut is_scarce = false;
        let accepted = poll_fn(|cx| poll_with_reserve(listener, cx, &mut is_scarce));
        match accepted.await {
            Ok(stream) => return (stream, is_scarce),
            Err(_) => sleep(ACCEPT_PAUSE).await,
        }
    }
}

/// Polls for a connection. If the file descriptors are used up, this sets `is_scarce` and tries
/// again with a reserved one.
fn poll_with_reserve<L: Listener>(
    listener: &L,
    cx: &mut Context<'_>,
    is_scarce: &mut bool,
) -> Poll<io::Result<L::Stream>> {
    // `with_reserve` needs the error outside the `Poll`.
    let attempt = with_reserve(|| match listener.poll_stream(cx) {
        Poll::Ready(Err(error)) => {
            if is_exhausted(&error) {
                *is_scarce = true;
            }
            Err(error)
        }
        polled => Ok(polled),
    });
    match attempt {
        Ok(polled) => polled,
        Err(error) => Poll::Ready(Err(error)),
    }
}

/// A connection that may not have sent its request yet.
struct NewConnection {
    task: AbortHandle,
    has_request: Arc<AtomicBool>,
}

impl NewConnection {
    fn is_silent(&self) -> bool {
        !self.has_request.load(Ordering::Relaxed)
    }
}

async fn serve(listener: impl Listener, router: Router, lifetime: Duration) {
    let unknown = "unknown path; use /, /healthz, /readyz, /metrics or /admin/...";
    let router = router.fallback(async move || Refusal::new(StatusCode::NOT_FOUND, unknown));
    let mut http = http1::Builder::new();
    http.timer(TokioTimer::new());
    http.header_read_timeout(REQUEST_TIMEOUT).keep_alive(false);
    // The connections that may not have sent a request yet, oldest first.
    let mut silent = VecDeque::<NewConnection>::new();
    let mut connections = JoinSet::new();
    loop {
        silent.retain(|connection| !connection.task.is_finished() && connection.is_silent());
        // One more connection is accepted at the limit if a silent one can be closed for it.
        let has_room = if silent.is_empty() {
            connections.len() < CONNECTIONS_MAX
        } else {
            connections.len() <= CONNECTIONS_MAX
        };
        let (stream, is_scarce) = tokio::select! {
            Some(_) = connections.join_next() => continue,
            accepted = accept(&listener), if has_room => accepted,
        };

        let limit = if is_scarce {
            SCARCE_CONNECTIONS_MAX
        } else {
            CONNECTIONS_MAX
        };
        if connections.len() >= limit {
            // Yield first, so that a connection whose request has already arrived can read it and
            // is not closed as silent.
            tokio::task::yield_now().await;
            if let Some(oldest) = silent.iter().find(|connection| connection.is_silent()) {
                oldest.task.abort();
            }
        }

        let has_request = Arc::new(AtomicBool::new(false));
        let service = service_fn({
            let has_request = Arc::clone(&has_request);
            let routes = TowerToHyperService::new(router.clone());
            move |request| {
                has_request.store(true, Ordering::Relaxed);
                routes.call(request)
            }
        });
        let connection = http.serve_connection(TokioIo::new(stream), service);
        let task = connections.spawn(timeout(lifetime, connection));
        silent.push_back(NewConnection { task, has_request });
        debug_assert!(
            connections.len() <= CONNECTIONS_MAX + 1,
            "at most one connection exceeds the limit"
        );
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpStream;
    use tokio::time::Instant;

    use super::*;

    #[tokio::test]
    async fn connection_over_the_limit_replaces_the_oldest_silent_one() {
        let server = on_port(([127, 0, 0, 1], 0).into(), Router::new())
            .await
            .unwrap();
        let connect = async || {
            TcpStream::connect(server.local_addr().unwrap())
                .await
                .unwrap()
        };
        let request = async || {
            let (mut stream, mut response) = (connect().await, String::new());
            stream.write_all(b"GET / HTTP/1.1\r\n\r\n").await.unwrap();
            stream.read_to_string(&mut response).await.unwrap();
            assert!(response.contains("unknown path"), "{response}");
        };
        let (started, mut silent) = (Instant::now(), Vec::new());
        for _ in 1..CONNECTIONS_MAX {
            silent.push(connect().await);
        }
        request().await;
        assert!(started.elapsed() < REQUEST_TIMEOUT);
        silent.push(connect().await);
        request().await;
        assert_eq!(silent[0].read(&mut [0]).await.unwrap(), 0);
        assert!(started.elapsed() < REQUEST_TIMEOUT);
    }

    #[cfg(unix)]
    fn task_owner() -> TaskOwner {
        TaskOwner::new(tokio::runtime::Handle::current())
    }

    #[cfg(all(target_os = "linux", feature = "client"))]
    #[tokio::test]
    async fn socket_works_in_a_directory_with_a_long_path() {
        let directory = tempfile::TempDir::with_prefix("long".repeat(50)).unwrap();
        let _server = on_socket(directory.path(), Router::new(), task_owner())
            .await
            .unwrap();
        let client = crate::Client::of_directory(directory.path()).unwrap();
        let error = client.backup(false).await.unwrap_err();
        assert!(error.to_string().contains("unknown path"), "{error}");
    }

    #[cfg(unix)]
    #[tokio::test]
    async fn socket_is_private_and_replaces_only_an_abandoned_socket() {
        use std::os::unix::fs::PermissionsExt as _;

        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join(SOCKET);
        let start = || on_socket(directory.path(), Router::new(), task_owner());
        drop(std::os::unix::net::UnixListener::bind(&path).unwrap());
        let server = start().await.unwrap();
        assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o600);
        assert!(start().await.is_err(), "the socket is in use");
        drop(server);
        assert!(!path.exists());
        std::fs::write(&path, "data").unwrap();
        assert!(start().await.is_err(), "another file is not deleted");
    }
}
