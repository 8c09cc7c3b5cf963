//! All paths of a switch, each created on first use.

use std::collections::BTreeMap;
use std::net::IpAddr;

use tokio::time::Instant;

use crate::conditions::Conditions;
use crate::counters::Counters;
use crate::path::{Outcome, Path};

/// All paths, keyed by their two ends, and the default conditions.
#[derive(Debug)]
pub(crate) struct Paths {
    seed: u64,
    default: Conditions,
    by_ends: BTreeMap<(IpAddr, IpAddr), Path>,
}

impl Paths {
    pub(crate) fn new(seed: u64) -> Self {
        Self {
            seed,
            default: Conditions::default(),
            by_ends: BTreeMap::new(),
        }
    }

    pub(crate) fn between(&mut self, from: IpAddr, to: IpAddr) -> &mut Path {
        self.by_ends
            .entry((from, to))
            .or_insert_with(|| Path::new(self.seed, from, to))
    }

    /// Decides the outcome of a datagram of `bytes` sent at `now`. `cut` means that the sender is
    /// silenced.
    pub(crate) fn send(
        &mut self,
        from: IpAddr,
        to: IpAddr,
        bytes: usize,
        now: Instant,
        cut: bool,
    ) -> Outcome {
        let path = self
            .by_ends
            .entry((from, to))
            .or_insert_with(|| Path::new(self.seed, from, to));
        path.send(now, bytes, cut, &self.default)
    }

    pub(crate) fn set_default(&mut self, conditions: Conditions) {
        self.default = conditions;
        for path in self.by_ends.values_mut() {
            path.reroute();
        }
    }

    /// Modifies the default conditions, and those of every path that has its own.
    pub(crate) fn change_all(&mut self, change: impl Fn(&mut Conditions)) {
        change(&mut self.default);
        for path in self.by_ends.values_mut() {
            path.own.iter_mut().for_each(&change);
        }
    }

    pub(crate) fn conditions(&self, from: IpAddr, to: IpAddr) -> &Conditions {
        self.by_ends
            .get(&(from, to))
            .map_or(&self.default, |path| path.conditions(&self.default))
    }

    pub(crate) fn unblock_all(&mut self) {
        for path in self.by_ends.values_mut() {
            path.blocked = false;
        }
    }

    pub(crate) fn counters(&self, from: IpAddr, to: IpAddr) -> Counters {
        self.by_ends
            .get(&(from, to))
            .map_or_else(Counters::default, |path| path.counters)
    }

    pub(crate) fn total(&self) -> Counters {
        let mut total = Counters::default();
        for path in self.by_ends.values() {
            total += path.counters;
        }
        total
    }
}
