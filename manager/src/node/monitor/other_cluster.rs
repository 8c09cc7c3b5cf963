//! Detects that most of this node's configured members belong to another cluster, and makes the node
//! refuse requests meanwhile.
//!
//! That happens when one node is recovered or bootstraps by force, and the others keep their data. The node
//! is the only voter of its groups, so it would return outdated data, and acknowledge writes that the
//! other cluster never gets. It keeps running, and serves again once enough members have joined it.
//!
//! A member of the other cluster that has fallen silent may only be restarting, so it counts as
//! foreign until it has had a link to this node. A node that this node's cluster has removed or
//! never admitted cannot get a link, so it counts as foreign only while it keeps dialling. Nothing
//! is stored, which lets an operator end the refusals by restarting the node.

use std::collections::BTreeSet;
use std::time::Duration;

use quicraft_transport::close::CloseCode;
use quicraft_transport::{NodeId, TransportHandle};

use crate::data::health::Reason;
use crate::node::directory::Progress;
use crate::node::local_groups::LocalGroups;

/// How long a removed node counts as foreign after it has dialled. Nodes dial again about a second
/// after a refusal.
const REFUSAL_LIFETIME: Duration = Duration::from_secs(10);

/// Decides whether this node refuses requests, and returns the reason if it does.
pub(crate) fn update(local: &LocalGroups, cluster: &Progress) -> Option<Reason> {
    let transport = &local.transport;
    let mut peers: BTreeSet<_> = configured_peers(transport, cluster).collect();
    // Also count the other cluster's remaining nodes, because it may have replaced some of the
    // configured members. Skip this if no configured member belongs to that cluster. Its nodes are
    // then more likely former members that a recovery has left behind. A node that has always been
    // alone has only this evidence that it was meant to join that cluster.
    let other_uid = *transport.expected_by().borrow();
    if let Some(uid) = other_uid
        && (has_always_been_alone(cluster) || peers.iter().any(|&peer| is_foreign(transport, peer)))
    {
        peers.extend(transport.expected_by_nodes(uid));
    }

    let nodes: Vec<_> = peers
        .into_iter()
        .filter(|&peer| is_foreign(transport, peer))
        .map(NodeId::get)
        .collect();
    let linked: Vec<_> = transport
        .roster()
        .members()
        .into_iter()
        .filter(|&peer| transport.peer(peer).is_linked())
        .map(NodeId::get)
        .collect();
    // This node counts too.
    let own_side = 1 + linked.len();
    let is_outnumbered =
        nodes.len() > own_side && is_most(cluster, nodes.len(), linked.into_iter());
    local.concerns.set_outnumbered(is_outnumbered);
    is_outnumbered.then_some(Reason::OtherCluster { nodes })
}

/// Returns whether most members could still turn out to belong to another cluster, because they have
/// neither registered in this one nor connected to this node.
pub(crate) fn is_possible(transport: &TransportHandle, cluster: &Progress) -> bool {
    let state = cluster.meta.state();
    let registered = || {
        state
            .admitted()
            .filter(|entry| entry.seated)
            .map(|entry| entry.record.node)
    };
    let unknown = configured_peers(transport, cluster).filter(|&peer| {
        !transport.peer(peer).is_linked() && registered().all(|node| node != peer.get())
    });
    is_most(cluster, unknown.count(), registered())
}

fn has_always_been_alone(cluster: &Progress) -> bool {
    cluster.configured.len() == 1 && cluster.meta.state().nodes.len() <= 1
}

fn configured_peers(
    transport: &TransportHandle,
    cluster: &Progress,
) -> impl Iterator<Item = NodeId> {
    cluster
        .configured
        .iter()
        .filter_map(|&node| NodeId::new(node).ok())
        .filter(|&node| node != transport.node_id())
}

/// Returns whether `count` nodes are most of the configured members and the nodes in `own` together.
/// A cluster that has outgrown this node's member list must not be outvoted by former members.
fn is_most(cluster: &Progress, count: usize, own: impl Iterator<Item = u64>) -> bool {
    let later = own.filter(|node| !cluster.configured.contains(node));
    2 * count > cluster.configured.len() + later.count()
}

/// Returns whether the latest contact with `node` has shown that it belongs to another cluster.
fn is_foreign(transport: &TransportHandle, node: NodeId) -> bool {
    let dialled = transport.last_expected_by(node);
    if transport.roster().standing(node).bars().is_some() {
        return dialled.is_some_and(|at| at.elapsed() < REFUSAL_LIFETIME);
    }
    let peer = transport.peer(node);
    if peer.is_linked() {
        return false;
    }
    let status = peer.status();
    let refused = status
        .last_refusal
        .filter(|refusal| refusal.code == Some(CloseCode::WrongCluster))
        .map(|refusal| refusal.at);
    let last_foreign_contact = dialled.max(refused);
    let last_link_closed = status.last_close.map(|close| close.at);
    last_foreign_contact > last_link_closed
}
