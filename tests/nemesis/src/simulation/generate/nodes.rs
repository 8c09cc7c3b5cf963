//! Generates faults in nodes, their disks and their certificates.

use std::time::Duration;

use rand::RngExt as _;

use super::Generator;
use crate::cluster::{Tail, WallClocks};
use crate::simulation::schedule::Step;

impl Generator {
    pub(super) fn stop_and_start(&mut self) {
        let (node, lasts) = (self.node(), self.milliseconds(0, 5_000));
        if !self.take_run(node, lasts) {
            return;
        }
        let end = match self.rng.random_range(0..6) {
            0 => Step::Stop(node),
            1 => Step::Crash(node, Tail::Kept),
            2 => Step::Crash(node, Tail::Torn),
            3 => Step::Crash(node, Tail::Lost),
            _ => Step::CrashAfter(node, self.rng.random_range(0..200)),
        };
        self.both(lasts, end, Step::Start(node));
        if matches!(end, Step::CrashAfter(..)) {
            // The node may not have crashed by then. Crash it, so that the fault always ends.
            self.steps
                .insert(1, (self.now + lasts, Step::Crash(node, Tail::Torn)));
        }
    }

    /// Cuts a node's power at one of the steps of building or receiving a snapshot. A node that has
    /// just been down usually receives one.
    pub(super) fn crash_in_snapshot(&mut self) {
        let (node, group) = (self.node(), self.rng.random_range(0..self.groups));
        let (down, lasts) = (self.milliseconds(0, 3_000), self.milliseconds(500, 2_000));
        if !self.take_run(node, down + lasts) {
            return;
        }
        if self.rng.random() {
            self.both(down, Step::Crash(node, Tail::Kept), Step::Start(node));
        }
        let changes = self.rng.random_range(0..16);
        self.step(down, Step::CrashInSnapshot(node, changes));
        self.step(down + lasts / 2, Step::Snapshot(group, node));
        // The node may not have crashed by then. Crash it, so that the fault always ends.
        self.step(down + lasts, Step::Crash(node, Tail::Torn));
        self.step(down + lasts, Step::Start(node));
    }

    /// Makes the clock of an unreliable node wrong, by between 2 s and 30 years.
    pub(super) fn wrong_clock(&mut self) {
        let offset = self.rng.random_range(0..(self.nodes - 1) / 2);
        let node = 1 + (self.unreliable + offset - 1) % self.nodes;
        let largest = 10_i64.pow(self.rng.random_range(4..=12));
        let sign = if self.rng.random() { 1 } else { -1 };
        let error = sign * self.rng.random_range(2_000..=largest);
        self.step(Duration::ZERO, Step::SetClock(node, error));
    }

    /// Makes any clock jump, so that it is nearly correct.
    pub(super) fn skew_clock(&mut self) {
        let (node, largest) = (self.node(), WallClocks::SKEW_MAX_MS);
        let error = self.rng.random_range(-largest..=largest);
        self.step(Duration::ZERO, Step::SetClock(node, error));
    }

    pub(super) fn clocks_go_back(&mut self) {
        let milliseconds = self.rng.random_range(2_000..=600_000);
        self.step(Duration::ZERO, Step::SetClocksBack(milliseconds));
    }

    /// Crashes all nodes together, and starts them one by one in any order. If clocks may be wrong,
    /// one of them loses its time in the outage.
    pub(super) fn staggered_start(&mut self) {
        if self.features.has_wrong_clocks {
            self.wrong_clock();
        }
        let down = self.milliseconds(0, 3_000);
        for node in 1..=self.nodes {
            let (lasts, tail) = (down + self.milliseconds(0, 7_000), self.tail());
            if self.take_run(node, lasts) {
                self.both(lasts, Step::Crash(node, tail), Step::Start(node));
            }
        }
    }

    pub(super) fn lose_states(&mut self) {
        let (node, lasts) = (self.unreliable, self.milliseconds(0, 2_000));
        if self.take_run(node, lasts) {
            self.both(lasts, Step::LoseStates(node), Step::Start(node));
        }
    }

    pub(super) fn certificate(&mut self) {
        let (node, lasts) = (self.node(), self.milliseconds(2_000, 8_000));
        if !self.take_certificate(node, lasts) {
            return;
        }
        match self.rng.random_range(0..4) {
            0 => self.step(Duration::ZERO, Step::Renew(node)),
            1 => {
                let valid = self.rng.random_range(1..=4);
                self.both(lasts, Step::Expire(node, valid), Step::Renew(node));
            }
            2 => self.both(lasts, Step::Revoke(node), Step::Renew(node)),
            _ => {
                // Certificates tolerate up to five minutes of skew. Beyond that, they are refused
                // until the skew ends.
                let seconds = self.rng.random_range(-600..=600);
                self.both(lasts, Step::Skew(node, seconds), Step::Skew(node, 0));
            }
        }
    }

    pub(super) fn address(&mut self) {
        let (node, lasts) = (self.node(), self.milliseconds(500, 6_000));
        if self.take_run(node, lasts) {
            self.both(lasts, Step::Rebind(node), Step::RebindBack(node));
        }
    }

    pub(super) fn duplicate(&mut self) {
        let (node, lasts) = (self.node(), self.milliseconds(500, 5_000));
        if self.take_run(node, lasts) {
            let (begin, end) = match self.rng.random_range(0..3) {
                0 => (Step::Duplicate(node, false), None),
                1 => (Step::Duplicate(node, true), None),
                _ => (Step::StartOldCopy(node), Some(Step::Start(node))),
            };
            self.both(lasts, begin, Step::EndDuplicate(node));
            if let Some(end) = end {
                self.step(lasts, end);
            }
        }
    }

    pub(super) fn rolling_restart(&mut self) {
        let mut after = Duration::ZERO;
        let rest = self.milliseconds(500, 2_500);
        for node in 1..=self.nodes {
            if self.take_run(node, after + rest) {
                self.step(after, Step::Stop(node));
                self.step(after + rest, Step::Start(node));
                after += 2 * rest;
            }
        }
    }
}
