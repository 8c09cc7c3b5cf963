//! The UDP socket as quinn gets it: capped in what it sends at once, and closed when its node stops.
//!
//! This room must not know what the packets carry.

use std::io::{self, IoSliceMut};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, Mutex, Weak};
use std::task::{Context, Poll};

use arc_swap::ArcSwapOption;
use quinn::udp::{RecvMeta, Transmit};
use quinn::{AsyncUdpSocket, UdpPoller};
use tokio::time::timeout;
use tokio_util::task::task_tracker::TaskTrackerToken;

use super::send_batch::{self, OpenSocket};
use crate::TransportConfig;
use crate::limits::{LAST_PACKETS_LIMIT, UDP_PAYLOAD_BYTES_MAX};
use crate::link::lock::lock;

/// Messages that one read of the socket takes. quinn has room for 32, which are 0.46 MB with segmentation
/// offload and 2 MB on a jumbo path, and decrypts the first when it has all of them: they have left the
/// processor's cache by then, and nothing was acknowledged. With 8 a gigabyte takes 10 % less processor
/// time, and 10 to 20 % less on a jumbo path (`quicraft-bench bulk`).
const READ_MESSAGES_MAX: usize = 8;

/// A socket that never sends more at once than one UDP payload can hold, and takes little at once.
///
/// Above 65,507 bytes each large send fails, quinn takes the path for one that drops large packets,
/// and falls back to 1,200 bytes: 20,000 small calls a second instead of 350,000.
#[derive(Debug)]
pub(crate) struct CappedSocket {
    /// Empty once it was closed.
    open: ArcSwapOption<OpenSocket>,
    /// One for each connection that quinn has.
    pollers: Mutex<Vec<Weak<PollerSlot>>>,
    /// Datagrams that leave at once; the socket may take fewer.
    segments_max: usize,
}

impl CappedSocket {
    /// The socket counts as a task until it is closed, or quinn has let go of it.
    pub(crate) fn new(
        inner: Arc<dyn AsyncUdpSocket>,
        config: &TransportConfig,
        held: TaskTrackerToken,
    ) -> Self {
        let segments_max = match config.segmentation_offload {
            true => UDP_PAYLOAD_BYTES_MAX / usize::from(config.datagram_bytes_max),
            false => 1,
        };
        Self {
            open: ArcSwapOption::from_pointee(OpenSocket { inner, held }),
            pollers: Mutex::default(),
            segments_max,
        }
    }

    /// Asks the socket; `closed` is the answer of one that was closed.
    fn ask<T>(&self, closed: T, ask: impl FnOnce(&dyn AsyncUdpSocket) -> T) -> T {
        match &*self.open.load() {
            Some(open) => ask(&*open.inner),
            None => closed,
        }
    }

    /// Frees the port. From now on it sends nowhere, and receives nothing.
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
        if pollers.len() == pollers.capacity() {
            pollers.retain(|poller| poller.strong_count() > 0);
        }
        pollers.push(Arc::downgrade(&slot));
        Box::pin(CappedPoller(slot))
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        match &*self.open.load() {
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
        let most = READ_MESSAGES_MAX.min(buffers.len()).min(meta.len());
        let (buffers, meta) = (&mut buffers[..most], &mut meta[..most]);
        self.ask(Poll::Pending, |socket| socket.poll_recv(cx, buffers, meta))
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        let closed = Err(io::ErrorKind::NotConnected.into());
        self.ask(closed, |socket| socket.local_addr())
    }

    fn max_transmit_segments(&self) -> usize {
        // Asked each time: it falls to 1 when the card refuses what the kernel has promised.
        let most = self.ask(1, |socket| socket.max_transmit_segments());
        most.min(self.segments_max).max(1)
    }

    fn max_receive_segments(&self) -> usize {
        self.ask(1, |socket| socket.max_receive_segments())
    }

    fn may_fragment(&self) -> bool {
        self.ask(true, |socket| socket.may_fragment())
    }
}

/// What wakes a connection when the socket takes packets again. It holds the socket as well.
#[derive(Debug)]
struct OpenPoller {
    inner: Pin<Box<dyn UdpPoller>>,
    _held: TaskTrackerToken,
}

/// Empty once the socket was closed.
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

/// The sockets of a node: more than one after it has moved to another.
///
/// quinn keeps a socket for as long as anybody holds a connection or a stream on it, which a host may do
/// long after its node has stopped, and for three timeouts of every connection's path, to answer late
/// packets.
#[derive(Debug, Default)]
pub(crate) struct Sockets(Mutex<Vec<Weak<CappedSocket>>>);

impl Sockets {
    pub(crate) fn add(&self, socket: &Arc<CappedSocket>) {
        let mut sockets = lock(&self.0);
        sockets.retain(|socket| socket.strong_count() > 0);
        sockets.push(Arc::downgrade(socket));
    }

    /// Closes them when quinn has sent its last packets on a closed endpoint, or that takes too long.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future leaves the sockets to quinn.
    pub(crate) async fn close(&self, endpoint: &quinn::Endpoint) {
        drop(timeout(LAST_PACKETS_LIMIT, endpoint.wait_idle()).await);
        for socket in lock(&self.0).drain(..).filter_map(|it| it.upgrade()) {
            socket.close();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::task::Waker;

    use tokio_util::task::TaskTracker;

    use super::*;

    /// A socket of a kernel that takes so many segments at once.
    #[derive(Debug)]
    struct Offload(AtomicUsize);

    fn capped(inner: &Arc<Offload>, config: &TransportConfig) -> CappedSocket {
        let inner: Arc<dyn AsyncUdpSocket> = Arc::<Offload>::clone(inner);
        CappedSocket::new(inner, config, TaskTracker::new().token())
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
            // As many as there is room for.
            Poll::Ready(Ok(buffers.len()))
        }

        fn local_addr(&self) -> io::Result<SocketAddr> {
            Ok((Ipv4Addr::LOCALHOST, 1).into())
        }

        fn max_transmit_segments(&self) -> usize {
            self.0.load(Ordering::Relaxed)
        }
    }

    /// What quinn may send at once over a socket of a kernel that takes so much.
    fn segments(kernel: usize, datagram_bytes_max: u16) -> usize {
        let inner = Arc::new(Offload(kernel.into()));
        capped(&inner, &config(datagram_bytes_max)).max_transmit_segments()
    }

    /// quinn-udp does so after the first send that the card has refused.
    #[test]
    fn a_socket_that_takes_less_from_now_on_gets_less() {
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

    /// quinn still has the socket and a poller then.
    #[test]
    fn a_closed_socket_holds_nothing_any_more() {
        let inner = Arc::new(Offload(64.into()));
        let tasks = TaskTracker::new();
        let io: Arc<dyn AsyncUdpSocket> = Arc::<Offload>::clone(&inner);
        let socket = Arc::new(CappedSocket::new(io, &config(1_452), tasks.token()));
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

    /// What one read takes, of a socket that has always more, into room for so many.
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
    fn one_read_takes_a_few_messages() {
        assert_eq!(taken(1), 1);
        assert_eq!(taken(READ_MESSAGES_MAX), READ_MESSAGES_MAX);
        assert_eq!(taken(READ_MESSAGES_MAX + 1), READ_MESSAGES_MAX);
    }

    /// At the limit, and one segment past it.
    #[test]
    fn what_leaves_at_once_fits_one_payload() {
        for datagram in [1_200, 1_452, 6_500, 8_191, 8_952, 32_753, 65_507] {
            let found = segments(64, datagram);
            assert!(found * usize::from(datagram) <= UDP_PAYLOAD_BYTES_MAX);
            let more = (found + 1) * usize::from(datagram);
            assert!(more > UDP_PAYLOAD_BYTES_MAX || found == 64, "{datagram}");
        }
        assert_eq!(segments(64, 8_952), 7);
        assert_eq!(segments(64, 1_452), 45);
        // Never more than the kernel takes, and always one.
        assert_eq!(segments(3, 1_452), 3);
        assert_eq!(segments(0, 1_452), 1);
    }
}
