//! Firewalls between pairs of hosts that only let responses in.
//!
//! They model the filtering that NATs and stateful firewalls have in common. They do not translate
//! addresses, which `Switch::rebind` simulates.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use tokio::time::Instant;

/// A firewall directly in front of the host that it guards.
#[derive(Debug)]
struct Guard {
    keep: Duration,
    /// When the guarded host last sent, keyed by (guarded, other) socket address. As on most
    /// devices, incoming traffic does not keep the entry alive.
    sent: BTreeMap<(SocketAddr, SocketAddr), Instant>,
}

/// All firewalls, keyed by (guarded, other) host.
#[derive(Debug, Default)]
pub(crate) struct Guards {
    by_ends: BTreeMap<(IpAddr, IpAddr), Guard>,
}

impl Guards {
    pub(crate) fn set(&mut self, guarded: IpAddr, other: IpAddr, keep: Duration) {
        let sent = BTreeMap::new();
        self.by_ends.insert((guarded, other), Guard { keep, sent });
    }

    pub(crate) fn remove(&mut self, guarded: IpAddr, other: IpAddr) {
        self.by_ends.remove(&(guarded, other));
    }

    /// Records an outgoing datagram, which allows responses from now on.
    pub(crate) fn leaves(&mut self, from: SocketAddr, to: SocketAddr, now: Instant) {
        if let Some(guard) = self.by_ends.get_mut(&(from.ip(), to.ip())) {
            let keep = guard.keep;
            guard.sent.retain(|_, sent| now - *sent <= keep);
            guard.sent.insert((from, to), now);
        }
    }

    /// Returns whether a datagram passes its receiver's firewall.
    pub(crate) fn lets_in(&self, from: SocketAddr, to: SocketAddr, now: Instant) -> bool {
        let Some(guard) = self.by_ends.get(&(to.ip(), from.ip())) else {
            return true;
        };
        let sent = guard.sent.get(&(to, from));
        sent.is_some_and(|sent| now - *sent <= guard.keep)
    }
}
