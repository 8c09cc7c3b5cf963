//! Formats dates and time differences for operators.

use std::time::Duration;

use quicraft_certs::UnixTime;
use quicraft_identity::internal::approximately;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

/// The number of seconds in a day.
pub(crate) const DAY: u64 = 24 * 60 * 60;

/// The number of seconds by which new certificates are backdated, to allow for clock differences.
pub(crate) const CLOCK_SKEW: u64 = 5 * 60;

/// Converts a Unix timestamp in seconds to a `UnixTime`.
pub(crate) const fn time(seconds: u64) -> UnixTime {
    UnixTime::since_unix_epoch(Duration::from_secs(seconds))
}

/// Formats a Unix timestamp as RFC 3339 in UTC, such as `2026-11-23T09:07:15Z`.
pub(crate) fn date(seconds: u64) -> String {
    i64::try_from(seconds)
        .ok()
        .and_then(|seconds| OffsetDateTime::from_unix_timestamp(seconds).ok())
        .and_then(|time| time.format(&Rfc3339).ok())
        // RFC 3339 cannot represent years after 9999.
        .unwrap_or_else(|| format!("@{seconds}"))
}

/// Describes the Unix time `to` as seen from the Unix time `from`, for example `in 12 days`,
/// `3 hours ago` or `now`.
pub(crate) fn distance(from: u64, to: u64) -> String {
    let seconds = from.abs_diff(to);
    if seconds == 0 {
        return "now".to_owned();
    }
    let length = approximately(Duration::from_secs(seconds));
    if to >= from {
        format!("in {length}")
    } else {
        format!("{length} ago")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dates_are_written_in_utc() {
        assert_eq!(date(0), "1970-01-01T00:00:00Z");
        assert_eq!(date(1_800_000_000), "2027-01-15T08:00:00Z");
        assert_eq!(date(253_402_300_799), "9999-12-31T23:59:59Z");
        assert_eq!(date(253_402_300_800), "@253402300800");
    }

    #[test]
    fn relative_times_use_a_single_unit() {
        for (from, to, text) in [
            (10, 10, "now"),
            (10, 11, "in 1 s"),
            (0, 119, "in 119 s"),
            (0, 120, "in 2 minutes"),
            (7_200, 0, "2 hours ago"),
            (0, 172_799, "in 47 hours"),
            (0, 172_800, "in 2 days"),
            (DAY * 90, 0, "90 days ago"),
        ] {
            assert_eq!(distance(from, to), text);
        }
    }
}
