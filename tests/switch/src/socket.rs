//! A socket on the switch, which implements quinn's socket trait.

use std::io::{self, IoSliceMut};
use std::net::{IpAddr, SocketAddr};
use std::num::NonZeroU32;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};

use quinn::udp::{RecvMeta, Transmit};
use quinn::{AsyncUdpSocket, UdpPoller};
use tokio::time::Instant;

use crate::delivery::Shared;
use crate::inboxes::Binding;
use crate::send_buffer::SendBuffer;

/// Socket properties that the kernel would normally determine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SocketOptions {
    /// The maximum number of datagrams per send (segmentation offload). Default: 64, as on Linux.
    /// Use 1 for a kernel without offload.
    pub max_transmit_segments: usize,
    /// Whether the network card rejects the segmented sends that the kernel claims to support. The
    /// first such send is then lost, and every later send carries one datagram, as with quinn's own
    /// sockets. Default: `false`.
    pub refuses_segments: bool,
    /// The number of sends after which the send buffer is full for a millisecond, repeatedly.
    /// Default: never.
    pub full_after: Option<NonZeroU32>,
    /// The receive buffer size in bytes. Datagrams that do not fit are dropped. This also limits
    /// how much a paused socket can send. Default: 4 MiB, which is what the transport requests from
    /// the kernel.
    pub receive_buffer_bytes: usize,
}

impl Default for SocketOptions {
    fn default() -> Self {
        Self {
            max_transmit_segments: 64,
            refuses_segments: false,
            full_after: None,
            receive_buffer_bytes: 4 * 1024 * 1024,
        }
    }
}

/// A bound socket on the switch.
///
/// A send only fails if the send buffer is full. Anything else that cannot be sent is dropped and
/// counted, just as quinn's own sockets log other kernel errors and continue. Dropping the socket
/// frees its address. Datagrams in flight to it reach the next socket that binds the address, if
/// any.
#[derive(Debug)]
pub struct SwitchSocket {
    shared: Arc<Shared>,
    binding: Binding,
    /// The bound addresses, reported as `dst_ip`. A host behind a NAT does not know its public
    /// address.
    own: Vec<SocketAddr>,
    options: SocketOptions,
    /// Whether a segmented send has been rejected.
    refused: AtomicBool,
    send_buffer: Arc<SendBuffer>,
}

impl SwitchSocket {
    pub(crate) fn bind(
        shared: Arc<Shared>,
        own: Vec<SocketAddr>,
        options: SocketOptions,
    ) -> io::Result<Arc<Self>> {
        let binding = shared.lock().inboxes.bind(&own, &options)?;
        Ok(Arc::new(Self {
            shared,
            binding,
            own,
            options,
            refused: AtomicBool::new(false),
            send_buffer: SendBuffer::new(options.full_after),
        }))
    }

    /// Returns `ip` as this socket sees it. An IPv6 socket sees IPv4 addresses in mapped form.
    fn seen(&self, ip: IpAddr) -> IpAddr {
        match ip {
            IpAddr::V4(v4) if self.binding.address.is_ipv6() => v4.to_ipv6_mapped().into(),
            ip => ip,
        }
    }

    /// Returns the local address on which datagrams from `from` arrive.
    fn own_ip(&self, from: IpAddr) -> Option<IpAddr> {
        let same_family = |own: &&SocketAddr| own.is_ipv6() == from.is_ipv6();
        let own = self.own.iter().find(same_family)?;
        Some(self.seen(own.ip()))
    }
}

impl Drop for SwitchSocket {
    fn drop(&mut self) {
        self.shared.lock().inboxes.unbind(self.binding);
    }
}

impl AsyncUdpSocket for SwitchSocket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Arc::clone(&self.send_buffer).poller()
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        self.send_buffer.take()?;
        if self.options.refuses_segments && transmit.segment_size.is_some() {
            self.refused.store(true, Ordering::Relaxed);
            return Ok(());
        }
        let earlier = self
            .shared
            .lock()
            .send(self.binding, transmit, Instant::now());
        if earlier {
            self.shared.wake_delivery();
        }
        Ok(())
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        bufs: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        let mut state = self.shared.lock();
        let mut filled = 0;
        for (buf, meta) in bufs.iter_mut().zip(meta) {
            let Some(datagram) = state.inboxes.take(self.binding) else {
                break;
            };
            // Truncate a datagram that is larger than the buffer, as `recvmsg` does.
            let len = datagram.payload.len().min(buf.len());
            buf[..len].copy_from_slice(&datagram.payload[..len]);
            *meta = RecvMeta {
                addr: SocketAddr::new(self.seen(datagram.from.ip()), datagram.from.port()),
                len,
                stride: len,
                ecn: datagram.ecn,
                dst_ip: self.own_ip(datagram.from.ip()),
            };
            filled += 1;
        }
        if filled == 0 {
            state.inboxes.wait(self.binding, cx.waker());
            return Poll::Pending;
        }
        Poll::Ready(Ok(filled))
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.binding.address)
    }

    fn max_transmit_segments(&self) -> usize {
        match self.refused.load(Ordering::Relaxed) {
            true => 1,
            false => self.options.max_transmit_segments,
        }
    }

    fn may_fragment(&self) -> bool {
        false
    }
}
