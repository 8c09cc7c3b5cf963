//! Binds the UDP socket and sizes its buffers to absorb bursts.

use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;

use quinn::{AsyncUdpSocket, Runtime, TokioRuntime};
use socket2::{Domain, Protocol, SockRef, Socket, Type};

use crate::Event;
use crate::limits::SOCKET_BUFFER_BYTES;

/// Binds a UDP socket. An IPv6 socket also handles IPv4 if the system supports dual-stack sockets.
pub(crate) fn bind(address: SocketAddr) -> io::Result<UdpSocket> {
    let socket = Socket::new(
        Domain::for_address(address),
        Type::DGRAM,
        Some(Protocol::UDP),
    )?;
    if address.is_ipv6()
        && let Err(error) = socket.set_only_v6(false)
    {
        tracing::debug!(target: "quicraft::link", %error, "cannot enable IPv4 on the IPv6 socket");
    }
    socket.bind(&address.into())?;
    Ok(socket.into())
}

/// A socket that is ready for quinn.
pub(crate) struct OpenedSocket {
    pub(crate) socket: Arc<dyn AsyncUdpSocket>,
    /// The runtime that drives the socket.
    pub(crate) runtime: Arc<dyn Runtime>,
    /// The event to raise because the socket's buffers are too small, if they are.
    pub(crate) buffer_warning: Option<Event>,
}

/// Enlarges the buffers of `socket`, and registers it with the current tokio runtime.
pub(crate) fn open(socket: UdpSocket) -> io::Result<OpenedSocket> {
    let wanted = SOCKET_BUFFER_BYTES;
    let granted = enlarge_buffers(&socket, wanted)?;
    let buffer_warning = (granted < wanted).then_some(Event::SocketBufferSmall { wanted, granted });
    let runtime: Arc<dyn Runtime> = Arc::new(TokioRuntime);
    Ok(OpenedSocket {
        socket: runtime.wrap_udp_socket(socket)?,
        runtime,
        buffer_warning,
    })
}

/// Asks the kernel for send and receive buffers of `wanted` bytes each. Returns the size of the
/// smaller of the two buffers that the kernel granted.
fn enlarge_buffers(socket: &UdpSocket, wanted: usize) -> io::Result<usize> {
    let socket = SockRef::from(socket);
    // The kernel may silently grant less than requested, so read the sizes back.
    socket.set_recv_buffer_size(wanted)?;
    socket.set_send_buffer_size(wanted)?;
    // Linux doubles the requested size to allow for its bookkeeping, and reports the doubled value.
    let factor = if cfg!(target_os = "linux") { 2 } else { 1 };
    let reported = socket.recv_buffer_size()?.min(socket.send_buffer_size()?);
    Ok(reported / factor)
}
