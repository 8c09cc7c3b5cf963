//! Speeds up quinn's pacing on a node whose timers fire late.
//!
//! quinn sends at most 2 ms worth of data each time that its task runs. On a busy CPU, the task
//! runs less often, so the sender never fills its window. The low delivery rate would then be
//! mistaken for the path's bandwidth.

/// The maximum factor, which allows for a task that runs only every 32 ms.
const GAIN_MAX: u64 = 16;

/// The number of rounds that pacing must hold the sender back before the factor is doubled.
const STARVED_ROUNDS_MIN: u32 = 2;

/// What held the sender back during a round.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Limit {
    /// Pacing kept the sender well below its window, and the delivery rate did not rise.
    Pacing,
    /// The sender ran out of data, or filled the path.
    DataOrPath,
    /// The sender filled its window but not the path, or was still speeding up.
    Other,
}

/// The factor by which the pacing rate is raised. The window still limits the bytes in flight.
#[derive(Clone, Copy, Debug)]
pub(super) struct PacingGain {
    gain: u64,
    starved_rounds: u32,
}

impl PacingGain {
    pub(super) const NONE: Self = Self {
        gain: 1,
        starved_rounds: 0,
    };

    pub(super) const fn get(self) -> u64 {
        self.gain
    }

    pub(super) fn end_round(&mut self, limit: Limit) {
        match limit {
            Limit::Pacing => {
                self.starved_rounds = self.starved_rounds.saturating_add(1);
                if self.starved_rounds >= STARVED_ROUNDS_MIN {
                    self.gain = (self.gain * 2).min(GAIN_MAX);
                }
            }
            Limit::DataOrPath => (self.gain, self.starved_rounds) = (self.gain.div_ceil(2), 0),
            Limit::Other => {}
        }
    }
}
