//! Generates the lasting failure of a minority, with which every run ends.

use std::time::Duration;

use rand::RngExt as _;

use super::Generator;
use crate::cluster::Tail;
use crate::simulation::impairment::Impairment;
use crate::simulation::schedule::{LastingFault, Outage, Step};
use crate::simulation::spec::Kind;

impl Generator {
    /// Adds an outage in the last two seconds of a run that takes `lasts`.
    pub(super) fn outage(&mut self, lasts: Duration) {
        let fault = match self.rng.random_range(0..10) {
            // These runs change no membership, which the removal of a needed voter requires.
            0 | 1 if self.kind == Kind::Restarts => LastingFault::HungDisk,
            0 | 1 => LastingFault::Unchanged,
            2 => LastingFault::Crash(None),
            3 | 4 => LastingFault::Crash(Some(self.rng.random_range(300..=1_000))),
            5 => LastingFault::HungDisk,
            6 => LastingFault::FullDisk,
            7 => LastingFault::Impaired(Impairment::Loss(self.rng.random_range(30..=90))),
            8 => LastingFault::Impaired(Impairment::Delay(self.rng.random_range(100..=5_000))),
            _ => LastingFault::DrillCopy,
        };
        let node = self.node();
        self.now = lasts.saturating_sub(self.milliseconds(1, 2_000));
        self.step(Duration::ZERO, Step::Outage(Outage { node, fault }));
    }

    /// Swaps node 2 for a new node while node 3 is down, and then crashes node 1 for good. The
    /// majority then needs two nodes that have never met.
    pub(super) fn outage_after_missed_replacement(&mut self, lasts: Duration) {
        let tenth = lasts / 10;
        self.now = tenth * 7;
        self.step(Duration::ZERO, Step::Crash(3, Tail::Kept));
        self.add_node();
        self.step(tenth * 3 / 2, Step::Remove(2));
        let (node, fault) = (1, LastingFault::Crash(None));
        self.step(tenth * 29 / 10, Step::Outage(Outage { node, fault }));
    }
}
