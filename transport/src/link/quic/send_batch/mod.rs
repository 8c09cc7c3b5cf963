//! Combines several of quinn's transmits (groups of datagrams) from a busy connection into one
//! system call.
//!
//! quinn passes at most ten datagrams to the socket at a time, or seven if jumbo frames are
//! enabled. Segmentation offload can handle 45 ordinary datagrams at almost the same cost, for both
//! the sender and the receiver. A full transmit is therefore held back until the current poll of
//! the connection's task ends, and later transmits are appended to it. No datagram waits for a
//! later poll unless the socket's send buffer is full.

use std::cell::RefCell;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use quinn::udp::{EcnCodepoint, Transmit};
use quinn::{AsyncUdpSocket, UdpPoller};
use tokio_util::task::task_tracker::TaskTrackerToken;

use crate::limits::UDP_PAYLOAD_BYTES_MAX;

/// The maximum number of times in a row that a connection's task is polled to fill one batch of
/// datagrams. More than one poll is useful because quinn stops after sending 20 datagrams per poll.
const POLLS_MAX: usize = 2;

tokio::task_local! {
    /// The datagrams that the quinn task being polled has produced, but that have not been sent
    /// yet.
    static BATCH: RefCell<Option<Batch>>;
}

/// An open socket. A node that is shutting down waits until all references to it are dropped.
#[derive(Debug)]
pub(super) struct OpenSocket {
    pub(super) inner: Arc<dyn AsyncUdpSocket>,
    /// A token that makes a shutdown wait for this socket. The field is declared last, so that the
    /// token is dropped after the socket.
    pub(super) held: TaskTrackerToken,
}

/// A batch of datagrams to send in one system call. All datagrams have the same destination and the
/// same size, except that the last datagram may be shorter.
struct Batch {
    socket: Arc<OpenSocket>,
    destination: SocketAddr,
    ecn: Option<EcnCodepoint>,
    src_ip: Option<IpAddr>,
    segment_size: usize,
    bytes_max: usize,
    contents: Vec<u8>,
}

impl Batch {
    /// Starts a new batch with the datagrams of `transmit`. Returns `None` if batching would not
    /// help. That is the case if `transmit` does not consist entirely of full-size segments, or if
    /// it would fill more than half of the batch.
    fn begin(socket: &Arc<OpenSocket>, transmit: &Transmit<'_>) -> Option<Self> {
        let segment_size = transmit.segment_size?;
        let bytes = transmit.contents.len();
        let bytes_max = segment_size
            .saturating_mul(socket.inner.max_transmit_segments())
            .min(UDP_PAYLOAD_BYTES_MAX);
        if !bytes.is_multiple_of(segment_size) || 2 * bytes > bytes_max {
            return None;
        }

        let mut contents = Vec::with_capacity(bytes_max);
        contents.extend_from_slice(transmit.contents);
        Some(Self {
            socket: Arc::clone(socket),
            destination: transmit.destination,
            ecn: transmit.ecn,
            src_ip: transmit.src_ip,
            segment_size,
            bytes_max,
            contents,
        })
    }

    /// Returns whether `bytes` more bytes can be appended.
    fn has_room(&self, bytes: usize) -> bool {
        let held = self.contents.len();
        held.is_multiple_of(self.segment_size) && held + bytes <= self.bytes_max
    }

    /// Appends the datagrams of `transmit` to the batch, and returns whether that was possible. The
    /// datagrams must fit, and must have the same addresses and ECN marking as the batch. Their
    /// size must also suit the batch's segment size, because the kernel splits the batch into
    /// datagrams at that size.
    fn join(&mut self, transmit: &Transmit<'_>) -> bool {
        let bytes = transmit.contents.len();
        let is_same_path = transmit.destination == self.destination
            && transmit.ecn == self.ecn
            && transmit.src_ip == self.src_ip;
        let size_matches = match transmit.segment_size {
            Some(size) => size == self.segment_size,
            None => bytes <= self.segment_size,
        };
        if !is_same_path || !size_matches || !self.has_room(bytes) {
            return false;
        }

        self.contents.extend_from_slice(transmit.contents);
        true
    }

    fn try_send(&self) -> io::Result<()> {
        debug_assert!(
            self.contents.len() <= self.bytes_max,
            "a batch fits in one send"
        );
        self.socket.inner.try_send(&Transmit {
            destination: self.destination,
            ecn: self.ecn,
            contents: &self.contents,
            segment_size: Some(self.segment_size),
            src_ip: self.src_ip,
        })
    }
}

/// Sends a transmit, either now or when the current task's poll ends. The task's transmits stay in
/// order.
///
/// # Errors
///
/// Returns the socket's error, in which case the transmit was not accepted.
pub(super) fn try_send(socket: &Arc<OpenSocket>, transmit: &Transmit<'_>) -> io::Result<()> {
    let batched = BATCH.try_with(|batch| {
        let mut batch = batch.borrow_mut();
        // A batch for the socket used before a rebind is discarded, like packets on a dead path.
        if let Some(open) = &mut *batch
            && Arc::ptr_eq(&open.socket, socket)
        {
            if open.join(transmit) {
                return Ok(true);
            }
            open.try_send()?;
        }
        *batch = Batch::begin(socket, transmit);
        io::Result::Ok(batch.is_some())
    });

    match batched {
        Ok(Ok(true)) => Ok(()),
        Ok(Err(error)) => Err(error),
        // The transmit is not worth batching, or was not produced by one of quinn's tasks.
        Ok(Ok(false)) | Err(_) => socket.inner.try_send(transmit),
    }
}

/// Returns whether the current task has a batch with room for as many bytes as it already holds.
fn batch_is_half_empty() -> bool {
    BATCH.with(|batch| match &*batch.borrow() {
        Some(batch) => batch.has_room(batch.contents.len()),
        None => false,
    })
}

/// Polls a quinn task while collecting its outgoing datagrams into batches. Any datagrams still
/// unsent after the poll are then sent.
#[derive(Default)]
pub(super) struct SendBatching {
    /// A batch that could not be sent because the socket was full.
    unsent: Option<Batch>,
    /// Wakes the task when the socket becomes writable.
    poller: Option<Pin<Box<dyn UdpPoller>>>,
}

impl SendBatching {
    pub(super) fn poll(
        &mut self,
        context: &mut Context<'_>,
        mut task: impl FnMut(&mut Context<'_>) -> Poll<()>,
    ) -> Poll<()> {
        let (polled, batch) = BATCH.sync_scope(RefCell::new(self.unsent.take()), || {
            let mut polled = task(context);
            for _ in 1..POLLS_MAX {
                if polled.is_pending() && batch_is_half_empty() {
                    polled = task(context);
                }
            }
            (polled, BATCH.with(RefCell::take))
        });

        if let Some(batch) = batch
            && self.poll_send(context, &batch).is_pending()
        {
            self.unsent = Some(batch);
        } else {
            self.poller = None;
        }
        polled
    }

    /// Tries to send a batch, and returns `Pending` if the socket is not writable yet. A send error
    /// has the same effect as packet loss, which quinn detects by itself.
    fn poll_send(&mut self, context: &mut Context<'_>, batch: &Batch) -> Poll<io::Result<()>> {
        loop {
            match batch.try_send() {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                sent => return Poll::Ready(sent),
            }
            let poller = Arc::clone(&batch.socket.inner).create_io_poller();
            ready!(self.poller.insert(poller).as_mut().poll_writable(context))?;
        }
    }
}

#[cfg(test)]
mod tests;
