//! Checks whether Raft's timeouts are long enough for a measured round-trip time.

use std::fmt;
use std::time::Duration;

use openraft::Config;
use serde::{Deserialize, Serialize};

use super::{ELECTION_HEARTBEATS, ELECTION_SPREAD, HEARTBEAT_ROUND_TRIPS, millis};

/// The shortest safe election timeout, as a multiple of the round-trip time.
///
/// The election timeout is also the timeout of a vote request, which takes one round trip and a
/// disk write on the peer. A lost packet costs about two more round trips.
const ELECTION_ROUND_TRIPS: u32 = 4;

/// The safety margin of the recommended settings, as a divisor of the measured round-trip time.
///
/// A value of 4 means that the settings tolerate round trips that are 25% longer than measured, so
/// they are still safe by the time they are applied.
const ADVICE_MARGIN_DIVISOR: u32 = 4;

/// Whether Raft's timeouts are long enough for a round-trip time. Returned by [`judge`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum TimingJudgement {
    /// The timeouts are long enough for the round-trip time.
    Safe,
    /// The timeouts are too short for the round-trip time. A healthy peer can appear dead, which
    /// causes needless elections and abandoned appends.
    Unsafe {
        /// The reason why the settings are unsafe, including the setting that is too short and its
        /// minimum safe value.
        why: UnsafeTiming,
        /// The recommended settings.
        advice: Advice,
    },
}

/// The reason why Raft's timing settings are unsafe for a round-trip time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum UnsafeTiming {
    /// The heartbeat interval, which is also the timeout of a heartbeat, is too short.
    Heartbeat {
        /// The configured interval.
        interval: Duration,
        /// The minimum safe value: two round trips.
        needed: Duration,
    },
    /// The minimum election timeout, which is also the timeout of a vote request, is too short.
    Election {
        /// The configured timeout.
        timeout_min: Duration,
        /// The minimum safe value: four round trips.
        needed: Duration,
    },
}

/// Recommended values for openraft's `Config`, in whole milliseconds. A recommended value is never
/// shorter than the currently configured value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Advice {
    /// The recommended `heartbeat_interval`.
    pub heartbeat: Duration,
    /// The recommended `election_timeout_min`.
    pub election_min: Duration,
    /// The recommended `election_timeout_max`.
    pub election_max: Duration,
}

/// A warning that Raft's timeouts are too short for the round-trip time to a peer. The warning
/// appears in the node's status, and is also emitted as an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct TimingWarning {
    /// The peer's node ID.
    pub peer: u64,
    /// The measured round-trip time.
    pub round_trip: Duration,
    /// The configured heartbeat interval.
    pub heartbeat: Duration,
    /// The reason why the settings are unsafe, including the setting that is too short and its
    /// minimum safe value.
    pub why: UnsafeTiming,
    /// The recommended settings.
    pub advice: Advice,
}

impl TimingWarning {
    /// Returns a warning for `peer` if the timeouts in `config` are too short for `round_trip`.
    pub fn of(peer: u64, config: &Config, round_trip: Duration) -> Option<Self> {
        match judge(config, round_trip) {
            TimingJudgement::Safe => None,
            TimingJudgement::Unsafe { why, advice } => Some(Self {
                peer,
                round_trip,
                heartbeat: Duration::from_millis(config.heartbeat_interval),
                why,
                advice,
            }),
        }
    }
}

impl fmt::Display for TimingWarning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            peer,
            round_trip,
            why,
            advice,
            ..
        } = self;
        write!(f, "node {peer} is {round_trip:?} away; {why}; {advice}")
    }
}

impl fmt::Display for UnsafeTiming {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Heartbeat { interval, needed } => write!(
                f,
                "heartbeat_interval is {interval:?} and should be at least {needed:?}"
            ),
            Self::Election {
                timeout_min,
                needed,
            } => write!(
                f,
                "election_timeout_min is {timeout_min:?} and should be at least {needed:?}"
            ),
        }
    }
}

impl fmt::Display for Advice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "set heartbeat_interval {}, election_timeout_min {}, election_timeout_max {}",
            self.heartbeat.as_millis(),
            self.election_min.as_millis(),
            self.election_max.as_millis()
        )
    }
}

/// Checks openraft's timeouts against a measured round-trip time.
///
/// The heartbeat interval must be at least two round trips, and the minimum election timeout at
/// least four. Values exactly at these limits are safe.
///
/// `TransportHandle::peer(..).rtt()` returns a peer's round-trip time. It does not include jitter,
/// so check a smoothed value and warn only if it stays unsafe.
pub fn judge(config: &Config, round_trip: Duration) -> TimingJudgement {
    let interval = Duration::from_millis(config.heartbeat_interval);
    let timeout_min = Duration::from_millis(config.election_timeout_min);
    let heartbeat_needed = round_trip.saturating_mul(HEARTBEAT_ROUND_TRIPS);
    let election_needed = round_trip.saturating_mul(ELECTION_ROUND_TRIPS);
    let why = if interval < heartbeat_needed {
        UnsafeTiming::Heartbeat {
            interval,
            needed: heartbeat_needed,
        }
    } else if timeout_min < election_needed {
        UnsafeTiming::Election {
            timeout_min,
            needed: election_needed,
        }
    } else {
        return TimingJudgement::Safe;
    };
    TimingJudgement::Unsafe {
        why,
        advice: advice(config, round_trip),
    }
}

fn advice(config: &Config, round_trip: Duration) -> Advice {
    let with_margin = round_trip.saturating_add(round_trip / ADVICE_MARGIN_DIVISOR);
    let heartbeat_needed = with_margin.saturating_mul(HEARTBEAT_ROUND_TRIPS);
    let heartbeat = millis(heartbeat_needed).max(config.heartbeat_interval);
    let election_min = heartbeat
        .saturating_mul(u64::from(ELECTION_HEARTBEATS))
        .max(config.election_timeout_min);
    let election_max = election_min
        .saturating_mul(u64::from(ELECTION_SPREAD))
        .max(config.election_timeout_max);
    Advice {
        heartbeat: Duration::from_millis(heartbeat),
        election_min: Duration::from_millis(election_min),
        election_max: Duration::from_millis(election_max),
    }
}
