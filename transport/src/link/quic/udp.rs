//! A wrapper around quinn's UDP socket that limits batch sizes, applies the [fallbacks](super::fallback),
//! and can be closed when the node stops.

use std::io::{self, IoSliceMut};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, Mutex, Weak};
use std::task::{Context, Poll, ready};

use arc_swap::ArcSwapOption;
use futures_util::future::join_all;
use quinn::udp::{RecvMeta, Transmit};
use quinn::{AsyncUdpSocket, UdpPoller};
use tokio::time::timeout;
use tokio_util::task::task_tracker::TaskTrackerToken;

use super::fallback::{Fallbacks, is_handshake};
use super::send_batch::{self, OpenSocket};
use crate::TransportConfig;
use crate::limits::{LAST_PACKETS_LIMIT, UDP_PAYLOAD_BYTES_MAX};
use crate::lock::lock;

/// The maximum number of messages to receive in one socket read.
///
/// quinn has buffers for 32 messages, which total 0.46 MB with segmentation offload and 2 MB with
/// jumbo frames. It starts decrypting only once the whole read is complete. After such a large
/// read, the data is no longer in the CPU cache and nothing has been acknowledged yet. Smaller
/// reads therefore use less CPU time.
const READ_MESSAGES_MAX: usize = 8;

/// A socket that limits each send to one maximum UDP payload, and each read to a few messages.
///
/// A send above 65,507 bytes fails. quinn then concludes that the path drops large packets and
/// falls back to 1,200-byte datagrams, which drastically reduces throughput.
#[derive(Debug)]
pub(crate) struct CappedSocket {
    /// The underlying socket, or `None` once closed.
    open: ArcSwapOption<OpenSocket>,
    /// The pollers that quinn has created, one per connection.
    pollers: Mutex<Vec<Weak<PollerSlot>>>,
    /// The maximum number of datagrams per send. The socket's own limit may be lower.
    segments_max: usize,
    fallbacks: Arc<Fallbacks>,
    /// Whether peers may change their addresses without a handshake.
    allows_migration: bool,
}

/// Returns whether a datagram is a Retry packet (RFC 9000, 17.2.5).
fn is_retry(datagram: &[u8]) -> bool {
    const LONG_HEADER_AND_TYPE: u8 = 0xb0;

    datagram
        .first()
        .is_some_and(|first| first & LONG_HEADER_AND_TYPE == LONG_HEADER_AND_TYPE)
}

impl CappedSocket {
    /// Wraps the socket `inner`. The `held` token makes a shutdown wait until the socket has been
    /// closed or quinn has dropped it.
    pub(crate) fn new(
        inner: Arc<dyn AsyncUdpSocket>,
        config: &TransportConfig,
        fallbacks: Arc<Fallbacks>,
        held: TaskTrackerToken,
    ) -> Self {
        let segments_max = if config.segmentation_offload {
            UDP_PAYLOAD_BYTES_MAX / usize::from(config.datagram_bytes_max)
        } else {
            1
        };
        Self {
            open: ArcSwapOption::from_pointee(OpenSocket { inner, held }),
            pollers: Mutex::default(),
            segments_max,
            fallbacks,
            allows_migration: config.migration,
        }
    }

    /// Returns whether `datagram` may be the first on its path, which makes it subject to the ECN
    /// fallback. quinn marks packets again on each new path, even if the previous path dropped them.
    fn may_open_path(&self, datagram: &[u8]) -> bool {
        self.allows_migration || is_handshake(datagram)
    }

    /// Returns whether the ECN mark must be removed from `transmit`.
    fn removes_mark(&self, transmit: &Transmit<'_>) -> bool {
        transmit.ecn.is_some()
            && self.may_open_path(transmit.contents)
            && !self.fallbacks.marks(transmit.destination)
    }

    /// Sends the datagrams of `transmit` one by one. After an error, quinn repeats all of them, and the
    /// peer discards the duplicates.
    fn send_plainly(&self, socket: &Arc<OpenSocket>, transmit: &Transmit<'_>) -> io::Result<()> {
        let destination = transmit.destination;
        let ecn = transmit.ecn.filter(|_| !self.removes_mark(transmit));
        let size = transmit.segment_size.unwrap_or(transmit.contents.len());

        for contents in transmit.contents.chunks(size.max(1)) {
            let single = Transmit {
                destination,
                ecn,
                contents,
                segment_size: None,
                src_ip: transmit.src_ip,
            };
            send_batch::try_send(socket, &single)?;
        }
        Ok(())
    }

    /// Calls `operation` on the underlying socket, or returns `closed` if the socket has been closed.
    fn with_socket<T>(&self, closed: T, operation: impl FnOnce(&dyn AsyncUdpSocket) -> T) -> T {
        match &*self.open.load() {
            Some(open) => operation(&*open.inner),
            None => closed,
        }
    }

    /// Releases the port. Afterwards, sends are discarded and nothing is received.
    fn close(&self) {
        self.open.store(None);
        for poller in lock(&self.pollers).drain(..) {
            if let Some(poller) = poller.upgrade() {
                *lock(&poller) = None;
            }
        }
    }
}

impl AsyncUdpSocket for CappedSocket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        let open = self.open.load_full();
        let poller = open.map(|open| OpenPoller {
            inner: Arc::clone(&open.inner).create_io_poller(),
            _held: open.held.clone(),
        });
        let slot = Arc::new(Mutex::new(poller));

        let mut pollers = lock(&self.pollers);
        // Remove dropped pollers only when the list would have to grow, which spreads the cost.
        if pollers.len() == pollers.capacity() {
            pollers.retain(|poller| poller.strong_count() > 0);
        }
        pollers.push(Arc::downgrade(&slot));
        Box::pin(CappedPoller(slot))
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        let is_batch = transmit.segment_size.is_some();
        let is_plain = is_handshake(transmit.contents)
            || self.removes_mark(transmit)
            || (is_batch && !self.fallbacks.batches(transmit.destination));
        match &*self.open.load() {
            Some(open) if is_plain => self.send_plainly(open, transmit),
            Some(open) => send_batch::try_send(open, transmit),
            None => Ok(()),
        }
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        let limit = READ_MESSAGES_MAX.min(buffers.len()).min(meta.len());
        let buffers = &mut buffers[..limit];
        let meta = &mut meta[..limit];
        let count =
            ready!(self.with_socket(Poll::Pending, |socket| socket.poll_recv(cx, buffers, meta)))?;

        for (buffer, meta) in buffers.iter().zip(meta).take(count) {
            // quinn never marks a Retry, so that packet says nothing about the path.
            if meta.len > 0 && self.may_open_path(buffer) && !is_retry(buffer) {
                self.fallbacks.set_marks(meta.addr, meta.ecn.is_some());
            }
        }
        Poll::Ready(Ok(count))
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        let closed = Err(io::ErrorKind::NotConnected.into());
        self.with_socket(closed, |socket| socket.local_addr())
    }

    fn max_transmit_segments(&self) -> usize {
        // Query this every time, because it drops to 1 if the network card rejects segmentation
        // offload.
        let limit = self.with_socket(1, |socket| socket.max_transmit_segments());
        limit.min(self.segments_max).max(1)
    }

    fn max_receive_segments(&self) -> usize {
        self.with_socket(1, |socket| socket.max_receive_segments())
    }

    fn may_fragment(&self) -> bool {
        let if_closed = true;
        self.with_socket(if_closed, |socket| socket.may_fragment())
    }
}

/// Wakes a connection when the socket becomes writable. It also keeps the socket open.
#[derive(Debug)]
struct OpenPoller {
    inner: Pin<Box<dyn UdpPoller>>,
    _held: TaskTrackerToken,
}

/// The poller that wakes one connection when the socket becomes writable, or `None` once the socket
/// has been closed.
type PollerSlot = Mutex<Option<OpenPoller>>;

#[derive(Debug)]
struct CappedPoller(Arc<PollerSlot>);

impl UdpPoller for CappedPoller {
    fn poll_writable(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut *lock(&self.0) {
            Some(open) => open.inner.as_mut().poll_writable(cx),
            None => Poll::Ready(Ok(())),
        }
    }
}

/// The sockets of a node, which are tracked so that they can be closed on shutdown. A node can have
/// several sockets after a rebind.
///
/// The sockets must be closed explicitly, because quinn keeps a socket open while any of its
/// connections or streams still exists. An application may hold those long after the node has
/// stopped. quinn also keeps the socket open for three probe timeouts after each connection closes,
/// to respond to late packets.
#[derive(Debug, Default)]
pub(crate) struct Sockets(Mutex<Vec<Weak<CappedSocket>>>);

impl Sockets {
    pub(crate) fn add(&self, socket: &Arc<CappedSocket>) {
        let mut sockets = lock(&self.0);
        sockets.retain(|socket| socket.strong_count() > 0);
        sockets.push(Arc::downgrade(socket));
    }

    /// Waits until `endpoints` have sent their last packets, and then closes all sockets. The
    /// endpoints must already be closed. The wait lasts at most `LAST_PACKETS_LIMIT`.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the sockets stay open until quinn drops them.
    pub(crate) async fn close(&self, endpoints: Vec<quinn::Endpoint>) {
        let idle = join_all(endpoints.iter().map(quinn::Endpoint::wait_idle));
        drop(timeout(LAST_PACKETS_LIMIT, idle).await);

        for socket in lock(&self.0)
            .drain(..)
            .filter_map(|socket| socket.upgrade())
        {
            socket.close();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::task::Waker;

    use quinn::udp::EcnCodepoint;
    use tokio_util::task::TaskTracker;

    use super::*;

    /// A fake socket that accepts the given number of segments per send.
    #[derive(Debug)]
    struct Offload(AtomicUsize);

    fn capped(inner: &Arc<Offload>, config: &TransportConfig) -> CappedSocket {
        let inner: Arc<dyn AsyncUdpSocket> = Arc::<Offload>::clone(inner);
        CappedSocket::new(inner, config, Arc::default(), TaskTracker::new().token())
    }

    fn config(datagram_bytes_max: u16) -> TransportConfig {
        TransportConfig {
            datagram_bytes_max,
            ..TransportConfig::default()
        }
    }

    #[derive(Debug)]
    struct AlwaysWritable;

    impl UdpPoller for AlwaysWritable {
        fn poll_writable(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }
    }

    impl AsyncUdpSocket for Offload {
        fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
            Box::pin(AlwaysWritable)
        }

        fn try_send(&self, _: &Transmit<'_>) -> io::Result<()> {
            Ok(())
        }

        fn poll_recv(
            &self,
            _: &mut Context<'_>,
            buffers: &mut [IoSliceMut<'_>],
            _: &mut [RecvMeta],
        ) -> Poll<io::Result<usize>> {
            // Fill every buffer.
            Poll::Ready(Ok(buffers.len()))
        }

        fn local_addr(&self) -> io::Result<SocketAddr> {
            Ok((Ipv4Addr::LOCALHOST, 1).into())
        }

        fn max_transmit_segments(&self) -> usize {
            self.0.load(Ordering::Relaxed)
        }
    }

    /// Returns the maximum number of segments per send that the socket wrapper allows. `kernel` is
    /// the maximum that the underlying socket allows.
    fn segments(kernel: usize, datagram_bytes_max: u16) -> usize {
        let inner = Arc::new(Offload(kernel.into()));
        capped(&inner, &config(datagram_bytes_max)).max_transmit_segments()
    }

    /// The wrapper must follow changes in the underlying socket's segment limit, because quinn-udp
    /// lowers that limit after the network card first rejects a send.
    #[test]
    fn segment_limit_follows_the_underlying_socket() {
        let inner = Arc::new(Offload(64.into()));
        let socket = capped(&inner, &config(1_452));
        assert_eq!(socket.max_transmit_segments(), 45);
        inner.0.store(1, Ordering::Relaxed);
        assert_eq!(socket.max_transmit_segments(), 1);
    }

    #[test]
    fn offload_can_be_switched_off() {
        let inner = Arc::new(Offload(64.into()));
        let mut config = config(1_452);
        config.segmentation_offload = false;
        assert_eq!(capped(&inner, &config).max_transmit_segments(), 1);
    }

    /// Closing releases the socket even though quinn still holds the wrapper and a poller.
    #[test]
    fn closing_releases_the_underlying_socket() {
        let inner = Arc::new(Offload(64.into()));
        let tasks = TaskTracker::new();
        let io: Arc<dyn AsyncUdpSocket> = Arc::<Offload>::clone(&inner);
        let socket = Arc::new(CappedSocket::new(
            io,
            &config(1_452),
            Arc::default(),
            tasks.token(),
        ));
        let mut poller = Arc::clone(&socket).create_io_poller();
        socket.close();
        assert_eq!((Arc::strong_count(&inner), tasks.len()), (1, 0));
        let mut context = Context::from_waker(Waker::noop());
        assert!(poller.as_mut().poll_writable(&mut context).is_ready());
        assert!(
            socket
                .poll_recv(&mut context, &mut [], &mut [])
                .is_pending()
        );
        assert_eq!(socket.max_transmit_segments(), 1);
    }

    /// Returns the number of messages that one socket read yields when unlimited input is waiting.
    /// `room` is the number of buffers passed to the read.
    fn taken(room: usize) -> usize {
        let socket = capped(&Arc::new(Offload(64.into())), &config(1_452));
        let mut memory = vec![[0; 8]; room];
        let mut buffers: Vec<_> = memory.iter_mut().map(|b| IoSliceMut::new(b)).collect();
        let mut meta = vec![RecvMeta::default(); room];
        let mut context = Context::from_waker(Waker::noop());
        match socket.poll_recv(&mut context, &mut buffers, &mut meta) {
            Poll::Ready(taken) => taken.unwrap(),
            Poll::Pending => 0,
        }
    }

    #[test]
    fn messages_per_read_are_limited() {
        assert_eq!(taken(1), 1);
        assert_eq!(taken(READ_MESSAGES_MAX), READ_MESSAGES_MAX);
        assert_eq!(taken(READ_MESSAGES_MAX + 1), READ_MESSAGES_MAX);
    }

    /// The number of segments per send is the largest number whose combined size fits in one UDP
    /// payload.
    #[test]
    fn one_send_fits_in_one_udp_payload() {
        for datagram in [1_200, 1_452, 6_500, 8_191, 8_952, 32_753, 65_507] {
            let found = segments(64, datagram);
            assert!(found * usize::from(datagram) <= UDP_PAYLOAD_BYTES_MAX);
            let more = (found + 1) * usize::from(datagram);
            assert!(more > UDP_PAYLOAD_BYTES_MAX || found == 64, "{datagram}");
        }
        assert_eq!(segments(64, 8_952), 7);
        assert_eq!(segments(64, 1_452), 45);
        // The count never exceeds the kernel's limit, and is at least one.
        assert_eq!(segments(3, 1_452), 3);
        assert_eq!(segments(0, 1_452), 1);
    }

    /// Returns whether a socket removes the mark from a packet that begins with `sent`, after an
    /// unmarked packet that begins with `received` has arrived from the same address.
    fn removes_mark_after(received: u8, sent: u8, migration: bool) -> bool {
        let config = TransportConfig {
            migration,
            ..TransportConfig::default()
        };
        let socket = capped(&Arc::new(Offload(1.into())), &config);
        let mut datagram = [received];
        let mut meta = [RecvMeta::default()];
        meta[0].len = 1;
        let mut context = Context::from_waker(Waker::noop());
        let mut buffers = [IoSliceMut::new(&mut datagram)];
        let read = socket.poll_recv(&mut context, &mut buffers, &mut meta);
        assert!(matches!(read, Poll::Ready(Ok(1))));

        socket.removes_mark(&Transmit {
            destination: meta[0].addr,
            ecn: Some(EcnCodepoint::Ect0),
            contents: &[sent],
            segment_size: None,
            src_ip: None,
        })
    }

    #[test]
    fn unmarked_retry_does_not_switch_ecn_off() {
        const INITIAL: u8 = 0xc0;
        const RETRY: u8 = 0xf0;
        assert!(removes_mark_after(INITIAL, INITIAL, false));
        assert!(!removes_mark_after(RETRY, INITIAL, false));
    }

    #[test]
    fn peer_that_migrates_without_marks_gets_none() {
        const SHORT_HEADER: u8 = 0x40;
        assert!(removes_mark_after(SHORT_HEADER, SHORT_HEADER, true));
        assert!(!removes_mark_after(SHORT_HEADER, SHORT_HEADER, false));
    }
}
