//! Starts three nodes in this process, on loopback sockets and with their data on the disk.

use std::net::UdpSocket;
use std::sync::Arc;
use std::time::Duration;

use quicraft::manager::RaftManagerConfig;
use quicraft::{Node, NodeBuilder};
use quicraft_certs::{Authority, ClusterName, CredentialStore, NodeId};
use tempfile::TempDir;

use crate::{Failure, LIMIT};

/// All nodes stop together, so there is no point in transferring leadership.
pub(crate) const fn stop_quickly(config: &mut RaftManagerConfig) {
    config.drain_timeout = Duration::ZERO;
}

/// The addresses, certificates and directory of a cluster.
pub(crate) struct Site {
    pub(crate) members: Vec<(u64, String)>,
    authority: Authority,
    pub(crate) directory: TempDir,
}

impl Site {
    pub(crate) fn new() -> Result<Self, Failure> {
        // The sockets stay open until all have a port, so that the ports differ.
        let sockets = [1, 2, 3].map(|id| (id, UdpSocket::bind("127.0.0.1:0")));
        let mut members = Vec::new();
        for (id, socket) in sockets {
            members.push((id, socket?.local_addr()?.to_string()));
        }
        Ok(Self {
            members,
            authority: Authority::new(ClusterName::new("bench.test")?)?,
            directory: TempDir::new()?,
        })
    }

    pub(crate) fn credentials(&self, id: u64) -> Result<Arc<CredentialStore>, Failure> {
        let issued = self.authority.issue(NodeId::new(id)?)?;
        Ok(CredentialStore::new(issued.credentials(&self.authority)?))
    }

    /// Starts the nodes with the shards that `declare` adds, and waits until they are ready.
    pub(crate) async fn start(
        &self,
        declare: impl Fn(NodeBuilder) -> NodeBuilder,
    ) -> Result<Vec<Node>, Failure> {
        let nodes = self.launch(declare).await?;
        for node in &nodes {
            node.wait_until_ready(LIMIT).await?;
        }
        Ok(nodes)
    }

    /// Works like [`Site::start`], but does not wait for the cluster.
    pub(crate) async fn launch(
        &self,
        declare: impl Fn(NodeBuilder) -> NodeBuilder,
    ) -> Result<Vec<Node>, Failure> {
        let mut nodes = Vec::new();
        for &(id, _) in &self.members {
            let builder = Node::builder(self.directory.path().join(id.to_string()))
                .credential_store(self.credentials(id)?)
                .members(self.members.clone())
                .configure_manager(stop_quickly);
            nodes.push(declare(builder).start().await?);
        }
        Ok(nodes)
    }
}
