//! Finds out which nodes of the cluster can reach each other.

use std::collections::BTreeSet;

use futures_util::future::join_all;
use quicraft_transport::link::{CallLane, Request};
use quicraft_transport::{CallError, LinkState, NodeId, TransportHandle};
use tokio::time::Instant;

use crate::control::{self, CONTROL, Links, at_most, method};
use crate::directory::Directory;
use crate::forward::{encoded, reaches};
use crate::plan::rank::Connectivity;

/// Returns this node's links to the other nodes of its cluster.
pub(super) fn own_links(directory: &Directory) -> Links {
    let Some(state) = directory.state() else {
        return Links::new();
    };
    let handle = &directory.local.transport;
    let peers = state.admitted().map(|entry| NodeId::new(entry.record.node));
    let peers = peers.flatten().filter(|&peer| peer != handle.node_id());
    let links = peers.map(|peer| handle.peer(peer).status());
    let needed = links.filter(|link| link.state != LinkState::Idle);
    needed
        .map(|link| {
            (
                link.peer.get(),
                (link.state == LinkState::Up).then_some(link.since),
            )
        })
        .collect()
}

/// Returns this node's links, after checking that the peers in `doubted` still respond.
///
/// Nodes notice the death of a peer at different times. Without the check, the node that
/// notices first would conclude that only its own link has failed.
pub(crate) async fn checked_links(
    directory: &Directory,
    doubted: &BTreeSet<u64>,
    deadline: Instant,
) -> Links {
    let deadline = at_most(
        deadline,
        deadline.saturating_duration_since(Instant::now()) / 2,
    );
    let (handle, links) = (&directory.local.transport, own_links(directory));
    let checked = links.into_iter().map(|(peer, up)| async move {
        let is_lost =
            up.is_some() && doubted.contains(&peer) && !responds(handle, peer, deadline).await;
        (peer, up.filter(|_| !is_lost))
    });
    join_all(checked).await.into_iter().collect()
}

/// Returns whether `node` responds to a call. An older release responds with a refusal.
async fn responds(handle: &TransportHandle, node: u64, deadline: Instant) -> bool {
    let (Ok(node), Ok(body)) = (NodeId::new(node), encoded(&BTreeSet::<u64>::new())) else {
        return false;
    };
    let peer = handle.peer(node);
    let request = Request::new(CONTROL, method::LINKS, body);
    let response = peer.call(CallLane::Call, request, deadline).await;
    matches!(response, Ok(_) | Err(CallError::Refused { .. }))
}

/// Collects the links of this node and of those `nodes` that respond. Uses at most half of the
/// time until `deadline`, so that a silent node leaves time for the transfers.
pub(super) async fn connectivity(
    directory: &Directory,
    nodes: impl IntoIterator<Item = u64>,
    deadline: Instant,
) -> Connectivity {
    let (handle, own) = (&directory.local.transport, own_links(directory));
    let me = handle.node_id().get();
    let half = deadline.saturating_duration_since(Instant::now()) / 2;
    let deadline = at_most(deadline, half.min(directory.local.config.ask_timeout));
    let down = own.iter().filter(|(_, up)| up.is_none());
    let down: &BTreeSet<u64> = &down.map(|(&peer, _)| peer).collect();
    let linked = nodes
        .into_iter()
        .filter(|&node| node != me && reaches(handle, node));
    let asked = linked.map(|node| async move {
        let links = control::ask::<_, Links>(handle, node, method::LINKS, down, deadline);
        Some((node, links.await.ok()?))
    });
    let reports = join_all(asked).await.into_iter().flatten();
    Connectivity(reports.chain([(me, own)]).collect())
}
