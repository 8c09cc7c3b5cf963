//! In-memory certificates for the two nodes, in the forms that each transport needs.

use std::sync::Arc;

use quicraft_certs::{Authority, ClusterName, CredentialStore, IssuedNode, NodeId};

use crate::pair::Failure;

/// The ID of the client node, which is the lower one.
pub(crate) const ASKS: u64 = 1;
/// The ID of the server node.
pub(crate) const ANSWERS: u64 = 2;

const CLUSTER: &str = "bench.example";

/// A CA and the certificates of its two nodes.
pub(crate) struct Nodes {
    pub(crate) authority: Authority,
    pub(crate) asks: IssuedNode,
    pub(crate) answers: IssuedNode,
}

impl Nodes {
    pub(crate) fn issue() -> Result<Self, Failure> {
        let authority = Authority::new(ClusterName::new(CLUSTER)?)?;
        let asks = authority.issue(NodeId::new(ASKS)?)?;
        let answers = authority.issue(NodeId::new(ANSWERS)?)?;
        Ok(Self {
            authority,
            asks,
            answers,
        })
    }

    /// Returns the credential store for one of the two nodes.
    pub(crate) fn store(&self, node: &IssuedNode) -> Result<Arc<CredentialStore>, Failure> {
        Ok(CredentialStore::new(node.credentials(&self.authority)?))
    }

    /// Returns the DNS name in the server node's certificate.
    pub(crate) fn server_name() -> String {
        format!("node-{ANSWERS}.{CLUSTER}")
    }
}
