//! Scenario definitions and their bounds. The dial budget is per end. A state that has used it up
//! gets new dials, and must still reach quiescence.

use super::world::{Budget, LARGER, Rules, SMALLER};

/// Returns a scenario with two eager nodes that start together, and one call from the smaller node.
pub(crate) fn pair(name: &'static str, dials: [u8; 2], change: impl FnOnce(&mut Budget)) -> Rules {
    let mut budget = Budget {
        dials: [dials[SMALLER], dials[LARGER], 0],
        ..Budget::default()
    };
    change(&mut budget);
    Rules {
        name,
        ordered: true,
        stood: true,
        eager: [true; 2],
        idle: false,
        clone: None,
        slow_drains: false,
        calls: [1, 0],
        budget,
    }
}

impl Rules {
    pub(crate) fn calls(mut self, calls: [u8; 2]) -> Self {
        self.calls = calls;
        self
    }

    /// Treats every link as short-lived, so that the backoff is not reset.
    pub(crate) fn fleeting(mut self) -> Self {
        self.stood = false;
        self
    }

    /// Disables epochs, so that the epoch is always 0.
    pub(crate) fn unordered(mut self) -> Self {
        self.ordered = false;
        self
    }

    /// Dials on demand, and keeps links only while they are used.
    pub(crate) fn by_need(mut self) -> Self {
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
        self.budget.dials[super::world::CLONE] = dials;
        self
    }

    /// Lets a connection drain until the drain limit closes it.
    pub(crate) fn slow(mut self) -> Self {
        self.slow_drains = true;
        self
    }
}
