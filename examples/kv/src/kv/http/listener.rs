//! The TCP listener for client connections. It applies the limits on connections, logs accept
//! errors and batches writes.

use std::io::{self, IoSlice, Write as _};
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::extract::connect_info::Connected;
use axum::serve::{IncomingStream, Listener};
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{Instant, sleep, timeout_at};

use super::connections::{Connection, ConnectionLimits, Connections, Slot};

/// How often idle connections are closed.
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);

/// The minimum time between two warnings about the connection limit.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// The response to a connection over the limit.
const AT_LIMIT: &[u8] = b"HTTP/1.1 503 Service Unavailable\r\nconnection: close\r\n\
    retry-after: 1\r\ncontent-type: application/json\r\ncontent-length: 85\r\n\r\n\
    {\"error\":\"this node has reached its limit of connections\",\"group\":null,\"leader\":null}";

/// How long to wait before accepting connections again after an error. The pause gives other
/// connections time to close and free their file descriptors.
const PAUSE: Duration = Duration::from_secs(1);

/// How long a client connection may be idle before TCP keep-alive probes are sent.
///
/// A client that loses power never closes its connection. The probes detect this, and the file
/// descriptor is freed after this idle time plus the system's probe timeout (11 minutes on Linux).
const KEEPALIVE_IDLE: Duration = Duration::from_secs(60);

/// A TCP listener that logs a warning when it fails to accept a connection, which axum's own
/// listener does not do. Consecutive failures produce only one warning.
pub(super) struct ClientListener {
    listener: TcpListener,
    warned: bool,
    connections: Connections,
    next_sweep: Instant,
    next_limit_warning: Instant,
}

impl ClientListener {
    pub(super) fn new(listener: TcpListener, limits: ConnectionLimits) -> Self {
        Self {
            listener,
            warned: false,
            connections: Connections::new(limits),
            next_sweep: Instant::now(),
            next_limit_warning: Instant::now(),
        }
    }

    /// Closes a connection that exceeds the limit, after trying to tell the client why.
    fn reject(&mut self, stream: TcpStream) {
        // The write does not block. If it fails, the client only sees the connection close.
        drop(
            stream
                .into_std()
                .and_then(|mut stream| stream.write(AT_LIMIT)),
        );
        if Instant::now() >= self.next_limit_warning {
            self.next_limit_warning = Instant::now() + WARNING_INTERVAL;
            tracing::warn!(
                target: "quicraft::kv", limit = self.connections.limit(),
                "refusing client connections; raise --max-connections and the file descriptor \
                 limit (ulimit -n), or make the clients use fewer connections"
            );
        }
    }

    async fn refused(&mut self, error: io::Error) {
        let kind = error.kind();
        // The client disconnected before it was accepted.
        if kind == io::ErrorKind::ConnectionAborted || kind == io::ErrorKind::ConnectionReset {
            return;
        }
        if !self.warned {
            self.warned = true;
            tracing::warn!(
                target: "quicraft::kv", error = %error,
                "cannot accept client connections; raise the file descriptor limit (ulimit -n)"
            );
        }
        sleep(PAUSE).await;
    }
}

impl Listener for ClientListener {
    type Io = BatchingStream;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (BatchingStream, SocketAddr) {
        loop {
            if Instant::now() >= self.next_sweep {
                self.connections.close_idle();
                self.next_sweep = Instant::now() + SWEEP_INTERVAL;
            }
            let Ok(accepted) = timeout_at(self.next_sweep, self.listener.accept()).await else {
                continue;
            };
            match accepted {
                Ok((stream, client)) => {
                    self.warned = false;
                    let Some(slot) = self.connections.admit().await else {
                        self.reject(stream);
                        continue;
                    };
                    let keepalive = TcpKeepalive::new().with_time(KEEPALIVE_IDLE);
                    // These options fail only on a closed connection, which the first read detects.
                    drop(SockRef::from(&stream).set_tcp_keepalive(&keepalive));
                    // Disable Nagle's algorithm, or a response written in two parts would wait
                    // 40 ms for a delayed ACK.
                    drop(stream.set_nodelay(true));
                    let stream = BatchingStream {
                        stream,
                        waited: false,
                        slot,
                    };
                    return (stream, client);
                }
                Err(error) => self.refused(error).await,
            }
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }
}

/// A TCP stream that yields to other ready tasks before each write.
///
/// Client requests that are committed together complete at the same moment. Yielding lets HTTP/2
/// collect their responses and send them in a single write.
pub(super) struct BatchingStream {
    stream: TcpStream,
    waited: bool,
    /// This field is declared last, so that the slot is released after the file descriptor.
    slot: Slot,
}

impl Connected<IncomingStream<'_, ClientListener>> for Connection {
    fn connect_info(stream: IncomingStream<'_, ClientListener>) -> Self {
        stream.io().slot.connection.clone()
    }
}

impl BatchingStream {
    /// Yields to other tasks once before each attempt to write.
    fn poll_turn(&mut self, cx: &Context<'_>) -> Poll<()> {
        if self.waited {
            self.waited = false;
            return Poll::Ready(());
        }
        self.waited = true;
        cx.waker().wake_by_ref();
        Poll::Pending
    }

    /// Runs `write` after other tasks have had their turn, and marks the connection as active when
    /// the write completes.
    fn poll_written(
        &mut self,
        cx: &mut Context<'_>,
        write: impl FnOnce(Pin<&mut TcpStream>, &mut Context<'_>) -> Poll<io::Result<usize>>,
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_turn(cx));
        self.slot.connection.check(cx)?;
        let written = ready!(write(Pin::new(&mut self.stream), cx));
        self.slot.connection.mark_active();
        Poll::Ready(written)
    }
}

impl AsyncRead for BatchingStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.slot.connection.check(cx)?;
        Pin::new(&mut self.stream).poll_read(cx, buffer)
    }
}

impl AsyncWrite for BatchingStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_written(cx, |stream, cx| stream.poll_write(cx, bytes))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        pieces: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.poll_written(cx, |stream, cx| stream.poll_write_vectored(cx, pieces))
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    #[tokio::test]
    async fn accepted_connections_have_keepalive_and_nodelay() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut listener = ClientListener::new(listener, ConnectionLimits::default());
        let address = listener.local_addr().unwrap();
        let (_client, (taken, _)) = tokio::join!(TcpStream::connect(address), listener.accept());
        assert!(SockRef::from(&taken.stream).keepalive().unwrap());
        assert!(taken.stream.nodelay().unwrap());
    }

    #[tokio::test]
    async fn a_write_yields_to_ready_tasks_first() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut listener = ClientListener::new(listener, ConnectionLimits::default());
        let address = listener.local_addr().unwrap();
        let (client, (mut taken, _)) = tokio::join!(TcpStream::connect(address), listener.accept());
        for _ in 0..2 {
            let another = tokio::spawn(async {});
            taken.write_all(b"answer").await.unwrap();
            assert!(another.is_finished());
        }
        drop(taken);
        let mut sent = String::new();
        client.unwrap().read_to_string(&mut sent).await.unwrap();
        assert_eq!(sent, "answeranswer");
    }
}
