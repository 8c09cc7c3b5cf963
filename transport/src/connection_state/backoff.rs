//! Exponential backoff with jitter.
//!
//! The caller supplies the random number, so the results are deterministic.

use std::time::Duration;

/// Computes the delays between successive dials of a peer, or between retries of a request.
///
/// The upper bound of the delay starts at `min` and doubles after each attempt, up to `max`. Each
/// delay is chosen randomly between half of the bound and the full bound ("equal jitter"). This
/// keeps nodes that saw the same outage from retrying in lockstep.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Backoff {
    min: Duration,
    max: Duration,
    step: Duration,
}

impl Backoff {
    /// Creates a backoff in which the upper bound of the delay grows from `min` to `max`.
    pub const fn new(min: Duration, max: Duration) -> Self {
        Self {
            min,
            max,
            step: min,
        }
    }

    /// Returns the delay before the next attempt. `random` must be uniformly distributed between 0
    /// and 1.
    pub fn next_wait(&mut self, random: f64) -> Duration {
        let bound = self.next_bound();
        bound / 2 + (bound / 2).mul_f64(random.clamp(0.0, 1.0))
    }

    /// Returns the delay before the next attempt, without jitter.
    pub fn next_bound(&mut self) -> Duration {
        let bound = self.step.min(self.max);
        self.step = (bound * 2).min(self.max);
        bound
    }

    /// Resets the delay to its minimum. Call this after a successful attempt.
    pub const fn reset(&mut self) {
        self.step = self.min;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn waits_double_to_the_maximum_and_start_over() {
        let ms = Duration::from_millis;
        let mut backoff = Backoff::new(ms(100), ms(500));
        let waits: Vec<_> = (0..5).map(|_| backoff.next_wait(1.0)).collect();
        assert_eq!(waits, [ms(100), ms(200), ms(400), ms(500), ms(500)]);
        backoff.reset();
        assert_eq!(backoff.next_wait(0.0), ms(50));
        assert_eq!(Backoff::new(ms(9), ms(4)).next_wait(1.0), ms(4));
    }

    proptest! {
        #[test]
        fn every_wait_lies_between_half_a_step_and_the_maximum(randoms in proptest::collection::vec(0.0..1.0_f64, 1..40)) {
            let (min, max) = (Duration::from_millis(20), Duration::from_millis(700));
            let mut backoff = Backoff::new(min, max);
            for random in randoms {
                let wait = backoff.next_wait(random);
                prop_assert!(wait >= min / 2 && wait <= max);
            }
        }
    }
}
