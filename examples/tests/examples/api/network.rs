//! In-process transports on loopback that can be partitioned from each other.

use std::net::SocketAddr;
use std::time::Duration;

use quicraft_certs::{Authority, ClusterName, CredentialStore, NodeId};
use quicraft_transport::{Incarnation, Roster, RosterEntry, Transport, TransportHandle};
use tempfile::TempDir;

use crate::support::CLUSTER;

/// One transport per node, numbered from 1, each with all the others in its roster.
pub(super) struct Wires {
    authority: Authority,
    transports: Vec<Transport>,
    /// Has one directory per node, for its persisted incarnation.
    incarnations: TempDir,
}

impl Wires {
    pub(super) fn new(nodes: u64) -> Self {
        let authority = Authority::new(ClusterName::new(CLUSTER).unwrap()).unwrap();
        let anywhere = "127.0.0.1:0".parse().unwrap();
        let incarnations = tempfile::tempdir().unwrap();
        let transports = (1..=nodes).map(|node| start(&authority, &incarnations, node, anywhere));
        let transports = transports.collect();
        Self::between(authority, transports, incarnations)
    }

    /// Restarts all transports on the same addresses, because the cluster state records them.
    pub(super) async fn again(self) -> Self {
        let mut addresses = Vec::new();
        for transport in self.transports {
            let node = transport.node_id().get();
            addresses.push((node, transport.local_addr().unwrap()));
            assert!(transport.shutdown(Duration::from_secs(5)).await.tasks_ended);
        }
        let again = addresses.into_iter();
        let again =
            again.map(|(node, address)| start(&self.authority, &self.incarnations, node, address));
        let again = again.collect();
        Self::between(self.authority, again, self.incarnations)
    }

    fn between(authority: Authority, transports: Vec<Transport>, incarnations: TempDir) -> Self {
        for here in &transports {
            for there in &transports {
                if here.node_id() != there.node_id() {
                    let address = there.local_addr().unwrap().into();
                    let entry = RosterEntry::new(there.node_id(), vec![address]);
                    here.roster().insert(entry).unwrap();
                }
            }
        }
        Self {
            authority,
            transports,
            incarnations,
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

fn start(
    authority: &Authority,
    incarnations: &TempDir,
    node: u64,
    address: SocketAddr,
) -> Transport {
    let issued = authority.issue(NodeId::new(node).unwrap()).unwrap();
    let credentials = issued.credentials(authority).unwrap();
    let directory = incarnations.path().join(node.to_string());
    std::fs::create_dir_all(&directory).unwrap();
    Transport::builder(CredentialStore::new(credentials))
        .incarnation(Incarnation::persisted(&directory).unwrap())
        .bind(address)
        .roster(Roster::closed())
        .start()
        .unwrap()
}
