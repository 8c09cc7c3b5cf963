//! The window of a link that shares a queue with loss-based senders. It follows CUBIC (RFC 9438),
//! so that the link gets about the same share as a TCP connection.
//!
//! quinn's CUBIC cannot take over from another controller, because it always begins in slow start.

use std::time::Instant;

/// The factor by which a loss reduces the window. RFC 9438 uses 0.7, but a link also loses
/// bandwidth to other senders whenever it drains its packets from the queue. With 0.7, the link
/// gets only about a third of a simulated path that it shares with one TCP flow. With 0.8, it
/// leaves Linux's TCP only about a quarter.
const BETA: f64 = 0.75;

/// The scale of the cubic function, in packets per second cubed (RFC 9438, 5.1).
const C: f64 = 0.4;

/// The minimum growth in packets per round trip, as in RFC 9438 (4.3).
const ALPHA: f64 = 0.53;

/// The maximum factor by which the window grows in one round trip.
const GROWTH_MAX: f64 = 1.25;

/// A CUBIC congestion window, in bytes.
#[derive(Clone, Copy, Debug)]
pub(super) struct Cubic {
    window: f64,
    /// The window before the last reduction, at which the cubic function is flat.
    plateau: f64,
    /// The window after the last reduction.
    reduced: f64,
    reduced_at: Instant,
}

impl Cubic {
    pub(super) const fn new(now: Instant, window: u64) -> Self {
        let window = window as f64;
        Self {
            window,
            plateau: window,
            reduced: window,
            reduced_at: now,
        }
    }

    #[expect(
        clippy::cast_possible_truncation,
        reason = "fractions of a byte do not matter"
    )]
    pub(super) const fn window(&self) -> u64 {
        self.window as u64
    }

    /// Grows the window after a round trip in which the sender used all of it. With `slow_start`,
    /// the window grows as fast as is allowed.
    pub(super) fn grow(&mut self, now: Instant, packet_bytes: u64, slow_start: bool) {
        let packet = packet_bytes as f64;
        let until_plateau = ((self.plateau - self.reduced) / packet / C).cbrt();
        let elapsed = now.saturating_duration_since(self.reduced_at).as_secs_f64();
        let cubic = self.plateau + C * (elapsed - until_plateau).powi(3) * packet;

        let wanted = if slow_start { f64::MAX } else { cubic };
        let wanted = wanted.max(self.window + ALPHA * packet);
        self.window = wanted.min(self.window * GROWTH_MAX);
    }

    /// Reduces the window, but not below `window_min`, because a packet sent at `sent` was lost.
    /// Returns `false` and does nothing if the packet was sent before the previous reduction.
    pub(super) fn reduce(&mut self, now: Instant, sent: Instant, window_min: u64) -> bool {
        if sent <= self.reduced_at {
            return false;
        }

        self.plateau = self.window;
        let reduced = (self.window * BETA).max(window_min as f64);
        // A window that is already below the minimum must not grow.
        self.window = reduced.min(self.window);
        self.reduced = self.window;
        self.reduced_at = now;
        true
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn window_drops_once_per_round_trip_and_returns_to_its_plateau() {
        let start = tokio::time::Instant::now().into_std();
        let at = |ms| start + Duration::from_millis(ms);
        let mut cubic = Cubic::new(start, 1_000_000);
        assert!(cubic.reduce(at(200), at(100), 0));
        assert!(!cubic.reduce(at(250), at(150), 0));
        assert_eq!(cubic.window(), 750_000);
        // The cube root of 250 packets / 0.4 is 8.55 s.
        for round in 1..=30 {
            cubic.grow(at(200 + round * 285), 1_000, false);
        }
        assert!((999_000..1_005_000).contains(&cubic.window()), "{cubic:?}");
    }
}
