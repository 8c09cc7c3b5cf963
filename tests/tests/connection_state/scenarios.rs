//! The scenarios that are explored exhaustively, and their bounds. The dial budget is per end. A
//! state that has used it up gets new dials, and must still reach quiescence.

use crate::explore::explore;
use crate::world::{Budget, CLONE, LARGER, SMALLER, Scenario};

/// Returns a scenario with two eager nodes that start together, and one call from the smaller node.
pub(crate) fn pair(dials: [u8; 2], change: impl FnOnce(&mut Budget)) -> Scenario {
    let mut budget = Budget {
        dials: [dials[SMALLER], dials[LARGER], 0],
        ..Budget::default()
    };
    change(&mut budget);
    Scenario {
        has_epochs: true,
        stable_links: true,
        eager: [true; 2],
        idle: false,
        clone: None,
        slow_drains: false,
        calls: [1, 0],
        budget,
    }
}

impl Scenario {
    pub(crate) fn calls(mut self, calls: [u8; 2]) -> Self {
        self.calls = calls;
        self
    }

    /// Treats every link as short-lived, so that the backoff is not reset.
    pub(crate) fn short_lived(mut self) -> Self {
        self.stable_links = false;
        self
    }

    /// Disables epochs, so that the epoch is always 0.
    pub(crate) fn without_epochs(mut self) -> Self {
        self.has_epochs = false;
        self
    }

    /// Dials on demand, and keeps links only while they are used.
    pub(crate) fn on_demand(mut self) -> Self {
        self.eager = [false; 2];
        self.idle = true;
        self
    }

    /// Closes idle links that neither end needs.
    pub(crate) fn idle(mut self) -> Self {
        self.idle = true;
        self
    }

    /// Adds a second process for the larger node, which has this epoch and also dials.
    pub(crate) fn cloned(mut self, epoch: u8, dials: u8) -> Self {
        self.clone = Some(epoch);
        self.budget.dials[CLONE] = dials;
        self
    }

    /// Lets a connection drain until the drain limit closes it.
    pub(crate) fn slow_drains(mut self) -> Self {
        self.slow_drains = true;
        self
    }
}

// --- Without faults, where no call may fail ------------------------------------------------------

#[test]
fn simultaneous_dials() {
    explore(&pair([2, 1], |_| {}).calls([1, 1]), 1);
}

#[test]
fn the_smaller_node_renews_its_link() {
    explore(&pair([2, 1], |b| b.renewals = 1), 4);
}

#[test]
fn short_lived_links_are_redialled_with_backoff() {
    let scenario = pair([1, 2], |b| b.changes = 1);
    explore(&scenario.short_lived(), 4);
}

#[test]
fn on_demand_links_are_dialled_and_closed() {
    let scenario = pair([1, 1], |b| b.idle_checks = 1);
    explore(&scenario.on_demand().calls([1, 1]), 16);
}

#[test]
fn link_closes_when_no_longer_needed() {
    let scenario = pair([1, 1], |b| (b.idle_checks, b.ended_needs) = (1, 2));
    explore(&scenario.idle(), 4);
}

// --- With faults ---------------------------------------------------------------------------------

/// Returns a scenario for each kind of fault, and how often to run a state to quiescence.
fn single_faults() -> [(Scenario, usize); 9] {
    let crash = pair([1, 1], |b| b.crashes = 1);
    let lost_close = pair([2, 1], |b| (b.lost_closes, b.renewals) = (1, 1));
    let pause_for_clone = pair([0, 1], |b| b.pauses = 1);
    [
        (crash.clone(), 4),
        (crash.without_epochs().short_lived(), 4),
        (lost_close, 8),
        (pair([1, 1], |b| b.pauses = 1).slow_drains(), 4),
        (pair([1, 1], |b| b.partitions = 1).slow_drains(), 8),
        (pair([1, 1], |b| b.stops = 1), 4),
        (pair([1, 1], |b| b.bars = 1), 4),
        (pair([0, 1], |_| {}).cloned(1, 2), 4),
        (pause_for_clone.without_epochs().cloned(0, 1), 8),
    ]
}

#[test]
fn each_fault_without_calls() {
    for (scenario, settle_every) in single_faults() {
        explore(&scenario.calls([0, 0]), settle_every);
    }
}

/// Protocol rule A7: of two processes with the same identity, the one already admitted keeps its
/// link.
#[test]
fn a_clone_of_a_later_epoch() {
    explore(&pair([1, 1], |_| {}).cloned(2, 1), 16);
}

// --- With larger bounds --------------------------------------------------------------------------

#[test]
#[ignore = "takes ten seconds"]
fn each_fault_with_a_call() {
    for (scenario, settle_every) in single_faults() {
        explore(&scenario, settle_every);
    }
}

#[test]
#[ignore = "takes minutes"]
fn both_renew_twice() {
    let scenario = pair([2, 2], |b| b.renewals = 2);
    explore(&scenario.calls([1, 1]), 64);
}

#[test]
#[ignore = "takes minutes"]
fn on_demand_links_are_dialled_twice() {
    let scenario = pair([2, 2], |b| b.idle_checks = 2);
    explore(&scenario.on_demand().calls([1, 1]), 64);
}

#[test]
#[ignore = "takes minutes"]
fn link_closes_when_neither_end_needs_it() {
    let scenario = pair([2, 2], |b| (b.idle_checks, b.ended_needs) = (1, 2));
    explore(&scenario.idle().calls([1, 1]), 64);
}

#[test]
#[ignore = "takes minutes"]
fn a_crash_two_dials() {
    let scenario = pair([2, 2], |b| b.crashes = 1);
    explore(&scenario.slow_drains(), 64);
}

#[test]
#[ignore = "takes minutes"]
fn two_crashes() {
    explore(&pair([2, 1], |b| b.crashes = 2), 64);
}

#[test]
#[ignore = "takes minutes"]
fn a_pause_two_dials() {
    let scenario = pair([2, 2], |b| b.pauses = 1);
    explore(&scenario.short_lived(), 64);
}

#[test]
#[ignore = "takes minutes"]
fn a_partition_two_dials() {
    let scenario = pair([2, 2], |b| b.partitions = 1);
    explore(&scenario.slow_drains(), 64);
}

#[test]
#[ignore = "takes minutes"]
fn lost_closes_and_rotations() {
    let scenario = pair([2, 2], |b| {
        (b.lost_closes, b.renewals) = (2, 2);
    });
    explore(&scenario, 64);
}

#[test]
#[ignore = "takes minutes"]
fn a_crash_a_rotation_and_a_lost_close() {
    let scenario = pair([2, 1], |b| {
        (b.crashes, b.renewals, b.lost_closes) = (1, 1, 1);
    });
    explore(&scenario, 64);
}

#[test]
#[ignore = "takes minutes"]
fn a_partition_and_a_crash() {
    let scenario = pair([1, 1], |b| {
        (b.partitions, b.crashes) = (1, 1);
    });
    explore(&scenario, 64);
}

#[test]
#[ignore = "takes minutes"]
fn a_stop_and_a_rotation() {
    let scenario = pair([2, 2], |b| (b.stops, b.renewals) = (1, 1));
    explore(&scenario, 64);
}

#[test]
#[ignore = "takes minutes"]
fn a_clone_that_dials_twice() {
    let scenario = pair([1, 2], |_| {});
    explore(&scenario.cloned(2, 2), 64);
}

#[test]
#[ignore = "takes minutes"]
fn a_clone_and_a_partition() {
    let scenario = pair([1, 1], |b| b.partitions = 1);
    explore(&scenario.without_epochs().cloned(0, 1), 64);
}
