//! In-process transports on loopback that can be partitioned from each other.

use std::net::UdpSocket;
use std::time::Duration;

use quicraft_certs::{Authority, ClusterName, CredentialStore, NodeId};
use quicraft_transport::{Incarnation, Roster, RosterEntry, Transport, TransportHandle};
use tempfile::TempDir;

use crate::support::CLUSTER;

/// One transport per node, numbered from 1, each with all the others in its roster.
pub(super) struct Wires {
    authority: Authority,
    transports: Vec<Transport>,
    /// Keeps each node's port bound during a restart. Binding it again could fail while another test
    /// spawns a process, which shares all sockets until it executes its program.
    sockets: Vec<UdpSocket>,
    /// Has one directory per node, for its persisted incarnation.
    incarnations: TempDir,
}

impl Wires {
    pub(super) fn new(nodes: u64) -> Self {
        let sockets = (1..=nodes).map(|_| UdpSocket::bind("127.0.0.1:0").unwrap());
        let mut wires = Self {
            authority: Authority::new(ClusterName::new(CLUSTER).unwrap()).unwrap(),
            transports: Vec::new(),
            sockets: sockets.collect(),
            incarnations: tempfile::tempdir().unwrap(),
        };
        wires.start_all();
        wires
    }

    /// Restarts all transports on the same addresses, because the cluster state records them.
    pub(super) async fn again(mut self) -> Self {
        for transport in self.transports.drain(..) {
            assert!(transport.shutdown(Duration::from_secs(5)).await.tasks_ended);
        }
        self.start_all();
        self
    }

    fn start_all(&mut self) {
        for (node, socket) in (1..).zip(&self.sockets) {
            let socket = socket.try_clone().unwrap();
            let transport = start(&self.authority, &self.incarnations, node, socket);
            self.transports.push(transport);
        }
        for here in &self.transports {
            for there in &self.transports {
                if here.node_id() != there.node_id() {
                    let address = there.local_addr().unwrap().into();
                    let entry = RosterEntry::new(there.node_id(), vec![address]);
                    here.roster().insert(entry).unwrap();
                }
            }
        }
    }

    pub(super) fn handle(&self, node: u64) -> TransportHandle {
        let mut transports = self.transports.iter();
        let found = transports.find(|transport| transport.node_id().get() == node);
        found.unwrap().handle()
    }

    /// Returns the address that a node is bound to.
    pub(super) fn address(&self, node: u64) -> String {
        self.handle(node).local_addr().unwrap().to_string()
    }

    /// Isolates a node by suspending each of its links at both ends.
    pub(super) fn cut(&self, node: u64) {
        self.each(node, |handle, peer| assert!(handle.suspend_peer(peer)));
    }

    pub(super) fn reconnect(&self, node: u64) {
        self.each(node, |handle, peer| assert!(handle.resume_peer(peer)));
    }

    fn each(&self, node: u64, act: impl Fn(TransportHandle, NodeId)) {
        let one = NodeId::new(node).unwrap();
        let others = self.transports.iter().map(|transport| transport.node_id());
        for other in others.filter(|&other| other != one) {
            act(self.handle(node), other);
            act(self.handle(other.get()), one);
        }
    }
}

fn start(authority: &Authority, incarnations: &TempDir, node: u64, socket: UdpSocket) -> Transport {
    let issued = authority.issue(NodeId::new(node).unwrap()).unwrap();
    let credentials = issued.credentials(authority).unwrap();
    let directory = incarnations.path().join(node.to_string());
    std::fs::create_dir_all(&directory).unwrap();
    Transport::builder(CredentialStore::new(credentials))
        .incarnation(Incarnation::persisted(&directory).unwrap())
        .udp_socket(socket)
        .roster(Roster::closed())
        .start()
        .unwrap()
}
