//! Transmits of a busy connection, joined into one system call.
//!
//! quinn gives the socket ten datagrams at once at most, and seven where it looks for jumbo frames; segmentation
//! offload takes 45 of ordinary size for little more than the same price, at both ends. So a full transmit is kept
//! until the poll of its connection ends, and what follows it joins. No datagram waits for a later poll, unless the
//! socket is full.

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

/// Polls of a connection in a row while its batch has room. quinn ends each after 20 datagrams.
const POLLS_MAX: usize = 2;

tokio::task_local! {
    /// The batch of the task of quinn that is being polled.
    static BATCH: RefCell<Option<Batch>>;
}

/// A socket of the system. A node that stops waits until nothing holds it.
#[derive(Debug)]
pub(super) struct OpenSocket {
    pub(super) inner: Arc<dyn AsyncUdpSocket>,
    /// Dropped behind the socket.
    pub(super) held: TaskTrackerToken,
}

/// Datagrams of one size that take the same way; the last may be shorter.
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
    /// Begins with a transmit of whole segments, if the socket takes as much again with it.
    fn begin(socket: &Arc<OpenSocket>, transmit: &Transmit<'_>) -> Option<Self> {
        let (segment_size, bytes) = (transmit.segment_size?, transmit.contents.len());
        let bytes_max = segment_size.saturating_mul(socket.inner.max_transmit_segments());
        let bytes_max = bytes_max.min(UDP_PAYLOAD_BYTES_MAX);
        (bytes.is_multiple_of(segment_size) && 2 * bytes <= bytes_max).then(|| {
            let mut contents = Vec::with_capacity(bytes_max);
            contents.extend_from_slice(transmit.contents);
            Self {
                socket: Arc::clone(socket),
                destination: transmit.destination,
                ecn: transmit.ecn,
                src_ip: transmit.src_ip,
                segment_size,
                bytes_max,
                contents,
            }
        })
    }

    /// Whether so many more bytes may follow.
    fn has_room(&self, bytes: usize) -> bool {
        let held = self.contents.len();
        held.is_multiple_of(self.segment_size) && held + bytes <= self.bytes_max
    }

    /// Takes a transmit if each of its datagrams would arrive as it is.
    fn join(&mut self, transmit: &Transmit<'_>) -> bool {
        let bytes = transmit.contents.len();
        let way = (transmit.destination, transmit.ecn, transmit.src_ip);
        let is_cut_alike = match transmit.segment_size {
            Some(size) => size == self.segment_size,
            None => bytes <= self.segment_size,
        };
        let joins = way == (self.destination, self.ecn, self.src_ip)
            && is_cut_alike
            && self.has_room(bytes);
        if joins {
            self.contents.extend_from_slice(transmit.contents);
        }
        joins
    }

    fn try_send(&self) -> io::Result<()> {
        self.socket.inner.try_send(&Transmit {
            destination: self.destination,
            ecn: self.ecn,
            contents: &self.contents,
            segment_size: Some(self.segment_size),
            src_ip: self.src_ip,
        })
    }
}

/// Sends a transmit behind those that the running task has sent before: now, or when its poll ends.
///
/// # Errors
///
/// Those of the socket; the transmit was not taken then.
pub(super) fn try_send(socket: &Arc<OpenSocket>, transmit: &Transmit<'_>) -> io::Result<()> {
    let kept = BATCH.try_with(|batch| {
        let mut batch = batch.borrow_mut();
        // One for a socket that the node has left is lost, as on a path that has ended.
        if let Some(open) = batch.as_mut().filter(|it| Arc::ptr_eq(&it.socket, socket)) {
            if open.join(transmit) {
                return Ok(true);
            }
            open.try_send()?;
        }
        *batch = Batch::begin(socket, transmit);
        io::Result::Ok(batch.is_some())
    });
    if kept.unwrap_or(Ok(false))? {
        return Ok(());
    }
    socket.inner.try_send(transmit)
}

/// Polls a task of quinn, and sends what that has left in its batch.
#[derive(Default)]
pub(super) struct SendBatching {
    /// A batch that the socket has had no room for.
    unsent: Option<Batch>,
    /// Wakes the task when it has.
    poller: Option<Pin<Box<dyn UdpPoller>>>,
}

impl SendBatching {
    pub(super) fn poll(
        &mut self,
        context: &mut Context<'_>,
        mut task: impl FnMut(&mut Context<'_>) -> Poll<()>,
    ) -> Poll<()> {
        let (polled, batch) = BATCH.sync_scope(RefCell::new(self.unsent.take()), || {
            let has_room = |batch: &Batch| batch.has_room(batch.contents.len());
            let wants_more = || BATCH.with(|batch| batch.borrow().as_ref().is_some_and(has_room));
            let mut polled = task(context);
            for _ in 1..POLLS_MAX {
                if polled.is_pending() && wants_more() {
                    polled = task(context);
                }
            }
            (polled, BATCH.with(RefCell::take))
        });
        self.unsent = batch.filter(|batch| self.poll_send(context, batch).is_pending());
        if self.unsent.is_none() {
            self.poller = None;
        }
        polled
    }

    /// An error is a loss of packets, which quinn finds by itself.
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
