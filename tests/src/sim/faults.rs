//! The faults that a test can inject into the nodes of a running cluster.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use futures_util::future::join_all;
use quicraft_transport::frame::Versions;
use quicraft_transport::{PeerAddress, ShutdownReport};

use super::SimCluster;
use super::home::{issue, node_id};
use super::node::SimNode;
use super::spec::LIMIT;
use crate::raft::RaftNode;

/// Returns a node's host name, which [`SimCluster::names`] resolves, and its address with the port
/// that all nodes use.
pub fn name_of(node: u64) -> (String, PeerAddress) {
    let host = format!("node-{node}.sim.example");
    match format!("{host}:7000").parse() {
        Ok(address) => (host, address),
        Err(error) => panic!("{error}"),
    }
}

impl SimCluster {
    /// Kills a node like `kill -9`: it sends nothing more, and peers are not notified. Unflushed
    /// log entries survive. To lose them, use
    /// [`MemLog::lose_power`](crate::raft::MemLog::lose_power).
    ///
    /// # Panics
    ///
    /// If the node is not running. This also applies to the other faults.
    pub async fn crash(&mut self, id: u64) {
        let node = self.take(id);
        let address = self.address(id);
        assert!(self.switch.crash(address), "node {id} has no socket");
        let SimNode {
            transport,
            groups,
            serving,
            ..
        } = node;
        drop((transport, serving));
        let (rafts, serving): (Vec<_>, Vec<_>) = groups
            .into_values()
            .map(|group| (group.node, group.serving))
            .unzip();
        drop(serving);
        join_all(rafts.iter().map(RaftNode::stop)).await;
    }

    /// Shuts a node down gracefully within `limit`.
    pub async fn stop(&mut self, id: u64, limit: Duration) -> ShutdownReport {
        let SimNode {
            transport,
            groups,
            serving,
            ..
        } = self.take(id);
        join_all(groups.values().map(|group| group.node.stop())).await;
        drop(groups);
        let report = transport.shutdown(limit).await;
        drop(serving);
        // Process exit closes the socket. quinn would otherwise hold it until every peer has had
        // time to learn of the shutdown.
        self.switch.crash(self.address(id));
        report
    }

    /// Restarts a stopped node at its bound address, with the data on its disks.
    pub async fn restart(&mut self, id: u64) {
        let home = self.home_mut(id);
        home.seen = home.bound.clone();
        self.boot(id).await;
    }

    /// Shuts a node down gracefully and restarts it with support for these protocol versions.
    pub async fn upgrade(&mut self, id: u64, versions: Versions) {
        self.stop(id, LIMIT).await;
        self.restart_as(id, versions).await;
    }

    /// Restarts a stopped node with support for these protocol versions.
    pub async fn restart_as(&mut self, id: u64, versions: Versions) {
        self.spec_mut().versions.insert(id, versions);
        self.restart(id).await;
    }

    /// Shuts a node down gracefully and restarts it with another application release.
    pub async fn release(&mut self, id: u64, release: u64) {
        self.stop(id, LIMIT).await;
        self.spec_mut().releases.insert(id, release);
        self.restart(id).await;
    }

    /// Restarts a stopped node at another address. Peers are not notified.
    pub async fn restart_at(&mut self, id: u64, address: SocketAddr) {
        self.home_mut(id).bound = vec![address];
        self.restart(id).await;
    }

    /// Changes a running node's address while its socket stays open, as a NAT rebinding does.
    /// Neither the node nor its peers are notified.
    pub fn rebind(&mut self, id: u64, to: SocketAddr) {
        let from = self.address(id);
        if let Err(error) = self.switch.rebind(from, to) {
            panic!("node {id} cannot move: {error}");
        }
        self.home_mut(id).seen[0] = to;
    }

    /// Pauses a node like SIGSTOP. See [`Switch::pause`](crate::switch::Switch::pause) for what is
    /// not modelled.
    pub fn pause(&self, id: u64) {
        let paused = self.switch.pause(self.address(id));
        assert!(paused, "node {id} has no socket");
    }

    /// Resumes a paused node.
    pub fn resume(&self, id: u64) {
        self.switch.resume(self.address(id));
    }

    /// Gives a node new credentials from the same authority, with a new key.
    pub fn renew(&self, id: u64) {
        let renewed = issue(&self.authority, id);
        if let Err(error) = self.credentials_of(id).replace(renewed) {
            panic!("node {id}: {error}");
        }
    }

    /// Sets a node's addresses in the rosters of all running nodes and all nodes started later.
    pub fn advertise(&mut self, node: u64, addresses: Vec<PeerAddress>) {
        for other in self.nodes() {
            let roster = other.transport.roster();
            if let Err(error) = roster.learn(node_id(node), addresses.clone()) {
                panic!("node {node} does not fit the roster: {error}");
            }
        }
        self.spec_mut().advertised.insert(node, addresses);
    }

    /// Returns a node's current IP addresses on the switch.
    pub fn hosts(&self, node: u64) -> Vec<IpAddr> {
        self.seen(node).iter().map(SocketAddr::ip).collect()
    }

    /// Blocks all traffic from one node to another.
    pub fn cut_one_way(&self, from: u64, to: u64) {
        for from in self.hosts(from) {
            for to in self.hosts(to) {
                self.switch.block_one_way(from, to);
            }
        }
    }

    /// Blocks all traffic between two nodes until [`SimCluster::mend`] is called or the switch
    /// heals.
    pub fn cut(&self, a: u64, b: u64) {
        self.cut_one_way(a, b);
        self.cut_one_way(b, a);
    }

    /// Undoes [`SimCluster::cut`] between the current addresses of two nodes.
    pub fn mend(&self, a: u64, b: u64) {
        for a in self.hosts(a) {
            for b in self.hosts(b) {
                self.switch.unblock(a, b);
            }
        }
    }
}
