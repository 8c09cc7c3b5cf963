//! Derives link timeouts and dial backoff from an openraft configuration.

use std::time::Duration;

use crate::TransportConfig;
#[cfg(any(feature = "openraft-010", feature = "openraft-09-network"))]
use crate::raft_limits::{DERIVED_DIAL_BACKOFF_MAX, DERIVED_IDLE_TIMEOUT, DERIVED_INITIAL_RTT};

/// Transport settings derived from Raft's heartbeat interval and election timeouts.
///
/// All groups share the same links, and therefore the same settings. If the groups have different
/// Raft configurations, derive the settings from the configuration with the shortest election
/// timeout.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct RaftTiming {
    /// Delay before the first redial of a peer. It is one eighth of the minimum election timeout.
    pub dial_backoff_min: Duration,
    /// Maximum delay before a redial, excluding jitter. It is half the minimum election timeout (at
    /// most 5 s), so that a returning peer can take part in the next election.
    pub dial_backoff_max: Duration,
    /// Time without traffic after which a link is closed.
    ///
    /// It is twice the maximum election timeout, clamped to between 1.5 and 30 s. Raft replaces a
    /// silent leader well before that, and a link should outlast one election.
    pub idle_timeout: Duration,
    /// Time without traffic after which a keep-alive is sent. It is a quarter of the idle timeout,
    /// so that three keep-alives may be lost.
    pub keep_alive: Duration,
    /// Initial estimate of the round-trip time.
    ///
    /// It is a quarter of the heartbeat interval, clamped to between 20 and 333 ms, because the
    /// interval should cover at least two round trips. A lost first packet is retransmitted after
    /// three times this estimate.
    pub initial_rtt: Duration,
}

impl RaftTiming {
    /// Derives the settings from `config`. The configuration is not validated, so this never fails.
    #[cfg(feature = "openraft-010")]
    pub fn derive(config: &openraft::Config) -> Self {
        Self::from_millis(
            config.heartbeat_interval,
            config.election_timeout_min,
            config.election_timeout_max,
        )
    }

    /// Derives the settings from times in milliseconds, for either openraft version.
    #[cfg(any(feature = "openraft-010", feature = "openraft-09-network"))]
    pub(crate) fn from_millis(heartbeat: u64, election_min: u64, election_max: u64) -> Self {
        let heartbeat = Duration::from_millis(heartbeat);
        let election_min = Duration::from_millis(election_min);
        let election_max = Duration::from_millis(election_max);

        let dial_backoff_max = (election_min / 2).min(DERIVED_DIAL_BACKOFF_MAX);
        let (idle_min, idle_max) = DERIVED_IDLE_TIMEOUT;
        let idle_timeout = election_max.saturating_mul(2).clamp(idle_min, idle_max);
        let (rtt_min, rtt_max) = DERIVED_INITIAL_RTT;
        Self {
            dial_backoff_min: (election_min / 8).min(dial_backoff_max),
            dial_backoff_max,
            idle_timeout,
            keep_alive: idle_timeout / 4,
            initial_rtt: (heartbeat / 4).clamp(rtt_min, rtt_max),
        }
    }
}

impl TransportConfig {
    /// Applies the timings derived from a Raft configuration.
    pub const fn with_timing(mut self, timing: RaftTiming) -> Self {
        self.dial_backoff_min = timing.dial_backoff_min;
        self.dial_backoff_max = timing.dial_backoff_max;
        self.idle_timeout = timing.idle_timeout;
        self.keep_alive = timing.keep_alive;
        self.initial_rtt = timing.initial_rtt;
        self
    }
}

#[cfg(feature = "openraft-010")]
#[cfg(test)]
mod tests {
    use openraft::Config;

    use super::*;

    fn derived(heartbeat: u64, election_min: u64, election_max: u64) -> RaftTiming {
        RaftTiming::derive(&Config {
            heartbeat_interval: heartbeat,
            election_timeout_min: election_min,
            election_timeout_max: election_max,
            ..Config::default()
        })
    }

    #[test]
    fn derives_expected_timing_from_project_defaults() {
        let ms = Duration::from_millis;
        assert_eq!(
            derived(200, 1_000, 2_000),
            RaftTiming {
                dial_backoff_min: ms(125),
                dial_backoff_max: ms(500),
                idle_timeout: ms(4_000),
                keep_alive: ms(1_000),
                initial_rtt: ms(50),
            }
        );
    }

    #[test]
    fn derived_values_are_clamped() {
        let fast = derived(50, 150, 300);
        assert_eq!(fast.idle_timeout, DERIVED_IDLE_TIMEOUT.0);
        assert_eq!(fast.initial_rtt, DERIVED_INITIAL_RTT.0);
        let slow = derived(60_000, 120_000, 240_000);
        assert_eq!(slow.idle_timeout, DERIVED_IDLE_TIMEOUT.1);
        assert_eq!(slow.initial_rtt, DERIVED_INITIAL_RTT.1);
        assert_eq!(slow.dial_backoff_max, DERIVED_DIAL_BACKOFF_MAX);
        // Extreme values must not overflow.
        let absurd = derived(u64::MAX, u64::MAX, u64::MAX);
        assert_eq!(absurd.idle_timeout, DERIVED_IDLE_TIMEOUT.1);
    }

    proptest::proptest! {
        #[test]
        fn a_redial_is_due_before_the_next_election(
            heartbeat in 1..100_000_u64, election in 2..1_000_000_u64, spread in 1..100_000_u64,
        ) {
            let timing = derived(heartbeat, election, election + spread);
            assert!(timing.dial_backoff_min <= timing.dial_backoff_max);
            assert!(timing.dial_backoff_max < Duration::from_millis(election));
            assert!(timing.keep_alive < timing.idle_timeout / 3);
        }
    }
}
