//! Detects that this node was removed from the cluster, from the codes with which peers close their
//! connections. A removed node is no longer in any group, so it cannot learn of the removal through
//! Raft.
//!
//! A single peer may be wrong, for example because it runs on a copy of the data from a drill in
//! which this node was removed. An unconfirmed report therefore closes only the link to that peer.

use std::collections::BTreeSet;
use std::sync::Arc;

use quicraft_transport::close::CloseCode;
use quicraft_transport::{Event, Standing};
use tokio::sync::broadcast::error::RecvError;

use super::Replicas;
use crate::cluster::Cluster;
use crate::data::error::ClusterError;
use crate::data::meta::{MetaState, NodeStanding};
use crate::node::directory::Phase;
use crate::node::local_groups::LocalGroups;

/// Watches the transport's events for a sign that this node was removed from the cluster. This
/// task starts before the node first contacts its peers, and runs until the cluster stops.
pub(in crate::cluster) async fn watch(cluster: Arc<Cluster>, replicas: Arc<Replicas>) {
    let mut events = cluster.transport().events();
    let mut reporters = BTreeSet::new();
    while !is_confirmed(&cluster.meta.state(), cluster.me(), &reporters) {
        match events.recv().await {
            Ok(event) => {
                if let Some(peer) = reporter(&cluster, &event) {
                    reporters.insert(peer);
                }
            }
            Err(RecvError::Lagged(_)) => {}
            Err(RecvError::Closed) => return,
        }
    }

    let gone = ClusterError::Gone {
        node: cluster.me(),
        standing: NodeStanding::Removed,
    };
    tracing::warn!(target: "quicraft::cluster", node = cluster.me(), "{gone}");
    cluster.local.raise(crate::Event::RemovedFromCluster);
    cluster.set_phase(Phase::Failed(gone));
    fail_requests(&cluster.local, &replicas).await;
}

/// Makes the requests to every local group fail immediately, including groups that are still
/// opening. No peer would respond, so the requests would otherwise wait until their deadlines.
pub(in crate::cluster) async fn fail_requests(local: &LocalGroups, replicas: &Replicas) {
    let mut opening = replicas.watch_opening();
    loop {
        for name in local.group_names() {
            if let Ok(hosted) = local.hosted(&name) {
                hosted.client.origin.mark_removed();
            }
        }
        if opening.changed().await.is_err() {
            return;
        }
    }
}

/// Returns whether the peers in `reporters` are enough to conclude that the node `me` was removed.
/// One peer is enough if the node knows that it was leaving, or knows of no second peer.
fn is_confirmed(state: &MetaState, me: u64, reporters: &BTreeSet<u64>) -> bool {
    let is_member = state.standing(me) == Some(NodeStanding::Member);
    let has_two_peers = state.admitted().count() > 2;
    let needed = if is_member && has_two_peers { 2 } else { 1 };
    // Ignore peers that have since been removed. If only one peer is left, a removed peer's report
    // would otherwise be enough on its own.
    let reports = reporters
        .iter()
        .filter(|&&peer| state.standing(peer) != Some(NodeStanding::Removed))
        .count();
    reports >= needed
}

/// Returns the peer that reports in `event` that this node was removed. Peers are authenticated by
/// their certificates.
fn reporter(cluster: &Cluster, event: &Event) -> Option<u64> {
    match event {
        Event::RefusedByPeer {
            peer,
            code: CloseCode::Removed,
            ..
        }
        | Event::Parked {
            peer,
            code: CloseCode::Removed,
            ..
        } => Some(peer.get()),
        // Ignore the event if the peer is the removed node, because both ends see the link go down
        // with this code. Check the roster, which after a crash may know of the removal before the
        // cluster state does.
        Event::LinkDown {
            peer,
            code: Some(CloseCode::Removed),
            ..
        } if cluster.transport().roster().standing(*peer) != Standing::Removed => Some(peer.get()),
        _ => None,
    }
}
