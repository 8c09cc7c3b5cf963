//! The background tasks that probe peers, measure free space, and move leaderships off a node whose
//! disk has stalled. The tasks do not keep the manager alive.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};

use super::DiskWatch;
use super::gauges::DiskGauges;
use super::limits::PROBE_INTERVAL;
use super::monitor::is_stalled;
use super::probe::{self, Response};
use crate::forward::reaches;
use crate::manager::WeakManager;
use crate::{GroupOperations, RaftManager};

/// Assesses the node's health periodically, and acts on the result. Each peer has at most one probe
/// in flight, and each group at most one leadership transfer.
pub(crate) async fn monitor_health(manager: WeakManager) {
    let mut ticks = interval(PROBE_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let (mut probes, mut probed) = (FuturesUnordered::new(), BTreeSet::new());
    let mut transfers = FuturesUnordered::new();
    loop {
        tokio::select! {
            biased;
            Some((peer, response)) = probes.next() => {
                let Some(manager) = manager.upgrade() else { return };
                probed.remove(&peer);
                if let Some(response) = response {
                    manager.monitor().record(peer, response);
                }
            }
            Some(()) = transfers.next() => {}
            _ = ticks.tick() => {
                let Some(manager) = manager.upgrade() else { return };
                if is_stalled(&manager.health()) && transfers.is_empty() {
                    let groups = manager.running().into_iter();
                    transfers.extend(groups.filter_map(|group| resign(&manager, group)));
                }
                let peers = manager.monitor().peers_to_probe().into_iter();
                let peers = peers.filter(|&peer| probed.insert(peer));
                probes.extend(peers.map(|peer| probe(&manager, peer)));
            }
        }
    }
}

fn probe(
    manager: &RaftManager,
    peer: u64,
) -> impl Future<Output = (u64, Option<Response>)> + use<> {
    let (transport, in_cluster) = (manager.transport().clone(), manager.cluster().is_ok());
    let deadline = Instant::now() + manager.config().health_grace;
    async move {
        if in_cluster {
            return (peer, probe::send(&transport, peer, deadline).await);
        }
        // Without a cluster, peers have no control service, so the link is the only evidence.
        let (received, report) = (Instant::now(), None);
        let response = reaches(&transport, peer).then_some(Response { received, report });
        (peer, response)
    }
}

/// Returns a future that transfers this node's leadership of `group`, or `None` if this node is not
/// the leader or no other voter could do better.
///
/// [`RaftManager::drain`] would be too slow here. It waits for the outcome of each transfer, which
/// this node cannot learn until its disk has stored the new leader's vote.
fn resign(
    manager: &RaftManager,
    group: Arc<dyn GroupOperations>,
) -> Option<impl Future<Output = ()> + use<>> {
    let sample = group.sample();
    let mut fit = sample.followers?;
    fit.retain(|it| {
        sample.status.voters.contains(&it.node) && manager.monitor().is_available(it.node)
    });
    // The group ID breaks ties, which spreads the groups over the followers.
    let best = fit
        .iter()
        .max_by_key(|it| (it.matched, it.node ^ group.id().get()));
    let (to, deadline) = (
        best?.node,
        Instant::now() + manager.config().transfer_timeout,
    );
    // A failed transfer is repeated for as long as the disk is stalled.
    Some(async move { drop(group.transfer(to, deadline).await) })
}

/// Measures the free space of `disk`, more often as it approaches the reserve.
pub(super) async fn measure_space(manager: WeakManager, disk: DiskWatch) {
    let (gauges, mut has_warned) = (DiskGauges::new(&disk), false);
    while let Some(reserve) = manager.upgrade().map(|it| it.config().disk_reserve_bytes) {
        let was_low = disk.is_low();
        let measured = disk.update(reserve).await;
        gauges.set(&disk);
        if disk.is_low() != was_low {
            // Writes must stop now, rather than after the next periodic assessment.
            drop(manager.upgrade().map(|manager| manager.health()));
        }
        if let (Err(error), false) = (&measured, has_warned) {
            tracing::warn!(
                target: "quicraft::cluster", path = %disk.path().display(), %error,
                "cannot measure the free disk space, so a full disk will not be detected"
            );
        }
        has_warned = measured.is_err();
        sleep(measured.unwrap_or(PROBE_INTERVAL)).await;
    }
}
