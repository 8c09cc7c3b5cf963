//! Publishes the health report as gauges.

use metrics::Gauge;

use crate::Label as _;
use crate::data::health::{CopyProgress, CopyStage, DiskWatch, Health, SymptomKind};

/// The gauges of the health report.
#[derive(Debug)]
pub(super) struct HealthGauges {
    ready: Gauge,
    without_leader: Gauge,
    asleep: Gauge,
    reasons: Vec<(SymptomKind, Gauge)>,
}

impl HealthGauges {
    pub(super) fn new() -> Self {
        metrics::gauge!("quicraft_build_info", "version" => env!("CARGO_PKG_VERSION")).set(1);
        Self {
            ready: metrics::gauge!("quicraft_ready"),
            without_leader: metrics::gauge!("quicraft_groups_without_leader"),
            asleep: metrics::gauge!("quicraft_groups_asleep"),
            reasons: SymptomKind::ALL
                .iter()
                .map(|&kind| {
                    let gauge = metrics::gauge!("quicraft_health_reason", "reason" => kind.label());
                    (kind, gauge)
                })
                .collect(),
        }
    }

    pub(super) fn set(&self, health: &Health, asleep: usize) {
        self.asleep.set(asleep as f64);
        self.ready.set(u8::from(health.is_ready()));
        let without_leader = health.groups_without_leader.len();
        self.without_leader.set(without_leader as f64);
        for (kind, gauge) in &self.reasons {
            let applies = health.reasons.iter().any(|reason| reason.kind() == *kind);
            gauge.set(u8::from(applies));
        }
    }
}

/// The gauges of one disk.
#[derive(Debug)]
pub(super) struct DiskGauges {
    free: Gauge,
    reserve: Gauge,
    copies: Vec<CopyGauges>,
}

/// The gauges of one stage of the copies on a disk.
#[derive(Debug)]
struct CopyGauges {
    stage: CopyStage,
    done: Gauge,
    total: Gauge,
    remaining: Gauge,
}

impl CopyGauges {
    fn new(path: &str, stage: CopyStage) -> Self {
        let labels = [
            ("path", path.to_owned()),
            ("stage", stage.label().to_owned()),
        ];
        Self {
            stage,
            done: metrics::gauge!("quicraft_copy_done_bytes", &labels),
            total: metrics::gauge!("quicraft_copy_size_bytes", &labels),
            remaining: metrics::gauge!("quicraft_copy_remaining_seconds", &labels),
        }
    }

    fn set(&self, copies: &[CopyProgress]) {
        let copies = copies.iter().filter(|copy| copy.stage == self.stage);
        let done: u64 = copies.clone().map(|copy| copy.bytes).sum();
        let total: u64 = copies.clone().map(|copy| copy.total).sum();
        let remaining = copies.filter_map(CopyProgress::remaining).max();
        self.done.set(done as f64);
        self.total.set(total as f64);
        self.remaining.set(remaining.unwrap_or_default());
    }
}

impl DiskGauges {
    pub(super) fn new(disk: &DiskWatch) -> Self {
        let path = disk.path().display().to_string();
        let copies = CopyStage::ALL
            .iter()
            .map(|&stage| CopyGauges::new(&path, stage))
            .collect();
        let labels = [("path", path)];
        Self {
            copies,
            free: metrics::gauge!("quicraft_disk_free_bytes", &labels),
            reserve: metrics::gauge!("quicraft_disk_reserve_bytes", &labels),
        }
    }

    pub(super) fn set(&self, disk: &DiskWatch) {
        let copies = disk.copies();
        for gauges in &self.copies {
            gauges.set(&copies);
        }
        if let Some(level) = disk.level() {
            self.free.set(level.free as f64);
            self.reserve.set(level.reserve as f64);
        }
    }
}
