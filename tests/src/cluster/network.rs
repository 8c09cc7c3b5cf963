//! The addresses of a cluster's nodes, and the network faults between them.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use quicraft_manager::NodeRecord;
use quicraft_transport::NodeId;

use super::{Application, Cluster};
use crate::lock;
use crate::switch::{Conditions, address};

/// Converts a number into a node ID.
pub fn node_id(node: u64) -> NodeId {
    NodeId::new(node).unwrap_or_else(|error| panic!("{error}"))
}

/// Returns the initial IPv4 address of a node.
pub fn address_of(node: u64) -> SocketAddr {
    match u8::try_from(node) {
        Ok(number) if number < 255 => address(number),
        _ => panic!("node {node} has no address on the switch"),
    }
}

/// Returns the name under which [`Cluster::names`] knows a node.
pub fn host_name(node: u64) -> String {
    format!("node-{node}")
}

impl<A: Application> Cluster<A> {
    /// Returns the address that `node` binds to.
    pub fn address(&self, node: u64) -> SocketAddr {
        match self.hosts.get(&node) {
            Some(host) => host.bound,
            None => address_of(node),
        }
    }

    /// Returns the address at which the network sees `node`, or last saw it.
    pub fn seen(&self, node: u64) -> SocketAddr {
        match self.hosts.get(&node) {
            Some(host) => *lock(&host.seen),
            None => address_of(node),
        }
    }

    /// Returns the IP address at which the network sees `node`.
    pub fn ip(&self, node: u64) -> IpAddr {
        self.seen(node).ip()
    }

    /// Returns the record of `node`, which contains either its host name or its bound address.
    pub fn record(&self, node: u64) -> NodeRecord {
        let bound = self.address(node);
        let address = if self.uses_names {
            format!("{}:{}", host_name(node), bound.port())
        } else {
            bound.to_string()
        };
        NodeRecord::new(node, [address])
    }

    /// Waits until both ends of every pair of running nodes report a link.
    pub async fn linked(&self) {
        for node in self.nodes() {
            for other in self.nodes().filter(|other| other.id != node.id) {
                node.link_up(other.id).await;
            }
        }
    }

    /// Changes a running node's address while its socket stays open, as a NAT does. No node is
    /// notified. Does nothing if the node is not running or the address is in use.
    pub fn rebind(&self, id: u64, to: SocketAddr) {
        let from = self.seen(id);
        if self.running(id).is_some() && from != to && self.switch.rebind(from, to).is_ok() {
            *lock(&self.hosts[&id].seen) = to;
        }
    }

    /// Pauses a node like SIGSTOP. See [`Switch::pause`](crate::switch::Switch::pause) for what is
    /// not modelled.
    pub fn pause(&self, id: u64) {
        assert!(self.switch.pause(self.seen(id)), "node {id} has no socket");
    }

    /// Resumes a paused node.
    pub fn resume(&self, id: u64) {
        self.switch.resume(self.seen(id));
    }

    /// Blocks all traffic from one node to another.
    pub fn cut_one_way(&self, from: u64, to: u64) {
        self.switch.block_one_way(self.ip(from), self.ip(to));
    }

    /// Blocks all traffic between two nodes.
    pub fn cut(&self, a: u64, b: u64) {
        self.switch.block(self.ip(a), self.ip(b));
    }

    /// Blocks all traffic between two sets of nodes, which need not have started yet.
    pub fn partition(&self, side: &[u64], other_side: &[u64]) {
        for &a in side {
            for &b in other_side {
                self.cut(a, b);
            }
        }
    }

    /// Blocks all traffic between `node` and the other nodes that have been started so far.
    pub fn isolate(&self, node: u64) {
        for &other in self.hosts.keys() {
            if other != node {
                self.cut(node, other);
            }
        }
    }

    /// Lets traffic between two nodes pass again.
    pub fn reconnect(&self, a: u64, b: u64) {
        self.switch.unblock(self.ip(a), self.ip(b));
    }

    /// Lets all traffic pass again.
    pub fn heal(&self) {
        self.switch.heal();
    }

    /// Gives two nodes a lossless path with this round trip.
    pub fn set_round_trip(&self, a: u64, b: u64, round_trip: Duration) {
        let conditions = Conditions::delayed(round_trip / 2);
        self.switch.set_between(self.ip(a), self.ip(b), &conditions);
    }
}
