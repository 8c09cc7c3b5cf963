//! Asks other nodes for their links, for the table. The choice of a leader needs them in more
//! detail than the periodic probes provide.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::join_all;
use quicraft_transport::{LinkState, NodeId};
use tokio::time::Instant;

use super::{Monitor, probe};
use crate::requests::control::{self, Links, halfway_to, method};

impl Monitor {
    /// Returns this node's links to the other nodes of its cluster.
    pub(crate) fn own_links(&self) -> Links {
        let (state, transport) = (self.local().peers.cluster(), &self.local().transport);
        let peers = state.admitted().flat_map(|it| NodeId::new(it.record.node));
        let peers = peers.filter(|peer| peer.get() != self.me);
        let links = peers.map(|peer| transport.peer(peer).status());
        let needed = links.filter(|link| link.state != LinkState::Idle);
        needed
            .map(|it| {
                (
                    it.peer.get(),
                    (it.state == LinkState::Up).then_some(it.since),
                )
            })
            .collect()
    }

    /// Returns this node's links, after checking that the peers in `doubted` still respond.
    ///
    /// Nodes notice the death of a peer at different times. Without the check, the node that
    /// notices first would conclude that only its own link has failed.
    pub(crate) async fn checked_links(&self, doubted: &BTreeSet<u64>, deadline: Instant) -> Links {
        let (transport, deadline) = (&self.local().transport, halfway_to(deadline));
        let checked = self.own_links().into_iter().map(|(peer, up)| async move {
            let is_doubted = up.is_some() && doubted.contains(&peer);
            let is_lost = is_doubted && probe::send(transport, peer, deadline).await.is_none();
            (peer, up.filter(|_| !is_lost))
        });
        join_all(checked).await.into_iter().collect()
    }

    /// Returns the links of this node, and of those `nodes` that respond. Uses at most
    /// half of the time until `deadline`, so that a silent node leaves time for the transfers.
    pub(crate) async fn collect_links(
        &self,
        nodes: &BTreeSet<u64>,
        deadline: Instant,
    ) -> BTreeMap<u64, Links> {
        let (local, own) = (self.local(), self.own_links());
        let deadline = control::at_most(halfway_to(deadline), local.config.ask_timeout);
        let (up, down): (BTreeSet<u64>, _) = own.keys().partition(|it| own[it].is_some());
        let asked = up.intersection(nodes).map(async |&node| {
            let links = control::ask(&local.transport, node, method::LINKS, &down, deadline);
            Some((node, links.await.ok()?))
        });
        let reports = join_all(Vec::from_iter(asked)).await.into_iter().flatten();
        reports.chain([(self.me, own)]).collect()
    }
}
