//! Explains why a node that is being added has not registered.

use std::net::SocketAddr;

use quicraft_transport::NodeId;
use quicraft_transport::close::CloseCode;

use crate::cluster::Cluster;
use crate::cluster::inspection::refusals::LinkRefusal;
use crate::data::error::ClusterError;

/// Returns the error for a joining node that is running, but whose handshakes fail.
pub(in crate::cluster) fn refusal(cluster: &Cluster, node: u64) -> Option<ClusterError> {
    let reason = cluster.refusal_of(node)?;
    let status = cluster.transport().peer(NodeId::new(node).ok()?).status();
    let is_by_peer = status.last_refusal.is_some_and(|refusal| refusal.by_peer);
    // Ignore this node's own refusal, because the joining node may have dialled before it was
    // added.
    if reason == LinkRefusal::Code(CloseCode::NotMember) && !is_by_peer {
        return None;
    }
    Some(ClusterError::CannotJoin {
        node,
        code: reason.label(),
    })
}

/// Returns the most likely reason why `node` has not registered, with the remedy.
pub(super) fn obstacle(cluster: &Cluster, node: u64) -> String {
    if let Some(error) = refusal(cluster, node) {
        return error.to_string();
    }
    let state = cluster.meta.state();
    let addresses: &[String] = match state.nodes.get(&node) {
        Some(entry) => &entry.record.addresses,
        None => &[],
    };
    let remedy = match cluster.transport().local_addr() {
        Some(own) if is_out_of_reach(own, addresses) => format!(
            "node {} listens only on {own}, so if node {node} is on another machine, restart the \
             members with addresses that it can reach",
            cluster.me()
        ),
        _ => "start it".to_owned(),
    };
    format!("node {node} has not registered yet; {remedy}")
}

/// Returns whether a socket on `own` serves only this machine, although none of a peer's `addresses`
/// is a loopback address.
fn is_out_of_reach(own: SocketAddr, addresses: &[String]) -> bool {
    let is_local = |address: &String| match address.parse::<SocketAddr>() {
        Ok(address) => address.ip().is_loopback(),
        Err(_) => address.starts_with("localhost:"),
    };
    own.ip().is_loopback() && !addresses.iter().any(is_local)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loopback_socket_is_blamed_only_for_a_peer_elsewhere() {
        for (own, peer, is_blamed) in [
            ("127.0.0.1:7001", "10.0.0.2:7002", true),
            ("[::1]:7001", "b.example:7002", true),
            ("127.0.0.1:7001", "127.0.0.2:7002", false),
            ("127.0.0.1:7001", "localhost:7002", false),
            ("0.0.0.0:7001", "10.0.0.2:7002", false),
        ] {
            let result = is_out_of_reach(own.parse().unwrap(), &[peer.to_owned()]);
            assert_eq!(result, is_blamed, "{own} {peer}");
        }
    }
}
