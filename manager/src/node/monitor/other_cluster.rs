//! Detects that most of this node's configured members belong to another cluster.
//!
//! That happens when one node is restored or recovered, and the others start on their old data.
//! Both sides then serve, so a load balancer would show clients two histories. The smaller side is
//! only taken out of service. It keeps running, and is ready again once the refusals end.

use std::time::Duration;

use quicraft_transport::NodeId;
use quicraft_transport::close::CloseCode;

use crate::data::health::Reason;
use crate::node::directory::Directory;

/// How long a refused handshake counts. Nodes dial again about a second after such a refusal.
const REFUSAL_LIFETIME: Duration = Duration::from_secs(10);

/// Returns the reason why this node must not serve, if most of its configured members have
/// recently turned out to belong to another cluster.
pub(super) fn reason(directory: &Directory) -> Option<Reason> {
    let (transport, cluster) = (&directory.local.transport, directory.cluster()?);
    let configured = &cluster.configured;
    let (me, members) = (transport.node_id(), transport.roster().members());
    let is_foreign = |&node: &NodeId| {
        let peer = members.contains(&node).then(|| transport.peer(node));
        if peer.as_ref().is_some_and(|it| it.is_linked()) {
            return false;
        }
        let refusal = peer.and_then(|it| it.status().last_refusal);
        let refusal = refusal.filter(|it| it.reason == CloseCode::WrongCluster.label());
        let latest = transport
            .last_expected_by(node)
            .max(refusal.map(|it| it.at));
        latest.is_some_and(|at| at.elapsed() < REFUSAL_LIFETIME)
    };
    let peers = configured.iter().filter_map(|&it| NodeId::new(it).ok());
    let foreign = peers.filter(|&it| it != me).filter(is_foreign);
    let nodes: Vec<_> = foreign.map(NodeId::get).collect();
    // A cluster that has outgrown this node's member list must not be outvoted by former members.
    let later = members.iter().filter(|it| !configured.contains(&it.get()));
    let linked = later.filter(|&&it| transport.peer(it).is_linked());
    let is_most = !nodes.is_empty() && 2 * nodes.len() > configured.len() + linked.count();
    is_most.then_some(Reason::OtherCluster { nodes })
}
