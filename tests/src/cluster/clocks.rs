//! The nodes' wall clocks, which follow virtual time and can each be skewed.

use std::collections::BTreeMap;
use std::time::Duration;

use quicraft_certs::WallClock;
use rustls::pki_types::UnixTime;
use tokio::time::Instant;

/// The start time of every run: 2026-11-24. The date is arbitrary, but fixing it makes runs
/// reproducible.
const BEGIN: Duration = Duration::from_secs(1_795_478_400);

/// The clocks of all nodes, and the reference clock that is used to issue certificates. They stand
/// still until [`Clocks::follow`] is called.
#[derive(Debug)]
pub struct Clocks {
    begin: Instant,
    reference: WallClock,
    nodes: BTreeMap<u64, (WallClock, Skew)>,
}

/// A clock's offset from the reference clock, in seconds.
type Skew = i64;

impl Clocks {
    pub(super) fn new() -> Self {
        Self {
            begin: Instant::now(),
            reference: WallClock::manual(UnixTime::since_unix_epoch(BEGIN)),
            nodes: BTreeMap::new(),
        }
    }

    /// Returns the reference clock.
    pub(super) const fn reference(&self) -> &WallClock {
        &self.reference
    }

    /// Returns the clock of `node`.
    pub(super) fn of(&mut self, node: u64) -> WallClock {
        let now = self.reference.now();
        let (clock, _) = self
            .nodes
            .entry(node)
            .or_insert_with(|| (WallClock::manual(now), 0));
        clock.clone()
    }

    /// Offsets the clock of `node` from the reference clock by `seconds`.
    pub fn skew(&mut self, node: u64, seconds: i64) {
        if let Some((_, skew)) = self.nodes.get_mut(&node) {
            *skew = seconds;
        }
        self.follow();
    }

    /// Advances all clocks to the current virtual time.
    pub fn follow(&self) {
        let now = BEGIN.as_secs() + self.begin.elapsed().as_secs();
        let set = |clock: &WallClock, seconds: u64| {
            clock.set(UnixTime::since_unix_epoch(Duration::from_secs(seconds)));
        };
        set(&self.reference, now);
        for (clock, skew) in self.nodes.values() {
            set(clock, now.saturating_add_signed(*skew));
        }
    }
}
