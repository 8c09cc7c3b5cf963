//! Provides the wall-clock time, which is needed to check the dates in certificates and CRLs.
//!
//! No other module in the workspace reads the wall clock directly. All other timing uses the clock
//! of the async runtime.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime};

use rustls::time_provider::TimeProvider;
use rustls_pki_types::UnixTime;

/// A source of wall-clock time. It is either the system clock or a manually controlled clock.
///
/// The resolution is one second, because certificate dates are compared in whole seconds. Clones of
/// a manual clock share the same time.
#[derive(Clone, Default)]
pub struct WallClock(Source);

#[derive(Clone, Default)]
enum Source {
    #[default]
    System,
    Manual(Arc<AtomicU64>),
}

impl WallClock {
    /// Returns the operating system's clock. This is the default.
    pub const fn system() -> Self {
        Self(Source::System)
    }

    /// Creates a clock that stays at `start` until it is set or advanced, for tests and
    /// simulations.
    pub fn manual(start: UnixTime) -> Self {
        Self(Source::Manual(Arc::new(AtomicU64::new(start.as_secs()))))
    }

    /// Returns the current time.
    ///
    /// If the system clock is set to a time before 1970, the start of 1970 is returned. No
    /// certificate is valid at that time, so a node with such a clock refuses all peers.
    #[must_use]
    pub fn now(&self) -> UnixTime {
        match &self.0 {
            Source::System => UnixTime::since_unix_epoch(
                Self::system_time()
                    .duration_since(SystemTime::UNIX_EPOCH)
                    .unwrap_or_default(),
            ),
            Source::Manual(seconds) => {
                UnixTime::since_unix_epoch(Duration::from_secs(seconds.load(Ordering::Acquire)))
            }
        }
    }

    /// Returns the operating system's time with its full resolution.
    #[must_use]
    #[expect(
        clippy::disallowed_methods,
        reason = "this is the one place that reads the wall clock"
    )]
    pub fn system_time() -> SystemTime {
        SystemTime::now()
    }

    /// Advances a manual clock, saturating at [`u64::MAX`] seconds. Has no effect on the system
    /// clock.
    pub fn advance(&self, by: Duration) {
        if let Source::Manual(seconds) = &self.0 {
            // The closure never returns `None`, so the update cannot fail. The previous value is
            // not needed.
            let _previous = seconds.fetch_update(Ordering::AcqRel, Ordering::Acquire, |now| {
                Some(now.saturating_add(by.as_secs()))
            });
        }
    }

    /// Sets a manual clock to an earlier or later time. Has no effect on the system clock.
    pub fn set(&self, to: UnixTime) {
        if let Source::Manual(seconds) = &self.0 {
            seconds.store(to.as_secs(), Ordering::Release);
        }
    }
}

impl fmt::Debug for WallClock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            Source::System => f.write_str("WallClock::system"),
            Source::Manual(_) => write!(f, "WallClock::manual({})", self.now().as_secs()),
        }
    }
}

impl TimeProvider for WallClock {
    fn current_time(&self) -> Option<UnixTime> {
        Some(self.now())
    }
}

/// Returns `time` plus the duration `by`, saturating on overflow.
pub fn after(time: UnixTime, by: Duration) -> UnixTime {
    UnixTime::since_unix_epoch(Duration::from_secs(
        time.as_secs().saturating_add(by.as_secs()),
    ))
}

/// Formats a duration in one unit, rounded down, such as `5 days`.
pub fn approximately(time: Duration) -> String {
    let units = [(24 * 60 * 60, "days"), (60 * 60, "hours"), (60, "minutes")];
    let seconds = time.as_secs();
    for (unit_seconds, unit_name) in units {
        if seconds >= 2 * unit_seconds {
            return format!("{} {unit_name}", seconds / unit_seconds);
        }
    }
    format!("{seconds} s")
}

/// Converts a Unix timestamp from a certificate to a `UnixTime`. A date before 1970 becomes the
/// start of 1970.
pub fn from_timestamp(seconds: i64) -> UnixTime {
    UnixTime::since_unix_epoch(Duration::from_secs(u64::try_from(seconds).unwrap_or(0)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn manual_clock_changes_only_when_set_or_advanced() {
        let clock = WallClock::manual(from_timestamp(100));
        let same = clock.clone();
        assert_eq!(same.now().as_secs(), 100);
        clock.advance(Duration::from_secs(5));
        assert_eq!(same.now().as_secs(), 105);
        clock.advance(Duration::MAX);
        assert_eq!(same.now().as_secs(), u64::MAX);
        same.set(from_timestamp(-1));
        assert_eq!(clock.current_time().map(|now| now.as_secs()), Some(0));
    }

    #[test]
    fn system_clock_ignores_set() {
        let clock = WallClock::system();
        clock.set(from_timestamp(0));
        // 2025-01-01, which is known to be in the past.
        assert!(clock.now().as_secs() > 1_735_689_600);
    }
}
