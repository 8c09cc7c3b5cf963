//! Compares the node's inodes, memory and file descriptors with their limits.

use std::collections::BTreeMap;
use std::sync::Weak;

use quicraft_transport::internal::lock;
use quicraft_transport::internal::task::spawn_check;
use tokio::time::sleep;

use super::{Monitor, process};
use crate::data::health::limits::RESOURCE_INTERVAL;
use crate::data::health::{DiskWatch, Reason, Resource, Usage};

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
        let Some(usage) = usage.filter(|usage| usage.limit > 0) else {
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
        let (used, limit, descriptors) = spawn_check(measure).await.unwrap_or_default();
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
    let while_saving: u64 = disks.iter().map(DiskWatch::memory_while_saving).sum();

    let mut state = lock(&monitor.state);
    let limit = state.shortages.memory_limit.or(limit);
    let memory = match (used, limit) {
        (Some(used), Some(limit)) => Some(Usage::new(memory_needed(used, while_saving), limit)),
        _ => None,
    };
    state.shortages.update(Resource::Memory, memory);
    state.shortages.update(Resource::Descriptors, descriptors);
}

/// Returns the memory that a process needs if it has `used` bytes, and its states need `while_saving`
/// bytes during their snapshots.
///
/// The two are not added, because `used` includes a snapshot that is being written, and the memory
/// that the allocator has kept from earlier ones.
fn memory_needed(used: u64, while_saving: u64) -> u64 {
    // A snapshot needs two more copies of a state, and a state cannot be larger than the process.
    while_saving.clamp(used, used.saturating_mul(3))
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    fn warns(usage: Usage) -> bool {
        let mut shortages = Shortages::default();
        shortages.update(Resource::Memory, Some(usage));
        shortages.reasons().next().is_some()
    }

    #[test]
    fn memory_warning_needs_a_process_or_a_next_snapshot_near_the_limit() {
        let warns_at = |used: u64, state: u64, limit: u64| {
            let needed = memory_needed(used * MIB, 3 * state * MIB);
            warns(Usage::new(needed, limit * MIB))
        };
        // These nodes have the memory that the manual advises, and are writing a snapshot.
        assert!(!warns_at(320, 48, 443));
        assert!(!warns_at(3_200, 1_000, 4_000));
        assert!(warns_at(1_100, 1_000, 3_000), "no snapshot would fit");
        assert!(warns_at(400, 0, 443));
    }

    #[test]
    fn limit_of_zero_is_unknown() {
        assert!(!warns(Usage::new(1, 0)));
    }
}
