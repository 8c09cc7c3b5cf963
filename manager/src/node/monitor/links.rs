//! Asks other nodes for the state of their links, because choosing a leader needs more detail than
//! the periodic probes provide. Also keeps a starting node unready until its own links are up.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::join_all;
use quicraft_transport::{LinkState, NodeId};
use tokio::time::Instant;

use super::{Monitor, probe};
use crate::MetaState;
use crate::data::config::ASK_TIMEOUT;
use crate::data::health::Reason;
use crate::data::health::limits::LINK_WAIT_MAX;
use crate::requests::control::{self, Links, halfway_to, method};
use crate::requests::forward::reaches;

impl Monitor {
    /// Returns the reason for a starting node to stay unready, if it has no link to a member that may be
    /// running. Stopping the next node of a rolling restart could otherwise leave no connected majority.
    pub(super) fn awaited_link(&self, cluster: &MetaState) -> Option<Reason> {
        let local = self.local();
        let mut members = cluster
            .nodes
            .keys()
            .copied()
            .filter(|&node| cluster.is_full_member(node));
        if self.started.elapsed() >= LINK_WAIT_MAX
            || !members.clone().any(|node| local.peers.reports_links(node))
        {
            return None;
        }
        let may_be_running = |node| {
            let reports = local.peers.links_to(node);
            let nobody_has_reported = reports.is_empty();
            let somebody_is_linked = reports.into_values().any(|is_linked| is_linked);
            nobody_has_reported || somebody_is_linked
        };
        let node =
            members.find(|&node| !reaches(&local.transport, node) && may_be_running(node))?;
        Some(Reason::Starting {
            detail: format!("there is no link to node {node} yet"),
        })
    }

    /// Returns this node's links to the other nodes of its cluster.
    pub(crate) fn own_links(&self) -> Links {
        let cluster = self.local().peers.cluster();
        let transport = &self.local().transport;
        cluster
            .admitted()
            .filter_map(|entry| NodeId::new(entry.record.node).ok())
            .filter(|peer| peer.get() != self.me)
            .map(|peer| transport.peer(peer).status())
            .filter(|link| link.state != LinkState::Idle)
            .map(|link| {
                let uptime = (link.state == LinkState::Up).then_some(link.since);
                (link.peer.get(), uptime)
            })
            .collect()
    }

    /// Returns this node's links, after checking that the peers in `doubted` still respond.
    ///
    /// Nodes notice the death of a peer at different times. Without the check, the node that
    /// notices first would conclude that only its own link has failed.
    pub(crate) async fn checked_links(&self, doubted: &BTreeSet<u64>, deadline: Instant) -> Links {
        let transport = &self.local().transport;
        let deadline = halfway_to(deadline);
        let checked = self
            .own_links()
            .into_iter()
            .map(|(peer, uptime)| async move {
                let is_doubted = uptime.is_some() && doubted.contains(&peer);
                if is_doubted {
                    let has_responded = probe::send(transport, peer, deadline).await.is_some();
                    if !has_responded {
                        return (peer, None);
                    }
                }
                (peer, uptime)
            });
        join_all(checked).await.into_iter().collect()
    }

    /// Returns the links of this node, and of those `nodes` that respond. Uses at most
    /// half of the time until `deadline`, so that a silent node leaves time for the leadership
    /// transfers that follow.
    pub(crate) async fn collect_links(
        &self,
        nodes: &BTreeSet<u64>,
        deadline: Instant,
    ) -> BTreeMap<u64, Links> {
        let local = self.local();
        let own = self.own_links();
        let deadline = control::at_most(halfway_to(deadline), ASK_TIMEOUT);
        let (up, down): (BTreeSet<u64>, BTreeSet<u64>) =
            own.keys().partition(|peer| own[peer].is_some());

        let requests: Vec<_> = up
            .intersection(nodes)
            .map(async |&node| {
                let links = control::ask(&local.transport, node, method::LINKS, &down, deadline)
                    .await
                    .ok()?;
                Some((node, links))
            })
            .collect();
        let mut reports: BTreeMap<u64, Links> =
            join_all(requests).await.into_iter().flatten().collect();
        reports.insert(self.me, own);
        reports
    }
}
