//! Picks ports that are free now and unlikely to be taken while a node restarts.

use std::collections::BTreeSet;
use std::io;
use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::ops::Range;

use rand::RngExt as _;

/// A range below the ephemeral ports. Otherwise a client connecting to a killed node's port could
/// be assigned that same port as its source, and keep it.
const QUIET: Range<u16> = 10_000..30_000;

/// Number of random picks from `QUIET` before falling back to any free port.
const DRAWS: usize = 200;

/// An allocator of free loopback ports that never returns the same port twice.
#[derive(Debug, Clone, Default)]
pub struct Ports(BTreeSet<u16>);

impl Ports {
    /// Returns a port that is currently free for both UDP and TCP.
    ///
    /// # Errors
    ///
    /// Returns the I/O error if not even an ephemeral port can be bound.
    pub fn take(&mut self) -> io::Result<u16> {
        for _ in 0..DRAWS {
            let port = rand::rng().random_range(QUIET);
            if !self.0.contains(&port) && is_free(port) {
                self.0.insert(port);
                return Ok(port);
            }
        }
        let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0))?;
        let port = socket.local_addr()?.port();
        self.0.insert(port);
        Ok(port)
    }
}

fn is_free(port: u16) -> bool {
    let address = (Ipv4Addr::LOCALHOST, port);
    UdpSocket::bind(address).is_ok() && TcpListener::bind(address).is_ok()
}
