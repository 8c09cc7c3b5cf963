//! The background tasks that probe peers and measure free space. The tasks do not keep the manager
//! alive.

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};

use super::gauges::DiskGauges;
use super::probe::Response;
use super::{Monitor, probe};
use crate::data::health::DiskWatch;
use crate::data::health::limits::PROBE_INTERVAL;
use crate::requests::forward::reaches;

/// Assesses the node's health periodically, and probes its peers. Each peer has at most one probe in
/// flight.
pub(crate) async fn monitor_health(monitor: Weak<Monitor>) {
    let mut ticks = interval(PROBE_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut probes = FuturesUnordered::new();
    let mut probed = BTreeSet::new();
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
            _ = ticks.tick() => {
                let Some(monitor) = monitor.upgrade() else { return };
                monitor.spare_disk();
                drop(monitor.assess());
                for peer in monitor.peers_to_probe() {
                    if probed.insert(peer) {
                        probes.push(probe(&monitor, peer));
                    }
                }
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
        if reaches(&transport, peer) {
            (peer, Some(Response::new(None)))
        } else {
            (peer, None)
        }
    }
}

/// Includes `disk` and the other disks with parts of its data in the health report, and starts
/// measuring their free space.
pub(crate) fn watch_disk(monitor: &Arc<Monitor>, disk: &DiskWatch) {
    if monitor.add_disk(disk) {
        let task = measure_space(Arc::downgrade(monitor), disk.clone());
        monitor.local().watcher.spawn(task);
    }
    for other in disk.others() {
        watch_disk(monitor, &other);
    }
}

/// Measures the free space of `disk`, more often as it approaches the reserve.
async fn measure_space(monitor: Weak<Monitor>, disk: DiskWatch) {
    let gauges = DiskGauges::new(&disk);
    let mut has_warned = false;
    while let Some(reserve) = monitor
        .upgrade()
        .map(|monitor| monitor.local().config.disk_reserve_bytes)
    {
        let was_low = disk.is_low();
        let measured = disk.update(reserve).await;
        gauges.set(&disk);
        // Writes must stop now, rather than after the next periodic assessment.
        let has_changed = disk.is_low() != was_low;
        if has_changed && let Some(monitor) = monitor.upgrade() {
            drop(monitor.assess());
        }
        if let Err(error) = &measured
            && !has_warned
        {
            tracing::warn!(
                target: "quicraft::cluster", path = %disk.path().display(), %error,
                "cannot measure the free disk space, so a full disk will not be detected"
            );
        }
        has_warned = measured.is_err();
        sleep(measured.unwrap_or(PROBE_INTERVAL)).await;
    }
}
