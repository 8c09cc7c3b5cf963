//! The `Switch` handle, with which a test binds sockets and configures the network.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use tokio::task::JoinHandle;

use crate::conditions::Conditions;
use crate::counters::Counters;
use crate::delivery::Shared;
use crate::socket::{SocketOptions, SwitchSocket};
use crate::state::{Observer, State};

/// The port used by [`address`]. Using the same one for all nodes makes logs easier to read.
const PORT: u16 = 7_000;

/// Returns the IPv4 address of node `number`: `10.0.0.number`.
pub const fn host(number: u8) -> IpAddr {
    IpAddr::V4(Ipv4Addr::new(10, 0, 0, number))
}

/// Returns the socket address of node `number`: port 7000 on its [`host`].
pub const fn address(number: u8) -> SocketAddr {
    SocketAddr::new(host(number), PORT)
}

/// Returns the IPv6 address of node `number`: `fd00::number`.
pub const fn host_v6(number: u8) -> IpAddr {
    IpAddr::V6(Ipv6Addr::new(0xfd00, 0, 0, 0, 0, 0, 0, number as u16))
}

/// Returns the IPv6 socket address of node `number`: port 7000 on its [`host_v6`].
pub const fn address_v6(number: u8) -> SocketAddr {
    SocketAddr::new(host_v6(number), PORT)
}

/// An in-memory UDP network.
///
/// Cloning is cheap, and all clones refer to the same network. Dropping the last clone stops
/// delivery, after which remaining sockets can neither send nor receive. Keep the switch
/// alive for as long as its endpoints.
///
/// Settings can be changed at any time and apply to datagrams sent afterwards. Only blocks also
/// affect datagrams in flight, as a cut cable does.
#[derive(Debug, Clone)]
pub struct Switch {
    owner: Arc<Owner>,
}

/// Aborts the delivery task when the last clone of the switch is dropped.
#[derive(Debug)]
struct Owner {
    shared: Arc<Shared>,
    delivery: JoinHandle<()>,
}

impl Drop for Owner {
    fn drop(&mut self) {
        self.delivery.abort();
    }
}

impl Switch {
    /// Creates a perfect network with no hosts. A given seed makes the same random choices for the
    /// same datagrams on the same path.
    ///
    /// # Panics
    ///
    /// If called outside a tokio runtime. The runtime runs the delivery task and provides the
    /// clock.
    pub fn new(seed: u64) -> Self {
        let shared = Arc::new(Shared::new(State::new(seed)));
        let delivery = tokio::spawn({
            let shared = Arc::clone(&shared);
            async move { shared.deliver_forever().await }
        });
        Self {
            owner: Arc::new(Owner { shared, delivery }),
        }
    }

    /// Binds a socket with default options, in the form that quinn and the transport's builder
    /// accept. Port 0 selects a free port.
    ///
    /// # Panics
    ///
    /// If the address is in use or unspecified. [`Switch::bind`] returns an error instead.
    pub fn socket(&self, address: SocketAddr) -> Arc<dyn quinn::AsyncUdpSocket> {
        match self.bind(address, SocketOptions::default()) {
            Ok(socket) => socket,
            Err(error) => panic!("cannot bind: {error}"),
        }
    }

    /// Binds a socket to `address`. Port 0 selects a free port.
    ///
    /// # Errors
    ///
    /// Returns `AddrInUse` if another socket holds the address, and `AddrNotAvailable` if the
    /// address is unspecified.
    pub fn bind(
        &self,
        address: SocketAddr,
        options: SocketOptions,
    ) -> io::Result<Arc<SwitchSocket>> {
        SwitchSocket::bind(self.shared(), vec![address], options)
    }

    /// Binds a dual-stack socket, like one bound to `[::]`. It reports `v6` as its local address
    /// and sees IPv4 peers at mapped addresses.
    ///
    /// # Panics
    ///
    /// If either address is in the wrong family, in use, or unspecified.
    pub fn dual_socket(&self, v6: SocketAddr, v4: SocketAddr) -> Arc<dyn quinn::AsyncUdpSocket> {
        assert!(v6.is_ipv6() && v4.is_ipv4(), "{v6} and {v4}");
        let options = SocketOptions::default();
        match SwitchSocket::bind(self.shared(), vec![v6, v4], options) {
            Ok(socket) => socket,
            Err(error) => panic!("cannot bind: {error}"),
        }
    }

    fn shared(&self) -> Arc<Shared> {
        Arc::clone(&self.owner.shared)
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, State> {
        self.owner.shared.lock()
    }

    pub(crate) fn wake_delivery(&self) {
        self.owner.shared.wake_delivery();
    }

    /// Returns the runtime to use with the sockets. It is tokio's, so a test can pause its clock.
    pub fn runtime(&self) -> Arc<dyn quinn::Runtime> {
        Arc::new(quinn::TokioRuntime)
    }

    /// Sets the conditions of every path that has none of its own.
    ///
    /// # Panics
    ///
    /// If a probability is outside 0 to 1, or the bandwidth is 0. This also applies to the other
    /// methods that set conditions.
    pub fn set_default(&self, conditions: Conditions) {
        conditions.assert_valid();
        self.state().paths.set_default(conditions);
    }

    /// Sets the conditions of the path from one host to another.
    pub fn set_path(&self, from: IpAddr, to: IpAddr, conditions: Conditions) {
        conditions.assert_valid();
        self.state().paths.between(from, to).set(conditions);
    }

    /// Sets the conditions of both paths between two hosts.
    pub fn set_between(&self, a: IpAddr, b: IpAddr, conditions: &Conditions) {
        self.set_path(a, b, conditions.clone());
        self.set_path(b, a, conditions.clone());
    }

    /// Modifies the current conditions of one path.
    pub fn change_path(&self, from: IpAddr, to: IpAddr, change: impl FnOnce(&mut Conditions)) {
        let mut conditions = self.conditions(from, to);
        change(&mut conditions);
        self.set_path(from, to, conditions);
    }

    /// Changes the round-trip time between all hosts. Datagrams stay in order, and the other
    /// conditions, including the queue sizes, are unchanged.
    pub fn set_round_trip(&self, round_trip: Duration) {
        self.state().paths.change_all(|conditions| {
            conditions.queue_bytes = conditions.queue_limit();
            conditions.delay = round_trip / 2;
        });
    }

    /// Returns the conditions of the path from one host to another.
    pub fn conditions(&self, from: IpAddr, to: IpAddr) -> Conditions {
        self.state().paths.conditions(from, to).clone()
    }

    /// Returns the counters of the path from one host to another.
    pub fn counters(&self, from: IpAddr, to: IpAddr) -> Counters {
        self.state().paths.counters(from, to)
    }

    /// Returns the sum of the counters of all paths.
    pub fn total(&self) -> Counters {
        self.state().paths.total()
    }

    /// Calls `observer` with the source, the destination and the length of every datagram that
    /// enters a path, whether or not the path drops it. `observer` must not use the switch.
    pub fn observe(&self, observer: impl FnMut(SocketAddr, SocketAddr, usize) + Send + 'static) {
        self.state().observer = Some(Observer(Box::new(observer)));
    }

    /// Returns the number of datagrams in flight.
    pub fn under_way(&self) -> usize {
        self.state().in_flight()
    }
}
