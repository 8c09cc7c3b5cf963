//! The addresses of a cluster's nodes, and the network faults that affect single nodes.

use std::net::SocketAddr;

use quicraft_manager::NodeRecord;
use quicraft_transport::LinkState;

use super::{Application, Cluster};
use crate::lock;
use crate::sim::address_of;

pub(super) fn host_name(node: u64) -> String {
    format!("node-{node}")
}

impl<A: Application> Cluster<A> {
    /// Returns the address that `node` binds to.
    pub fn address(&self, node: u64) -> SocketAddr {
        let host = self.hosts.get(&node);
        host.map_or_else(|| address_of(node), |host| host.bound)
    }

    /// Returns the address at which the network sees `node`, or last saw it.
    pub fn seen(&self, node: u64) -> SocketAddr {
        let host = self.hosts.get(&node);
        host.map_or_else(|| address_of(node), |host| *lock(&host.seen))
    }

    /// Returns the record of `node`, which contains either its host name or its bound address.
    pub fn record(&self, node: u64) -> NodeRecord {
        let bound = self.address(node);
        let address = match self.uses_names {
            true => format!("{}:{}", host_name(node), bound.port()),
            false => bound.to_string(),
        };
        NodeRecord::new(node, [address])
    }

    /// Waits until both ends of every pair of running nodes report a link.
    pub async fn linked(&self) {
        for node in self.nodes() {
            for other in self.nodes().filter(|other| other.id != node.id) {
                node.link_until(other.id, |link| link.state == LinkState::Up)
                    .await;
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

    /// Blocks all traffic from one node to another, until the switch heals.
    pub fn cut_one_way(&self, from: u64, to: u64) {
        let (from, to) = (self.seen(from), self.seen(to));
        self.switch.block_one_way(from.ip(), to.ip());
    }

    /// Blocks all traffic between two nodes, until the switch heals.
    pub fn cut(&self, a: u64, b: u64) {
        self.cut_one_way(a, b);
        self.cut_one_way(b, a);
    }
}
