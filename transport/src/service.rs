//! The [`Service`] trait, which handles incoming calls and returns their replies.
//!
//! Requests and replies are opaque bytes, addressed by group and method. The openraft network and
//! an application's own RPCs implement the same trait.

use std::pin::Pin;
use std::task::{Context, Poll};
use std::{fmt, io};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::BoxStream;
use tokio::io::{AsyncRead, ReadBuf};
use tokio::time::Instant;

use crate::admission::AuthenticatedNode;
use crate::{GroupId, Refusal, RefusalCode, TraceContext};

/// The metadata of an incoming call.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct CallContext {
    /// The authenticated sender. A service never needs to trust the body for the sender's identity.
    pub from: AuthenticatedNode,
    /// The group that the call is addressed to.
    pub group: GroupId,
    /// The method number, whose meaning is defined by the service.
    pub method: u16,
    /// The time at which the caller stops waiting for a response. If the caller set no deadline,
    /// this is 60 s after the call arrived.
    ///
    /// The deadline stops applying to an append stream or a snapshot transfer once it has been
    /// passed to the service. Such a stream stays open for as long as it makes progress.
    pub deadline: Instant,
    /// The caller's trace context, if it sent one.
    pub trace: Option<TraceContext>,
    /// The protocol version of the connection that the call arrived on.
    pub version: u16,
}

/// The requests of an append stream, in the order that the peer sent them.
///
/// The stream ends when the peer finishes or resets its side, or when the link is lost.
pub type AppendStreamRequests = BoxStream<'static, Bytes>;

/// The replies of an append stream, one for each request and in the same order.
///
/// Yielding a refusal or ending this stream closes the append stream.
pub type AppendStreamReplies = BoxStream<'static, Result<Bytes, Refusal>>;

/// Handles the incoming calls for one group.
///
/// Every method has a default implementation that refuses with [`RefusalCode::UnknownMethod`], so a
/// service only implements the kinds of call that it supports. If a handler panics, the call is
/// refused with [`RefusalCode::HandlerPanicked`] and the link stays up.
///
/// # Cancel safety
///
/// A returned future or stream is dropped when the caller cancels the call or resets its stream,
/// when the deadline passes, and when the link is lost. For an append stream or a snapshot
/// transfer, it is also dropped when the service's [`Registration`](crate::Registration) is
/// dropped.
pub trait Service: Send + Sync + 'static {
    /// Handles one call on the Control or Call lane.
    ///
    /// The future must not block. It is first polled on the task that reads calls from the stream,
    /// and is moved to its own task only if it is not immediately ready.
    fn call(
        &self,
        context: CallContext,
        body: Bytes,
    ) -> BoxFuture<'static, Result<Bytes, Refusal>> {
        let _ = body;
        let method = context.method;
        Box::pin(async move { Err(Refusal::unknown_method(method)) })
    }

    /// Handles an ordered stream of requests on the Append lane.
    ///
    /// Keep the replies small, because the transport does not limit how many reply bytes are in
    /// flight on this lane. The caller closes the link if it has to buffer 64 MiB of incomplete
    /// replies across all of its streams.
    ///
    /// # Errors
    ///
    /// Returning a refusal closes the stream before its first reply.
    fn append_stream(
        &self,
        context: CallContext,
        requests: AppendStreamRequests,
    ) -> Result<AppendStreamReplies, Refusal> {
        drop(requests);
        Err(Refusal::unknown_method(context.method))
    }

    /// Handles an incoming byte stream on the Snapshot lane, and returns the reply after consuming
    /// the stream.
    ///
    /// `head` is the request body that the sender wrote before the snapshot's bytes. Reading from
    /// `body` allows the sender to send more data, so read no faster than the data can be stored.
    fn snapshot_stream(
        &self,
        context: CallContext,
        head: Bytes,
        body: SnapshotStreamBody,
    ) -> BoxFuture<'static, Result<Bytes, Refusal>> {
        drop((head, body));
        let method = context.method;
        Box::pin(async move { Err(Refusal::unknown_method(method)) })
    }
}

impl fmt::Debug for dyn Service {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Service")
    }
}

/// A reader for the incoming bytes of a snapshot transfer. It yields exactly the number of bytes
/// that the sender announced, or an error.
///
/// Reading from the body allows the sender to send more data, so read no faster than you can store
/// the data. Dropping the body stops the sender.
pub struct SnapshotStreamBody {
    length: u64,
    reader: Box<dyn AsyncRead + Send + Sync + Unpin>,
}

impl SnapshotStreamBody {
    pub(crate) fn new(length: u64, reader: impl AsyncRead + Send + Sync + Unpin + 'static) -> Self {
        Self {
            length,
            reader: Box::new(reader),
        }
    }

    /// Returns the total length in bytes that the sender announced.
    pub const fn length(&self) -> u64 {
        self.length
    }
}

impl fmt::Debug for SnapshotStreamBody {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SnapshotStreamBody")
            .field("length", &self.length)
            .finish_non_exhaustive()
    }
}

impl AsyncRead for SnapshotStreamBody {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.reader).poll_read(cx, buffer)
    }
}

impl Refusal {
    fn unknown_method(method: u16) -> Self {
        Self::new(
            RefusalCode::UnknownMethod,
            format!("method {method} is not served here"),
        )
    }
}
