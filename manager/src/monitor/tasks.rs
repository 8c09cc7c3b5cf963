//! The background tasks that probe peers, measure free space, and move leaderships off a node whose
//! disk has stalled or is almost full, or whose replica is outvoted. The tasks do not keep the
//! manager alive.

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};

use super::gauges::DiskGauges;
use super::probe::Response;
use super::{Monitor, is_stalled, probe};
use crate::GroupOperations;
use crate::forward::reaches;
use crate::health::DiskWatch;
use crate::health::limits::PROBE_INTERVAL;

/// Assesses the node's health periodically, and acts on the result. Each peer has at most one probe
/// in flight, and each group at most one leadership transfer.
pub(crate) async fn monitor_health(monitor: Weak<Monitor>) {
    let mut ticks = interval(PROBE_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let (mut probes, mut probed) = (FuturesUnordered::new(), BTreeSet::new());
    let mut transfers = FuturesUnordered::new();
    loop {
        tokio::select! {
            biased;
            Some((peer, response)) = probes.next() => {
                let Some(monitor) = monitor.upgrade() else { return };
                probed.remove(&peer);
                if let Some(response) = response {
                    monitor.record(peer, response);
                }
            }
            Some(()) = transfers.next() => {}
            _ = ticks.tick() => {
                let Some(monitor) = monitor.upgrade() else { return };
                let is_stalled = is_stalled(&monitor.assess());
                let (local, mut unfit) = (monitor.local(), monitor.spare_disk());
                if transfers.is_empty() {
                    let outvoted = local.findings.outvoted_here();
                    unfit.extend(outvoted.iter().filter_map(|it| local.operations(it).ok()));
                    let groups = if is_stalled { local.running() } else { unfit };
                    let groups = groups.into_iter();
                    transfers.extend(groups.filter_map(|group| resign(&monitor, group)));
                }
                let peers = monitor.peers_to_probe().into_iter();
                let peers = peers.filter(|&peer| probed.insert(peer));
                probes.extend(peers.map(|peer| probe(&monitor, peer)));
            }
        }
    }
}

fn probe(monitor: &Monitor, peer: u64) -> impl Future<Output = (u64, Option<Response>)> + use<> {
    let transport = monitor.local().transport.clone();
    let in_cluster = monitor.directory.cluster().is_some();
    let deadline = Instant::now() + monitor.local().config.health_grace;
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
/// `RaftManager::drain` would be too slow here. It waits for the outcome of each transfer, which
/// this node cannot learn until its disk has stored the new leader's vote.
fn resign(
    monitor: &Monitor,
    group: Arc<dyn GroupOperations>,
) -> Option<impl Future<Output = ()> + use<>> {
    let sample = group.sample();
    let mut fit = sample.followers?;
    fit.retain(|it| sample.status.voters.contains(&it.node) && monitor.is_available(it.node));
    let outvoted = monitor.local().findings.outvoted_in(group.id());
    fit.retain(|it| !outvoted.contains(&it.node));
    let low = monitor.low_on_space();
    // The group ID breaks ties, which spreads the groups over the followers.
    let best = fit.iter().max_by_key(|it| {
        let has_space = !low.contains(&it.node);
        (has_space, it.matched, it.node ^ group.id().get())
    });
    let (to, deadline) = (
        best?.node,
        Instant::now() + monitor.local().config.transfer_timeout,
    );
    // A failed transfer is repeated for as long as the problem lasts.
    Some(async move { drop(group.transfer(to, deadline).await) })
}

/// Includes `disk` in the health report, and starts measuring its free space.
pub(crate) fn watch_disk(monitor: &Arc<Monitor>, disk: &DiskWatch) {
    if monitor.add_disk(disk) {
        let task = measure_space(Arc::downgrade(monitor), disk.clone());
        monitor.local().watcher.spawn(task);
    }
}

/// Measures the free space of `disk`, more often as it approaches the reserve.
async fn measure_space(monitor: Weak<Monitor>, disk: DiskWatch) {
    let (gauges, mut has_warned) = (DiskGauges::new(&disk), false);
    let reserve = |monitor: Arc<Monitor>| monitor.local().config.disk_reserve_bytes;
    while let Some(reserve) = monitor.upgrade().map(reserve) {
        let was_low = disk.is_low();
        let measured = disk.update(reserve).await;
        gauges.set(&disk);
        if disk.is_low() != was_low {
            // Writes must stop now, rather than after the next periodic assessment.
            drop(monitor.upgrade().map(|monitor| monitor.assess()));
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
