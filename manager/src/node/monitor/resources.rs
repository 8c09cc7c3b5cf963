//! Compares the node's inodes, memory and file descriptors with their limits.

use std::collections::BTreeMap;
use std::sync::Weak;

use quicraft_transport::task::spawn_blocking;
use tokio::time::sleep;

use super::{Monitor, process};
use crate::data::health::limits::RESOURCE_INTERVAL;
use crate::data::health::{DiskWatch, Reason, Resource, Usage};
use crate::lock::lock;

/// The number of measurements per read of the memory limit. The limit rarely changes, and reading
/// it takes several files.
const MEASUREMENTS_PER_LIMIT: usize = 10;

/// The resources that are running out.
#[derive(Debug, Default)]
pub(super) struct Shortages {
    low: BTreeMap<Resource, Usage>,
    /// The memory limit in bytes that a test has set in place of the system's.
    pub(super) memory_limit: Option<u64>,
}

impl Shortages {
    /// Records the `usage` of a resource, which is `None` if it or its limit is unknown.
    fn update(&mut self, resource: Resource, usage: Option<Usage>) {
        let was_low = self.low.remove(&resource).is_some();
        let Some(usage) = usage else {
            return;
        };
        let labels = [("resource", resource.label())];
        metrics::gauge!("quicraft_resource_used", &labels).set(usage.used as f64);
        metrics::gauge!("quicraft_resource_limit", &labels).set(usage.limit as f64);
        if resource.is_low(usage, was_low) {
            self.low.insert(resource, usage);
        }
    }

    /// Records the inodes of the disk that has the smallest share of them left.
    pub(super) fn update_inodes(&mut self, disks: &[DiskWatch]) {
        let inodes = disks.iter().filter_map(|disk| disk.level()?.inodes);
        let used_per_mille =
            |usage: &Usage| u128::from(usage.used) * 1_000 / u128::from(usage.limit.max(1));
        self.update(Resource::Inodes, inodes.max_by_key(used_per_mille));
    }

    pub(super) fn reasons(&self) -> impl Iterator<Item = Reason> {
        self.low
            .iter()
            .map(|(&resource, &usage)| Reason::LowResource { resource, usage })
    }
}

/// Measures the memory and the file descriptors of the process periodically.
pub(crate) async fn measure_process(monitor: Weak<Monitor>) {
    let mut known_limit = None;
    for round in (0..MEASUREMENTS_PER_LIMIT).cycle() {
        let measure = move || {
            let limit = if round == 0 {
                process::memory_limit()
            } else {
                known_limit
            };
            (process::memory_used(), limit, process::descriptors())
        };
        let (used, limit, descriptors) = spawn_blocking(measure).await.unwrap_or_default();
        known_limit = limit;
        let Some(monitor) = monitor.upgrade() else {
            return;
        };
        record_process(&monitor, used, limit, descriptors);
        drop(monitor);
        sleep(RESOURCE_INTERVAL).await;
    }
}

/// Records the memory that the process has `used`, its `limit`, and its file descriptors.
fn record_process(
    monitor: &Monitor,
    used: Option<u64>,
    limit: Option<u64>,
    descriptors: Option<Usage>,
) {
    let disks = lock(&monitor.state).disks.clone();
    let for_snapshots: u64 = disks.iter().map(DiskWatch::memory_for_snapshots).sum();

    let mut state = lock(&monitor.state);
    let limit = state.shortages.memory_limit.or(limit);
    let memory = match (used, limit) {
        (Some(used), Some(limit)) => {
            // Cap the estimate at twice the used memory. A snapshot needs two more copies of a
            // state, and a state cannot be larger than the process.
            let copies_max = used.saturating_mul(2);
            let copies = for_snapshots.min(copies_max);
            let needed = used.saturating_add(copies);
            Some(Usage::new(needed, limit))
        }
        _ => None,
    };
    state.shortages.update(Resource::Memory, memory);
    state.shortages.update(Resource::Descriptors, descriptors);
}
