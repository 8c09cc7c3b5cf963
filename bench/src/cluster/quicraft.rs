//! Quicraft as an application uses it: one transport per node, on a real socket with mutual TLS.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::try_join_all;
use quicraft_certs::{Authority, ClusterName, CredentialStore, NodeId};
use quicraft_tests::raft::TypeConfig;
use quicraft_transport::openraft_010::{MemorySnapshots, RaftFactory, RaftTiming, serve};
use quicraft_transport::{GroupId, Incarnation, Registration, Roster, Transport, TransportConfig};

use super::network::{GroupRaft, NODES, Network, raft_config};
use crate::Failure;
use crate::peers::nodes::{address, connect};

/// Timeout for shutting down a transport.
const LIMIT: Duration = Duration::from_secs(5);

/// The transports of all nodes.
pub(crate) struct Quicraft {
    transports: BTreeMap<u64, Transport>,
    serving: Vec<Registration>,
}

/// Starts a transport with an empty roster for each node, on a free port of the node's address.
pub(crate) fn start(
    nodes: &[u64],
    host: impl Fn(u64) -> Ipv4Addr,
) -> Result<BTreeMap<u64, Transport>, Failure> {
    let authority = Authority::new(ClusterName::new("bench.example")?)?;
    let config = TransportConfig::default().with_timing(RaftTiming::derive(&raft_config()));
    let mut transports = BTreeMap::new();
    for &id in nodes {
        let issued = authority.issue(NodeId::new(id)?)?;
        let credentials = CredentialStore::new(issued.credentials(&authority)?);
        let transport = Transport::builder(Arc::clone(&credentials))
            .incarnation(Incarnation::unordered())
            .bind(SocketAddr::from((host(id), 0)))
            .config(config.clone())
            .roster(Roster::closed())
            .start()?;
        transports.insert(id, transport);
    }
    Ok(transports)
}

/// Adds every node to the roster of every other node, and waits until all links are up.
pub(crate) async fn connect_all(transports: &BTreeMap<u64, Transport>) -> Result<(), Failure> {
    let mut links = Vec::new();
    for (own, transport) in transports {
        for (&other, peer) in transports.iter().filter(|(other, _)| *other != own) {
            links.push(connect(transport, other, address(peer)?));
        }
    }
    try_join_all(links).await.map(drop)
}

impl Quicraft {
    pub(super) async fn start() -> Result<Self, Failure> {
        let transports = start(&NODES, |_| Ipv4Addr::LOCALHOST)?;
        connect_all(&transports).await?;
        Ok(Self {
            transports,
            serving: Vec::new(),
        })
    }
}

impl Network for Quicraft {
    type Factory = RaftFactory<TypeConfig, MemorySnapshots>;

    fn factory(&mut self, node: u64, group: u64) -> Result<Self::Factory, Failure> {
        let transport = self.transports.get(&node).ok_or("no such node")?;
        let snapshots = MemorySnapshots::new();
        Ok(RaftFactory::new(transport, GroupId::new(group), snapshots))
    }

    fn serve(&mut self, node: u64, group: u64, raft: GroupRaft) -> Result<(), Failure> {
        let transport = self.transports.get(&node).ok_or("no such node")?;
        let snapshots = MemorySnapshots::new();
        let serving = serve(transport, GroupId::new(group), raft, snapshots)?;
        self.serving.push(serving);
        Ok(())
    }

    async fn stop(self) -> Result<(), Failure> {
        drop(self.serving);
        for transport in self.transports.into_values() {
            transport.shutdown(LIMIT).await;
        }
        Ok(())
    }
}
