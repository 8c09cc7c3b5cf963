//! Loopback sockets between which a test can drop all packets.

use std::collections::BTreeSet;
use std::io::{self, IoSliceMut};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, PoisonError, RwLock};
use std::task::{Context, Poll};

use quicraft_transport::quinn::udp::{RecvMeta, Transmit};
use quicraft_transport::quinn::{AsyncUdpSocket, UdpPoller};

/// The paths that drop all packets, as pairs of source and destination. Clones share the same set.
#[derive(Clone, Debug, Default)]
pub(super) struct Blocked(Arc<RwLock<BTreeSet<(SocketAddr, SocketAddr)>>>);

impl Blocked {
    pub(super) fn replace(&self, paths: BTreeSet<(SocketAddr, SocketAddr)>) {
        *self.0.write().unwrap_or_else(PoisonError::into_inner) = paths;
    }

    fn contains(&self, from: SocketAddr, to: SocketAddr) -> bool {
        let paths = self.0.read().unwrap_or_else(PoisonError::into_inner);
        paths.contains(&(from, to))
    }
}

/// A socket that drops the packets that it would send on a blocked path.
#[derive(Debug)]
pub(super) struct Socket {
    pub(super) inner: Arc<dyn AsyncUdpSocket>,
    pub(super) address: SocketAddr,
    pub(super) blocked: Blocked,
}

impl AsyncUdpSocket for Socket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Arc::clone(&self.inner).create_io_poller()
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        if self.blocked.contains(self.address, transmit.destination) {
            return Ok(());
        }
        self.inner.try_send(transmit)
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        self.inner.poll_recv(cx, buffers, meta)
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.address)
    }

    fn max_transmit_segments(&self) -> usize {
        self.inner.max_transmit_segments()
    }

    fn max_receive_segments(&self) -> usize {
        self.inner.max_receive_segments()
    }

    fn may_fragment(&self) -> bool {
        self.inner.may_fragment()
    }
}
