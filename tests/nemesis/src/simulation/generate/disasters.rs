//! Generates online backups, and the loss of a whole cluster or of its majority.

use std::time::Duration;

use rand::RngExt as _;

use super::Generator;
use crate::simulation::schedule::{Disaster, Remedy, Step};

impl Generator {
    pub(super) fn online_backup(&mut self) {
        let node = self.node();
        self.step(Duration::ZERO, Step::BackUpOnline(node));
    }

    /// Adds a disaster in the middle third of a run that takes `lasts`.
    pub(super) fn disaster(&mut self, lasts: Duration) {
        let (survivor, other) = self.pair();
        let (node, remedy) = match self.rng.random_range(0..4) {
            _ if self.features.has_repair => (survivor, Remedy::Repair(other)),
            // Only the member with the lowest ID accepts a backup.
            0 | 1 => (1, Remedy::Restore),
            2 => (survivor, Remedy::Recover(None)),
            _ => (survivor, Remedy::Recover(Some(other))),
        };
        let crash_after = Some(self.rng.random_range(0..150)).filter(|_| self.rng.random());
        let disaster = Disaster {
            node,
            remedy,
            crash_after,
        };
        let at = self.rng.random_range(lasts / 3..=lasts * 2 / 3);
        self.step(at, Step::Disaster(disaster));
    }
}
