//! Chooses the window that quinn derives its pacing rate from.
//!
//! quinn sends at most 2 ms worth of data each time that its task runs. Timers fire up to a
//! millisecond late, and much later on a busy CPU, so the sender may never fill its window. The low
//! delivery rate would then be mistaken for the path's bandwidth.

/// The gain that leaves the window unchanged. A gain is a percentage of the congestion window.
const UNIT: u64 = 100;

/// The normal gain. quinn paces at 5/4 of a window per round trip, so without this reduction a burst
/// after a pause would be sent faster than the path can carry it, and would delay heartbeats.
const GAIN_MIN: u64 = UNIT / 5 * 4;

/// The maximum gain, which allows for a task that runs only every 32 ms.
const GAIN_MAX: u64 = 16 * UNIT;

/// The number of rounds that pacing must hold the sender back before the gain is raised.
const STARVED_ROUNDS_MIN: u32 = 2;

/// The factor that limited the sender during a round.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Limit {
    /// Pacing let the sender use only `used` bytes of its `window`, and the delivery rate did not
    /// rise.
    Pacing { used: u64, window: u64 },
    /// The sender ran out of data, or filled the path.
    DataOrPath,
    /// The sender filled its window but not the path, or was still speeding up.
    Other,
}

/// The factor by which the pacing rate is adjusted. The window still limits the bytes in flight.
#[derive(Clone, Copy, Debug)]
pub(super) struct PacingGain {
    gain: u64,
    starved_rounds: u32,
}

impl PacingGain {
    pub(super) const NORMAL: Self = Self {
        gain: GAIN_MIN,
        starved_rounds: 0,
    };

    /// Returns the window to report to quinn, so that it paces a sender with `window` correctly.
    pub(super) const fn apply(self, window: u64) -> u64 {
        (window / UNIT).saturating_mul(self.gain)
    }

    pub(super) fn end_round(&mut self, limit: Limit) {
        debug_assert!(
            (GAIN_MIN..=GAIN_MAX).contains(&self.gain),
            "the gain stays within its bounds"
        );
        match limit {
            Limit::Pacing { used, window } => {
                self.starved_rounds = self.starved_rounds.saturating_add(1);
                if self.starved_rounds >= STARVED_ROUNDS_MIN {
                    // Raise the gain enough to cover most of the shortfall, but keep the first step
                    // small. The sending rate can rise by more than the gain does, so a large step
                    // could overload the path.
                    let wanted_bytes = window / 10 * 9;
                    let needed = wanted_bytes.saturating_mul(self.gain) / used.max(1);
                    let step_limit = if self.gain < UNIT {
                        UNIT
                    } else {
                        2 * self.gain
                    };
                    self.gain = needed.clamp(self.gain, step_limit.min(GAIN_MAX));
                }
            }
            Limit::DataOrPath => {
                self.gain = GAIN_MIN.max(self.gain / 2);
                self.starved_rounds = 0;
            }
            Limit::Other => {}
        }
    }
}
