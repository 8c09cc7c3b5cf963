//! Reserves ports for node processes, which bind them later and again after each restart.

use std::io;
use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::ops::Range;
use std::sync::Arc;

use rand::RngExt as _;

/// A range below the ephemeral ports. Otherwise a client connecting to a killed node's port could
/// be assigned that same port as its source, and keep it.
const QUIET: Range<u16> = 10_000..20_000;

/// A port is reserved by binding the UDP port that is higher by this number. The reserved port
/// itself must stay free for the node.
const RESERVATION_OFFSET: u16 = 10_000;

/// The number of random ports from `QUIET` that are tried.
const ATTEMPTS: usize = 200;

/// A set of reserved loopback ports.
///
/// No other `Ports` on the machine returns one of these ports until this value and its clones have
/// been dropped, even while no node has bound the port. Other programs are unaware of the
/// reservation.
#[derive(Debug, Clone, Default)]
pub struct Ports {
    reservations: Vec<Arc<UdpSocket>>,
}

impl Ports {
    /// Reserves and returns a port that is currently free for both UDP and TCP.
    ///
    /// # Errors
    ///
    /// Returns the I/O error of the last attempt if no port can be bound.
    pub fn take(&mut self) -> io::Result<u16> {
        let mut attempts = 1;
        loop {
            let port = rand::rng().random_range(QUIET);
            match self.reserve(port) {
                Ok(()) => return Ok(port),
                Err(error) if attempts == ATTEMPTS => return Err(error),
                Err(_) => attempts += 1,
            }
        }
    }

    fn reserve(&mut self, port: u16) -> io::Result<()> {
        // Reserve the port first. Probing a port that another `Ports` holds could keep its node from
        // starting.
        let reservation = UdpSocket::bind((Ipv4Addr::LOCALHOST, port + RESERVATION_OFFSET))?;
        UdpSocket::bind((Ipv4Addr::LOCALHOST, port))?;
        TcpListener::bind((Ipv4Addr::LOCALHOST, port))?;
        self.reservations.push(Arc::new(reservation));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn port_stays_reserved_while_no_node_has_bound_it() {
        let mut ports = Ports::default();
        let port = ports.take().unwrap();

        let refusal = Ports::default().reserve(port).unwrap_err();
        assert_eq!(refusal.kind(), io::ErrorKind::AddrInUse);
    }
}
