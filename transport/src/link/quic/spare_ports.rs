//! Dials from a temporary port while dials from the listening port get no response.
//!
//! If a node dials before the NAT rule for the peer's address exists, connection tracking stores an
//! entry without the translation. Every redial from the same port keeps that entry alive. A dial from
//! another port creates a new entry, which follows the current rules.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

use quinn::Endpoint;

use super::config::endpoint_config;
use super::runtime::JoiningRuntime;
use super::socket;
use super::udp::CappedSocket;
use crate::link::node::LocalNode;
use crate::lock::lock;

/// While dials keep failing, one in this many uses a spare port. The others use the listening port,
/// which a firewall may require.
const DIALS_PER_SPARE: u32 = 4;

/// Returns whether to dial `target` from a spare port, after `failed` consecutive failed dials.
/// `own` is the listening address. A target with the same IP address never needs a spare port,
/// because there is no NAT on that path.
pub(crate) fn is_due(failed: u32, own: SocketAddr, target: SocketAddr) -> bool {
    failed % DIALS_PER_SPARE == DIALS_PER_SPARE - 1 && own.ip() != target.ip()
}

/// The endpoints on spare ports. They accept no connections.
#[derive(Debug, Default)]
pub(crate) struct SparePorts(Mutex<Vec<Endpoint>>);

impl SparePorts {
    /// Binds a new port at the node's own address. Returns `None` if that fails, in which case the
    /// caller dials from the listening port.
    pub(crate) fn open(&self, local: &LocalNode) -> Option<Endpoint> {
        let mut address = local.local_addr()?;
        address.set_port(0);
        let socket = socket::bind(address).ok()?;
        let opened = socket::open(socket).ok()?;
        let capped = Arc::new(CappedSocket::new(
            opened.socket,
            &local.config,
            Arc::clone(&local.fallbacks),
            local.tasks.token(),
        ));
        local.sockets.add(&capped);

        let config = endpoint_config(&lock(&local.incarnation), &local.config);
        let runtime = Arc::new(JoiningRuntime::new(
            opened.runtime,
            Arc::clone(&local.appended),
            local.task_owner.clone(),
        ));
        let endpoint = Endpoint::new_with_abstract_socket(config, None, capped, runtime).ok()?;

        let mut endpoints = lock(&self.0);
        endpoints.retain(|endpoint| endpoint.open_connections() > 0);
        endpoints.push(endpoint.clone());
        Some(endpoint)
    }

    /// Removes and returns all endpoints, so that they can be closed.
    pub(crate) fn take(&self) -> Vec<Endpoint> {
        std::mem::take(&mut lock(&self.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_fourth_dial_to_another_host_uses_a_spare_port() {
        let due = |target: &str| -> Vec<u32> {
            let (own, target) = ("10.0.0.1:7000".parse().unwrap(), target.parse().unwrap());
            (0..9)
                .filter(|&failed| is_due(failed, own, target))
                .collect()
        };
        assert_eq!(due("10.0.0.2:7000"), [3, 7]);
        assert!(due("10.0.0.1:7001").is_empty());
    }
}
