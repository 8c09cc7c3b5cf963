//! Parsers for option values, with error messages that describe the valid input.

use clap::Args;
use quicraft_certs::{ClusterName, InvalidClusterName, InvalidNodeId, NodeId};
use thiserror::Error;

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

/// The reason an option's value is invalid, with a description of the valid values.
#[derive(Debug, Error)]
pub(crate) enum InvalidValue {
    #[error("{0}; use a number from 1 to {max}", max = u64::MAX)]
    NodeId(InvalidNodeId),
    #[error("{0}; use lower-case DNS labels, such as prod.example")]
    ClusterName(InvalidClusterName),
}

/// Parses a node ID.
pub(crate) fn node_id(text: &str) -> Result<NodeId, InvalidValue> {
    text.parse().map_err(InvalidValue::NodeId)
}

/// Parses a cluster name.
pub(crate) fn cluster_name(text: &str) -> Result<ClusterName, InvalidValue> {
    text.parse().map_err(InvalidValue::ClusterName)
}
