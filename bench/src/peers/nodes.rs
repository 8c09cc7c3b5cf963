//! The certificates of a client node and a server node, and Quicraft transports for them.

use std::net::SocketAddr;
use std::sync::Arc;

use quicraft_certs::{Authority, ClusterName, CredentialStore, IssuedNode, NodeId};
use quicraft_transport::{Incarnation, LinkState, Roster, RosterEntry, Transport, TransportConfig};
use tokio::time::timeout;

use crate::{Failure, LIMIT};

/// The ID of the client node. It is the lower one, so the client dials.
pub(crate) const CLIENT: u64 = 1;
pub(crate) const SERVER: u64 = 2;

const CLUSTER: &str = "bench.example";

/// A CA and the certificates of its two nodes.
pub(crate) struct Nodes {
    pub(crate) authority: Authority,
    pub(crate) client: IssuedNode,
    pub(crate) server: IssuedNode,
}

impl Nodes {
    pub(crate) fn issue() -> Result<Self, Failure> {
        let authority = Authority::new(ClusterName::new(CLUSTER)?)?;
        Ok(Self {
            client: authority.issue(NodeId::new(CLIENT)?)?,
            server: authority.issue(NodeId::new(SERVER)?)?,
            authority,
        })
    }

    /// Returns the credential store for one of the two nodes.
    pub(crate) fn store(&self, node: &IssuedNode) -> Result<Arc<CredentialStore>, Failure> {
        Ok(CredentialStore::new(node.credentials(&self.authority)?))
    }

    /// Returns the DNS name in the server node's certificate.
    pub(crate) fn server_name() -> String {
        format!("node-{SERVER}.{CLUSTER}")
    }

    /// Starts the client's and the server's transport, and waits until both have the link.
    pub(crate) async fn link(&self, config: TransportConfig) -> Result<[Transport; 2], Failure> {
        let client = start(self.store(&self.client)?, config.clone())?;
        let server = start(self.store(&self.server)?, config)?;
        tokio::try_join!(
            connect(&server, CLIENT, address(&client)?),
            connect(&client, SERVER, address(&server)?),
        )?;
        Ok([client, server])
    }
}

/// Starts a transport with an empty roster on a free loopback port.
pub(crate) fn start(
    credentials: Arc<CredentialStore>,
    config: TransportConfig,
) -> Result<Transport, Failure> {
    let builder = Transport::builder(credentials)
        .incarnation(Incarnation::unordered())
        .config(config);
    Ok(builder
        .bind("127.0.0.1:0".parse()?)
        .roster(Roster::closed())
        .start()?)
}

pub(crate) fn address(transport: &Transport) -> Result<SocketAddr, Failure> {
    Ok(transport
        .local_addr()
        .ok_or("the transport has no address")?)
}

/// Adds `peer` to the roster, and waits for the link.
pub(crate) async fn connect(
    transport: &Transport,
    peer: u64,
    address: SocketAddr,
) -> Result<(), Failure> {
    let peer = NodeId::new(peer)?;
    transport
        .roster()
        .insert(RosterEntry::new(peer, vec![address.into()]))?;
    linked(transport, peer).await
}

/// Waits until the link to `peer` is up.
pub(crate) async fn linked(transport: &Transport, peer: NodeId) -> Result<(), Failure> {
    let mut events = transport.events();
    while transport.peer(peer).status().state != LinkState::Up {
        // Missed events are harmless because the loop rechecks the status.
        drop(timeout(LIMIT, events.recv()).await?);
    }
    Ok(())
}
