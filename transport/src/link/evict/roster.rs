//! Reacts to roster changes: updates each peer's state machine, closes the links of peers that are
//! no longer admitted, and reports any change of the lowest release.

use std::collections::HashMap;
use std::sync::Arc;

use tokio::time::{Instant, timeout_at};

use crate::connection_state::ConnectionEvent;
use crate::frame::FrameKind;
use crate::link::node::LocalNode;
use crate::link::peer_state::Peer;
use crate::lock::lock;

/// Applies roster changes to all peers until this node stops.
pub(crate) async fn roster_loop(local: Arc<LocalNode>) {
    let mut changes = local.roster.changes();
    let mut entries = HashMap::new();
    loop {
        changes.borrow_and_update();
        for node in local.roster.members() {
            if node != local.node {
                // This creates the peer's state if necessary.
                drop(local.peer(node));
            }
        }

        for peer in local.peers() {
            evict(&peer);
            let entry = local.roster.get(peer.id());
            let before = entries.insert(peer.id(), entry.clone());
            // Report a changed roster entry, because it may make an unreachable peer reachable.
            if before.is_some_and(|before| before != entry) {
                peer.feed(ConnectionEvent::Changed);
            }
        }

        local.report_lowest_release();
        if changes.changed().await.is_err() {
            return;
        }
    }
}

/// Updates the peer's state machine from the roster, and closes any connections that are no longer
/// allowed.
fn evict(peer: &Peer) {
    // Protocol rule A9: a peer that is no longer admitted loses its connections.
    let standing = peer.local.roster.standing(peer.id());
    let mut evicted = Vec::new();
    for link in peer.state.adopted() {
        if let Some(code) = standing.refuses(link.handshake.certificate.key_hash()) {
            link.report_eviction(code, "the roster has changed".to_owned());
            evicted.push((link, code));
        }
    }

    // If the roster no longer admits the peer, this closes all of its connections. The loop below
    // also closes the connections whose certificate has the wrong key.
    peer.update_standing();
    for (link, code) in evicted {
        link.close(code);
    }
}

/// Performs the first steps of a shutdown: refuses new calls, notifies the peers, waits for calls
/// in flight and closes the links. Returns the numbers of aborted calls and closed links.
pub(crate) async fn shut_down(local: &Arc<LocalNode>, deadline: Instant) -> (usize, usize) {
    local.start_closing();
    let peers = local.peers();

    let mut links = 0;
    for peer in &peers {
        if let Some(link) = peer.state.link.load_full() {
            link.control.send_notice(FrameKind::GoingAway);
            links += 1;
        }
    }

    // Draining connections can have calls in flight too.
    let connections: Vec<_> = peers
        .iter()
        .flat_map(|peer| lock(&peer.state.connections).clone())
        .collect();
    let mut calls_cut = 0;
    for connection in &connections {
        if timeout_at(deadline, connection.wait_idle()).await.is_err() {
            calls_cut += connection.in_flight();
        }
    }
    for connection in &connections {
        connection.close_for_shutdown();
    }
    (calls_cut, links)
}
