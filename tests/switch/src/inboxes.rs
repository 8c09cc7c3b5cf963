//! The table of bound sockets and their unread datagrams.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::net::SocketAddr;
use std::task::Waker;

use crate::socket::SocketOptions;
use crate::state::Datagram;

/// The ports used when binding to port 0: the dynamic range of RFC 6335.
const DYNAMIC_PORTS: std::ops::RangeInclusive<u16> = 49_152..=65_535;

/// A socket's claim on its addresses. The number distinguishes it from a later socket at the same
/// address, so that a detached socket cannot access its successor's inbox.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Binding {
    /// The address that the socket was bound to. The network may see it at another address.
    pub(crate) address: SocketAddr,
    number: u64,
}

/// The outcome of delivering a datagram to an address.
#[derive(Debug)]
pub(crate) enum Arrival {
    /// The datagram was queued. The caller must wake this reader.
    Unread(Option<Waker>),
    /// No socket is bound to the address.
    Unbound,
    /// The socket's receive buffer is full.
    Full,
}

/// The outcome of sending a datagram from a socket.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Departure {
    /// The datagram is sent with this source address.
    From(SocketAddr),
    /// The socket was detached.
    Detached,
    /// The socket has no address in the destination's family.
    NoRoute,
}

/// The waiting reader and the held datagrams of a socket that has been resumed.
#[derive(Debug, Default)]
pub(crate) struct Continued {
    pub(crate) reader: Option<Waker>,
    pub(crate) held: VecDeque<Datagram>,
}

/// All bound sockets.
#[derive(Debug, Default)]
pub(crate) struct Inboxes {
    by_address: BTreeMap<SocketAddr, u64>,
    by_number: BTreeMap<u64, Inbox>,
    bindings: u64,
}

/// A bound socket's unread datagrams, and those that it sent while paused.
#[derive(Debug)]
struct Inbox {
    /// The addresses at which the network sees the socket, at most one per family.
    addresses: Vec<SocketAddr>,
    unread: VecDeque<Datagram>,
    unread_bytes: usize,
    limit_bytes: usize,
    reader: Option<Waker>,
    paused: bool,
    held: VecDeque<Datagram>,
    held_bytes: usize,
}

impl Inbox {
    /// Returns the source address for datagrams sent to `to`.
    fn source_for(&self, to: SocketAddr) -> Option<SocketAddr> {
        let same_family = |address: &&SocketAddr| address.is_ipv6() == to.is_ipv6();
        self.addresses.iter().find(same_family).copied()
    }
}

impl Inboxes {
    /// Binds a new socket to `addresses`. Port 0 selects a free port.
    pub(crate) fn bind(
        &mut self,
        addresses: &[SocketAddr],
        options: &SocketOptions,
    ) -> io::Result<Binding> {
        let mut free = Vec::new();
        for &address in addresses {
            free.push(self.free(address)?);
        }
        let Some(&address) = free.first() else {
            return Err(io::Error::new(
                io::ErrorKind::InvalidInput,
                "a socket needs at least one address",
            ));
        };
        self.bindings += 1;
        let number = self.bindings;
        for &address in &free {
            self.by_address.insert(address, number);
        }
        self.by_number.insert(
            number,
            Inbox {
                addresses: free,
                unread: VecDeque::new(),
                unread_bytes: 0,
                limit_bytes: options.receive_buffer_bytes,
                reader: None,
                paused: false,
                held: VecDeque::new(),
                held_bytes: 0,
            },
        );
        Ok(Binding { address, number })
    }

    /// Returns `address` if it is available, replacing port 0 with a free port.
    fn free(&self, mut address: SocketAddr) -> io::Result<SocketAddr> {
        if address.ip().is_unspecified() {
            return Err(io::Error::new(
                io::ErrorKind::AddrNotAvailable,
                format!("{address}: the switch needs a specific IP address"),
            ));
        }
        if address.port() == 0 {
            let free = DYNAMIC_PORTS
                .map(|port| SocketAddr::new(address.ip(), port))
                .find(|candidate| !self.by_address.contains_key(candidate));
            address = free.ok_or_else(|| {
                io::Error::new(
                    io::ErrorKind::AddrInUse,
                    format!("{}: all dynamic ports are taken", address.ip()),
                )
            })?;
        }
        if self.by_address.contains_key(&address) {
            return Err(io::Error::new(
                io::ErrorKind::AddrInUse,
                format!("{address}: another socket holds it; drop or crash that one first"),
            ));
        }
        Ok(address)
    }

    /// Makes the network see the socket at `to` instead of `from`.
    pub(crate) fn rebind(&mut self, from: SocketAddr, to: SocketAddr) -> io::Result<()> {
        if from.is_ipv6() != to.is_ipv6() {
            return Err(io::Error::new(
                io::ErrorKind::InvalidInput,
                format!("{from} cannot become {to}: the address families differ"),
            ));
        }
        let Some(&number) = self.by_address.get(&from) else {
            return Err(io::Error::new(
                io::ErrorKind::AddrNotAvailable,
                format!("{from}: no socket is bound to this address"),
            ));
        };
        let to = self.free(to)?;
        self.by_address.remove(&from);
        self.by_address.insert(to, number);
        let inbox = self.by_number.get_mut(&number);
        for address in inbox.into_iter().flat_map(|inbox| &mut inbox.addresses) {
            if *address == from {
                *address = to;
            }
        }
        Ok(())
    }

    /// Unbinds all addresses of the socket at `address`. Returns whether there was such a socket.
    pub(crate) fn detach(&mut self, address: SocketAddr) -> bool {
        let holder = self.by_address.get(&address).copied();
        holder.is_some_and(|number| self.remove(number))
    }

    /// Releases this socket's addresses, if it still holds them.
    pub(crate) fn unbind(&mut self, binding: Binding) {
        self.remove(binding.number);
    }

    fn remove(&mut self, number: u64) -> bool {
        let Some(inbox) = self.by_number.remove(&number) else {
            return false;
        };
        for address in inbox.addresses {
            self.by_address.remove(&address);
        }
        true
    }

    /// Pauses the socket at `address`. Returns whether there is such a socket.
    pub(crate) fn pause(&mut self, address: SocketAddr) -> bool {
        let inbox = self.at(address);
        inbox.map(|inbox| inbox.paused = true).is_some()
    }

    /// Resumes the socket at `address`.
    pub(crate) fn resume(&mut self, address: SocketAddr) -> Continued {
        let Some(inbox) = self.at(address) else {
            return Continued::default();
        };
        inbox.paused = false;
        inbox.held_bytes = 0;
        let mut held = std::mem::take(&mut inbox.held);
        for datagram in &mut held {
            // The socket may have been rebound while it was paused.
            let source = inbox.source_for(datagram.to);
            datagram.from = source.unwrap_or(datagram.from);
        }
        Continued {
            reader: inbox.reader.take(),
            held,
        }
    }

    /// Determines the source address of a datagram from this socket to `to`.
    pub(crate) fn departure(&self, binding: Binding, to: SocketAddr) -> Departure {
        let Some(inbox) = self.by_number.get(&binding.number) else {
            return Departure::Detached;
        };
        let source = inbox.source_for(to);
        source.map_or(Departure::NoRoute, Departure::From)
    }

    /// Holds back a datagram if the socket is paused, and returns it otherwise. Returns `Err` if
    /// the socket is paused and its buffer is full.
    pub(crate) fn hold(
        &mut self,
        binding: Binding,
        datagram: Datagram,
    ) -> Result<Option<Datagram>, Full> {
        let paused = self.inbox(binding).filter(|inbox| inbox.paused);
        let Some(inbox) = paused else {
            return Ok(Some(datagram));
        };
        let bytes = datagram.payload.len();
        if inbox.held_bytes + bytes > inbox.limit_bytes {
            return Err(Full);
        }
        inbox.held_bytes += bytes;
        inbox.held.push_back(datagram);
        Ok(None)
    }

    pub(crate) fn put(&mut self, datagram: Datagram) -> Arrival {
        let Some(inbox) = self.at(datagram.to) else {
            return Arrival::Unbound;
        };
        let bytes = datagram.payload.len();
        if inbox.unread_bytes + bytes > inbox.limit_bytes {
            return Arrival::Full;
        }
        inbox.unread_bytes += bytes;
        inbox.unread.push_back(datagram);
        if inbox.paused {
            return Arrival::Unread(None);
        }
        Arrival::Unread(inbox.reader.take())
    }

    /// Removes and returns the socket's next unread datagram.
    pub(crate) fn take(&mut self, binding: Binding) -> Option<Datagram> {
        let inbox = self.inbox(binding).filter(|inbox| !inbox.paused)?;
        let datagram = inbox.unread.pop_front()?;
        inbox.unread_bytes -= datagram.payload.len();
        Some(datagram)
    }

    /// Registers `reader` to be woken by the socket's next datagram.
    pub(crate) fn wait(&mut self, binding: Binding, reader: &Waker) {
        if let Some(inbox) = self.inbox(binding) {
            inbox.reader = Some(reader.clone());
        }
    }

    fn inbox(&mut self, binding: Binding) -> Option<&mut Inbox> {
        self.by_number.get_mut(&binding.number)
    }

    fn at(&mut self, address: SocketAddr) -> Option<&mut Inbox> {
        let number = self.by_address.get(&address)?;
        self.by_number.get_mut(number)
    }
}

/// The error for a socket buffer that is full.
#[derive(Debug)]
pub(crate) struct Full;
