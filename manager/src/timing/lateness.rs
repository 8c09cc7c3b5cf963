//! Decides whether a peer is slow: alive, but repeatedly much later than usual.
//!
//! A peer is compared with its own past, so a distant node is not slow. Packet loss, added delay and
//! repeated pauses all show up as late responses to probes.

use std::time::Duration;

use super::limits::{LATE_MARGIN, LATE_WEIGHT, LATENESS_MAX, LATENESS_SLOW, USUAL_RESPONSES};

/// The record of how punctually one peer has responded.
#[derive(Clone, Debug)]
pub(super) struct Lateness {
    /// The shortest round trip in the current period, and in the previous one.
    shortest: [Duration; 2],
    /// The number of responses in the current period.
    responses: u32,
    /// Rises with each late response, and falls by one with each punctual one.
    score: u32,
    is_slow: bool,
}

impl Lateness {
    pub(super) const fn new() -> Self {
        Self {
            shortest: [Duration::MAX; 2],
            responses: 0,
            score: 0,
            is_slow: false,
        }
    }

    /// Records a response that arrived `round_trip` after its probe was sent. A late response counts
    /// twice if it has taken longer than `very_late`.
    pub(super) fn responded(&mut self, round_trip: Duration, very_late: Duration) {
        if self.responses == USUAL_RESPONSES {
            (self.shortest, self.responses) = ([Duration::MAX, self.shortest[0]], 0);
        }
        self.responses += 1;
        self.shortest[0] = self.shortest[0].min(round_trip);
        let usual = self.shortest[0].min(self.shortest[1]);
        self.score = if round_trip > usual * 2 + LATE_MARGIN {
            let weight = LATE_WEIGHT * if round_trip > very_late { 2 } else { 1 };
            (self.score + weight).min(LATENESS_MAX)
        } else {
            self.score.saturating_sub(1)
        };
        // A slow peer must recover completely, so that leadership does not move back and forth.
        self.is_slow = self.score >= LATENESS_SLOW || (self.is_slow && self.score > 0);
    }

    pub(super) const fn is_slow(&self) -> bool {
        self.is_slow
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Records responses with these round trips in milliseconds, `times` times over.
    fn respond(lateness: &mut Lateness, millis: &[u64], times: u32) -> bool {
        for &millis in (0..times).flat_map(|_| millis) {
            lateness.responded(Duration::from_millis(millis), Duration::from_millis(450));
        }
        lateness.is_slow()
    }

    #[test]
    fn distant_peer_and_rare_hiccups_are_not_slow() {
        assert!(!respond(&mut Lateness::new(), &[300, 400], 100));
        let hiccup = [[1; 24].as_slice(), &[9_000]].concat();
        assert!(!respond(&mut Lateness::new(), &hiccup, 100));
    }

    #[test]
    fn repeatedly_late_peer_is_slow_until_it_has_recovered_completely() {
        let mut lateness = Lateness::new();
        assert!(!respond(&mut lateness, &[1, 1, 100], 4));
        assert!(respond(&mut lateness, &[1, 1, 100], 100));
        assert!(respond(&mut lateness, &[1], LATENESS_MAX - 1));
        assert!(!respond(&mut lateness, &[1], 1));
    }

    #[test]
    fn longer_round_trip_becomes_usual() {
        let mut lateness = Lateness::new();
        respond(&mut lateness, &[1], 1);
        assert!(respond(&mut lateness, &[100], 2 * USUAL_RESPONSES - 1));
        assert!(!respond(&mut lateness, &[100], LATENESS_MAX));
    }
}
