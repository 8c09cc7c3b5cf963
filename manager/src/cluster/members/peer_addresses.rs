//! Finds members whose addresses are outdated or wrong.
//!
//! Two nodes that have both restarted at new addresses cannot dial each other until their DNS names
//! resolve to the new addresses. Each has a link to a third node, so it asks that node where the
//! other one is.
//!
//! A member with a wrong address still has all its links, because it dials its peers itself. The
//! only way to notice that the address is wrong is to dial it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use quicraft_transport::internal::canonical;
use quicraft_transport::{LinkState, NodeId, Peer, PeerAddress, TransportHandle};
use tokio::time::{Instant, sleep};

use super::roster::RosterSync;
use crate::cluster::Cluster;
use crate::data::meta::NodeRecord;
use crate::requests::control::method;

/// The pause between two attempts to find the members to which there is no link.
const SEARCH_INTERVAL: Duration = Duration::from_secs(1);

/// The pause between two checks of the addresses that have not been confirmed.
const CHECK_INTERVAL: Duration = Duration::from_secs(3);

/// How long the checks of a numeric address must fail before that is reported.
const NUMBER_PATIENCE: Duration = Duration::from_secs(8);

/// How long the checks of a name must fail before that is reported. Name servers repeat an old address for
/// up to a minute.
const NAME_PATIENCE: Duration = Duration::from_secs(70);

/// Returns the address at which this node has a link to `node`, as the response to another node's search.
pub(crate) fn whereabouts(transport: &TransportHandle, node: u64) -> Option<String> {
    let id = NodeId::new(node).ok()?;
    // Check the roster first, because `peer` would allocate state for an unknown node.
    let member = transport.roster().get(id)?.node;
    let status = transport.peer(member).status();
    if status.state != LinkState::Up {
        return None;
    }
    Some(canonical(status.address?).to_string())
}

/// Returns the other nodes of the cluster.
fn peers(cluster: &Cluster) -> Vec<(Peer, NodeRecord)> {
    let state = cluster.meta.state();
    let mut peers = Vec::new();
    for entry in state.admitted() {
        let record = &entry.record;
        if record.node != cluster.me()
            && let Ok(id) = NodeId::new(record.node)
        {
            peers.push((cluster.transport().peer(id), record.clone()));
        }
    }
    peers
}

/// Asks other nodes for the addresses of the members to which this node has no link.
#[expect(clippy::infinite_loop, reason = "the task ends with the cluster")]
pub(in crate::cluster) async fn search(cluster: Arc<Cluster>) {
    loop {
        sleep(SEARCH_INTERVAL).await;
        let mut searches = Vec::new();
        for (peer, _) in peers(&cluster) {
            if !peer.is_linked() {
                searches.push(search_for(&cluster, peer));
            }
        }
        join_all(searches).await;
    }
}

/// Asks a node that has a link to `peer` for its address, and suggests that to the transport.
async fn search_for(cluster: &Cluster, peer: Peer) {
    let node = peer.id().get();
    let witness = cluster
        .peers()
        .links_to(node)
        .into_iter()
        .find(|&(_, is_linked)| is_linked);
    let Some((witness, _)) = witness else {
        return;
    };

    let deadline = cluster.ask_deadline();
    let response = cluster
        .ask::<Option<String>>(witness, method::WHEREABOUTS, &node, deadline)
        .await;
    if let Ok(Some(address)) = response
        && let Ok(address) = address.parse()
    {
        peer.suggest_address(address);
    }
}

/// The result of checking one member's recorded addresses. It is discarded when the member restarts
/// or its addresses change.
#[derive(Debug)]
struct Check {
    boot: Option<u128>,
    addresses: Vec<PeerAddress>,
    /// The time of the first check that has failed, or `None` if the latest one has succeeded.
    failed_since: Option<Instant>,
}

impl Check {
    /// Checks `addresses`, unless the `previous` check has confirmed them. Returns `None` if there is
    /// nothing to check.
    async fn run(peer: &Peer, addresses: Vec<PeerAddress>, previous: Option<Self>) -> Option<Self> {
        let boot = peer.last_boot();
        let previous = previous.filter(|check| check.boot == boot && check.addresses == addresses);
        if previous.as_ref().is_some_and(Self::has_succeeded) {
            return previous;
        }
        if addresses.is_empty() {
            return None;
        }

        let earlier_failure = previous.and_then(|check| check.failed_since);
        let started = Instant::now();
        let is_there = peer.is_at(&addresses).await?;
        let failed_since = if is_there {
            None
        } else {
            Some(earlier_failure.unwrap_or(started))
        };
        Some(Self {
            boot,
            addresses,
            failed_since,
        })
    }

    fn has_succeeded(&self) -> bool {
        self.failed_since.is_none()
    }

    /// Describes the addresses of `peer`, if they have been wrong for long enough.
    fn problem(&self, transport: &TransportHandle, peer: u64) -> Option<String> {
        let is_number = |address: &PeerAddress| address.host().parse::<std::net::IpAddr>().is_ok();
        let patience = if self.addresses.iter().all(is_number) {
            NUMBER_PATIENCE
        } else {
            NAME_PATIENCE
        };
        if self.failed_since?.elapsed() < patience {
            return None;
        }
        let recorded: Vec<_> = self.addresses.iter().map(ToString::to_string).collect();
        let actual = whereabouts(transport, peer)?;
        Some(format!(
            "node {peer} is connected from {actual}, but does not respond at its recorded address {}",
            recorded.join(", ")
        ))
    }
}

/// Checks that each connected member can be dialled at its recorded address.
#[expect(clippy::infinite_loop, reason = "the task ends with the cluster")]
pub(in crate::cluster) async fn verify(cluster: Arc<Cluster>, roster: Arc<RosterSync>) {
    let mut checks = BTreeMap::<u64, Check>::new();
    loop {
        sleep(CHECK_INTERVAL).await;
        let mut running = Vec::new();
        for (peer, record) in peers(&cluster) {
            let is_current = true;
            let addresses = roster.former.dialable(&cluster, &record, is_current);
            let previous = checks.remove(&record.node);
            running.push(async move {
                let check = Check::run(&peer, addresses, previous).await?;
                Some((record.node, check))
            });
        }
        checks = join_all(running).await.into_iter().flatten().collect();

        let mut problems = BTreeMap::new();
        for (&node, check) in &checks {
            if let Some(problem) = check.problem(cluster.transport(), node) {
                problems.insert(node, problem);
            }
        }
        cluster.monitor.set_wrong_addresses(problems);
    }
}
