//! Decides when removed entries are erased from the disk.
//!
//! An entry that was purged, truncated or deleted stays in its segment until that segment is deleted,
//! and the live entries of the same and all earlier segments must be copied first. The store waits in
//! proportion to that cost. One pass then covers many removals, and a busy log often releases the
//! segments by itself in the meantime.

use std::time::Duration;

use tokio::time::Instant;

use super::index::Remains;
use super::limits::{ERASURE_BYTES_PER_SECOND, ERASURE_DELAY_MAX, ERASURE_DELAY_MIN};
use crate::DiskLevel;

/// On a disk that is low on space, a pass does not wait for its cost if it releases at least the
/// copied bytes divided by this value.
const GAIN_DIVISOR: u64 = 8;

/// On a disk that is low on space, the copies may use the free space divided by this value.
const LOW_SPACE_DIVISOR: u64 = 4;

/// Returns the time at which `remains` should be erased. Each pass also writes `fixed_bytes`.
pub(super) fn due_at(remains: &Remains, fixed_bytes: u64, lacks_bytes: bool) -> Instant {
    let releases_space = remains.obsolete_bytes >= remains.live_bytes / GAIN_DIVISOR;
    if lacks_bytes && releases_space {
        return remains.since + ERASURE_DELAY_MIN;
    }
    let delay = Duration::from_secs((remains.live_bytes + fixed_bytes) / ERASURE_BYTES_PER_SECOND);
    remains.since + delay.clamp(ERASURE_DELAY_MIN, ERASURE_DELAY_MAX)
}

/// Returns whether the disk has room for a pass that needs `bytes` bytes for a while. A pass must
/// neither make the disk low on space, nor fill a disk that already is.
pub(super) fn has_room(bytes: u64, level: Option<DiskLevel>, lacks_bytes: bool) -> bool {
    let Some(level) = level else {
        return true;
    };
    let room = if lacks_bytes {
        level.free / LOW_SPACE_DIVISOR
    } else {
        level.free.saturating_sub(level.reserve)
    };
    bytes <= room
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    fn delay(live_bytes: u64, obsolete_bytes: u64, lacks_bytes: bool) -> u64 {
        let remains = Remains {
            since: Instant::now(),
            end: 2,
            live_bytes,
            obsolete_bytes,
        };
        (due_at(&remains, 0, lacks_bytes) - remains.since).as_secs()
    }

    #[test]
    fn delay_grows_with_the_cost_within_its_limits() {
        let delays = [0, 1, 10, 900, 901].map(|mib| delay(mib * MIB, 1, false));
        assert_eq!(delays, [5, 5, 40, 3_600, 3_600]);
    }

    #[test]
    fn low_disk_hurries_only_a_pass_that_releases_space() {
        assert_eq!(delay(80 * MIB, 10 * MIB, true), 5);
        assert_eq!(delay(80 * MIB, 10 * MIB - 1, true), 320);
    }

    #[test]
    fn pass_leaves_the_reserve_or_most_of_a_low_disk() {
        let level = |free| {
            Some(DiskLevel {
                free,
                reserve: 1_000,
                inodes: None,
            })
        };
        assert!(has_room(200, level(1_200), false));
        assert!(!has_room(201, level(1_200), false));
        assert!(has_room(200, level(800), true));
        assert!(!has_room(201, level(800), true));
    }
}
