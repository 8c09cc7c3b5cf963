//! One bound socket of the switch, as quinn wants it.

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

/// What the kernel would decide for a socket.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SocketOptions {
    /// How many datagrams one send may carry (segmentation offload). Default 64, as on
    /// Linux; 1 is a kernel without offload.
    pub max_transmit_segments: usize,
    /// Whether the card refuses the segmented sends that its kernel has promised. Then the first is lost,
    /// and from there on each send carries one datagram, as with quinn's own sockets. Default false.
    pub refuses_segments: bool,
    /// After so many sends the send buffer is full for a millisecond, again and again. Default: never.
    pub full_after: Option<NonZeroU32>,
    /// How many bytes may wait to be read; a datagram that does not fit is dropped. The same bounds
    /// what the socket sends while it is paused. Default 4 MiB, what the transport asks the kernel
    /// for.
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

/// One bound socket of the switch.
///
/// Sending fails only for a full send buffer, as with quinn's own sockets, which log the kernel's other
/// errors and go on: what cannot be sent is dropped and counted. Dropping the socket frees its
/// address; what is under way to it reaches the next socket that binds the address, or nobody.
#[derive(Debug)]
pub struct SwitchSocket {
    shared: Arc<Shared>,
    binding: Binding,
    /// What it was bound to, for `dst_ip`: a host behind a NAT knows no other address of itself.
    own: Vec<SocketAddr>,
    options: SocketOptions,
    /// Whether a segmented send was refused.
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

    /// An address as this socket sees it: one of IPv6 sees IPv4 in its mapped form.
    fn seen(&self, ip: IpAddr) -> IpAddr {
        match ip {
            IpAddr::V4(v4) if self.binding.address.is_ipv6() => v4.to_ipv6_mapped().into(),
            ip => ip,
        }
    }

    /// The address at which a datagram from there comes in.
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
            self.shared.tell_delivery();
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
            // A datagram larger than the buffer is cut, as `recvmsg` does.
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
