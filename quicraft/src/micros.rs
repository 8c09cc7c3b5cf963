//! Converts between `SystemTime` and the microseconds since 1970 in which times are stored.

use std::time::{Duration, SystemTime};

pub(crate) const MICROS_PER_SECOND: u64 = 1_000_000;

/// The end of the year 9999, which `SystemTime` can represent on every system.
pub(crate) const TIME_MAX: u64 = 253_402_300_799 * MICROS_PER_SECOND;

pub(crate) fn time_of(micros: u64) -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_micros(micros.min(TIME_MAX))
}

/// Rounds up, so that a timer is never early.
pub(crate) fn micros_of(time: SystemTime) -> u64 {
    let since_epoch = time
        .duration_since(SystemTime::UNIX_EPOCH)
        .unwrap_or_default();
    let micros = since_epoch.as_nanos().div_ceil(1_000);
    u64::try_from(micros).unwrap_or(u64::MAX)
}
