//! Chooses the address of a node's UDP socket, and binds it.
//!
//! A host name may resolve to IPv4 or IPv6 addresses, and may not resolve at all when the node
//! starts. A cluster with host names therefore gets a socket that handles both.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

use quicraft_manager::NodeRecord;
use socket2::{Domain, Protocol, Socket, Type};

use crate::error::Problem;

/// Binds the socket of the node `me` to the `chosen` address, or to a default that suits `members`.
pub(super) fn bind(
    chosen: Option<SocketAddr>,
    me: u64,
    members: &[NodeRecord],
) -> Result<UdpSocket, Problem> {
    let address = chosen.unwrap_or_else(|| default_address(me, members, has_dual_stack));
    match open_bound(address) {
        Ok(socket) => Ok(socket.into()),
        Err(source) => Err(Problem::Bind { address, source }),
    }
}

/// Creates a socket at `address`. An IPv6 socket also handles IPv4 if the system supports that.
fn open_bound(address: SocketAddr) -> io::Result<Socket> {
    let domain = Domain::for_address(address);
    let socket = Socket::new(domain, Type::DGRAM, Some(Protocol::UDP))?;
    if address.is_ipv6() {
        // The socket still reaches IPv6 peers if this fails.
        drop(socket.set_only_v6(false));
    }
    socket.bind(&address.into())?;
    Ok(socket)
}

/// Returns whether one socket can handle both IPv6 and IPv4 on this system.
fn has_dual_stack() -> bool {
    let any = SocketAddr::from((Ipv6Addr::UNSPECIFIED, 0));
    let Ok(socket) = open_bound(any) else {
        return false;
    };
    socket.only_v6().is_ok_and(|only_v6| !only_v6)
}

/// Returns the default address for the socket of the node `me`.
fn default_address(me: u64, members: &[NodeRecord], has_dual_stack: fn() -> bool) -> SocketAddr {
    let own_address = members
        .iter()
        .filter(|member| member.node == me)
        .flat_map(NodeRecord::peer_addresses)
        .next();
    let port = own_address.as_ref().map_or(0, |address| address.port());
    if let Some(address) = &own_address
        && let Ok(ip) = address.host().parse::<IpAddr>()
        && ip.is_loopback()
    {
        return SocketAddr::new(ip, port);
    }

    let mut has_ipv6 = false;
    let mut has_host_name = false;
    for address in members.iter().flat_map(NodeRecord::peer_addresses) {
        match address.host().parse::<IpAddr>() {
            Ok(IpAddr::V4(_)) => {}
            Ok(IpAddr::V6(_)) => has_ipv6 = true,
            Err(_) => has_host_name = true,
        }
    }

    if has_ipv6 || (has_host_name && has_dual_stack()) {
        SocketAddr::from((Ipv6Addr::UNSPECIFIED, port))
    } else {
        SocketAddr::from((Ipv4Addr::UNSPECIFIED, port))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_socket_follows_the_member_addresses() {
        for (own, peer, with_dual_stack, without) in [
            ("a:7001", "b:7002", "[::]", "0.0.0.0"),
            ("10.0.0.1:7001", "b:7002", "[::]", "0.0.0.0"),
            ("10.0.0.1:7001", "10.0.0.2:7001", "0.0.0.0", "0.0.0.0"),
            ("127.0.0.1:7001", "127.0.0.1:7002", "127.0.0.1", "127.0.0.1"),
            ("[::1]:7001", "[::1]:7002", "[::1]", "[::1]"),
            ("a:7001", "[fd00::2]:7002", "[::]", "[::]"),
        ] {
            let members = [NodeRecord::new(2, [peer]), NodeRecord::new(1, [own])];
            let address = |dual_stack| default_address(1, &members, dual_stack).to_string();
            assert_eq!(address(|| true), format!("{with_dual_stack}:7001"));
            assert_eq!(address(|| false), format!("{without}:7001"));
        }
    }
}
