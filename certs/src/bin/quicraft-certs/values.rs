//! Parsers for option values, with error messages that describe the valid input.

use clap::Args;
use quicraft_certs::{ClusterName, NodeId};

/// The identity of the node that a certificate is for.
#[derive(Debug, Args)]
pub(crate) struct NodeArgs {
    /// The node's cluster, which must match the CA's cluster
    #[arg(long, value_name = "NAME", value_parser = cluster_name)]
    pub(crate) cluster: ClusterName,
    /// The node ID, 1 or greater. Never reuse an ID for another node
    #[arg(long, value_name = "N", value_parser = node_id)]
    pub(crate) id: NodeId,
}

/// Parses a node ID. The error message gives the valid range.
pub(crate) fn node_id(text: &str) -> Result<NodeId, String> {
    text.parse()
        .map_err(|error| format!("{error}; use a number from 1 to {}", u64::MAX))
}

/// Parses a cluster name. The error message gives a valid example.
pub(crate) fn cluster_name(text: &str) -> Result<ClusterName, String> {
    text.parse()
        .map_err(|error| format!("{error}; use lower-case DNS labels, such as prod.example"))
}
