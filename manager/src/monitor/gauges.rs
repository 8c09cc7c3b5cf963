//! Publishes the health report as gauges.

use metrics::Gauge;

use crate::health::{DiskWatch, Health, Reason};

/// The gauges of the health report.
#[derive(Debug)]
pub(super) struct HealthGauges {
    ready: Gauge,
    without_leader: Gauge,
    asleep: Gauge,
    reasons: [Gauge; Reason::LABELS.len()],
}

impl HealthGauges {
    pub(super) fn new() -> Self {
        Self {
            ready: metrics::gauge!("quicraft_ready"),
            without_leader: metrics::gauge!("quicraft_groups_without_leader"),
            asleep: metrics::gauge!("quicraft_groups_asleep"),
            reasons: Reason::LABELS
                .map(|label| metrics::gauge!("quicraft_health_reason", "reason" => label)),
        }
    }

    pub(super) fn set(&self, health: &Health, asleep: usize) {
        self.asleep.set(asleep as f64);
        self.ready.set(u8::from(health.is_ready()));
        let without_leader = health.groups_without_leader.len();
        self.without_leader.set(without_leader as f64);
        for (label, gauge) in Reason::LABELS.iter().zip(&self.reasons) {
            let applies = health.reasons.iter().any(|it| it.label() == *label);
            gauge.set(u8::from(applies));
        }
    }
}

/// The gauges of one disk.
#[derive(Debug)]
pub(super) struct DiskGauges {
    free: Gauge,
    reserve: Gauge,
}

impl DiskGauges {
    pub(super) fn new(disk: &DiskWatch) -> Self {
        let labels = [("path", disk.path().display().to_string())];
        Self {
            free: metrics::gauge!("quicraft_disk_free_bytes", &labels),
            reserve: metrics::gauge!("quicraft_disk_reserve_bytes", &labels),
        }
    }

    pub(super) fn set(&self, disk: &DiskWatch) {
        if let Some(level) = disk.level() {
            self.free.set(level.free as f64);
            self.reserve.set(level.reserve as f64);
        }
    }
}
