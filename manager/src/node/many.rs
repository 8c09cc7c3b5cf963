//! Bounds the cost of work that involves many groups.

use std::collections::BTreeMap;
use std::future::Future;
use std::time::Duration;

use futures_util::stream::{self, StreamExt as _};

use crate::{GroupName, OperationError};

/// Scans of fewer groups than this are so short that they need no pause.
const PACED_GROUPS_MIN: usize = 64;

/// The minimum interval of a periodic scan, for each group.
const SCAN_INTERVAL_PER_GROUP: Duration = Duration::from_micros(2_500);

/// The result of an operation on one group.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct GroupResult<T> {
    /// The group's name.
    pub group: GroupName,
    /// The operation's result for this group.
    pub result: Result<T, OperationError>,
}

/// The data that a scan reads for each group.
#[derive(Clone, Copy)]
pub(crate) enum Scan {
    /// The group's record in the cluster state.
    Records,
    /// The status of the local replica.
    Status,
}

impl Scan {
    /// Returns how long to wait after a scan of `groups` groups, so that scans take only a small
    /// share of the CPU time.
    pub(crate) fn pause(self, groups: usize) -> Duration {
        if groups < PACED_GROUPS_MIN {
            return Duration::ZERO;
        }
        match self {
            Self::Records => times(Duration::from_micros(50), groups),
            Self::Status => times(Duration::from_micros(250), groups),
        }
    }
}

/// Sleeps for the [pause](Scan::pause) after a scan of `groups` groups.
///
/// Every group changes the cluster state when it starts. A task that scanned all groups after each
/// such change would need quadratic time. With this pause, one scan covers many changes.
pub(crate) async fn pause_after_scan(scan: Scan, groups: usize) {
    let pause = scan.pause(groups);
    if !pause.is_zero() {
        tokio::time::sleep(pause).await;
    }
}

/// Returns the interval of a periodic scan of `groups` groups, which is at least `min`. The interval
/// grows with the number of groups, so that the cost of the scans does not.
pub(crate) fn scan_interval(min: Duration, groups: usize) -> Duration {
    min.max(times(SCAN_INTERVAL_PER_GROUP, groups))
}

/// Multiplies `duration` by `count`, without overflowing.
pub(crate) fn times(duration: Duration, count: usize) -> Duration {
    duration.saturating_mul(u32::try_from(count).unwrap_or(u32::MAX))
}

/// Runs `operation` on each of `groups`, at most `concurrency` at a time, and returns the results
/// in the same order. A group that fails or is slow does not hold up the others.
pub(crate) async fn each_group<G, T, Done>(
    groups: Vec<(GroupName, G)>,
    concurrency: usize,
    operation: impl Fn(G) -> Done,
) -> Vec<GroupResult<T>>
where
    Done: Future<Output = Result<T, OperationError>>,
{
    let running = stream::iter(groups)
        .enumerate()
        .map(|(index, (group, handle))| {
            let done = operation(handle);
            async move {
                let result = done.await;
                (index, GroupResult { group, result })
            }
        });
    // An ordered buffer would count the finished groups after a slow one against the limit.
    let results: BTreeMap<_, _> = running.buffer_unordered(concurrency).collect().await;
    results.into_values().collect()
}

#[cfg(test)]
mod tests {
    use tokio::time::Instant;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_scans_of_many_groups_are_paced() {
        let started = Instant::now();
        pause_after_scan(Scan::Status, PACED_GROUPS_MIN - 1).await;
        assert_eq!(started.elapsed(), Duration::ZERO);
        pause_after_scan(Scan::Status, PACED_GROUPS_MIN).await;
        assert_eq!(started.elapsed(), Duration::from_millis(16));

        let min = Duration::from_secs(2);
        assert_eq!(scan_interval(min, 800), min);
        assert_eq!(scan_interval(min, 4_000), 5 * min);
    }

    #[tokio::test(start_paused = true)]
    async fn slow_group_does_not_hold_up_later_ones() {
        let (started, name) = (Instant::now(), GroupName::meta());
        let groups = [60, 1, 1, 1].map(|it| (name.clone(), Duration::from_secs(it)));
        let results = each_group(groups.into(), 2, |time| async move {
            tokio::time::sleep(time).await;
            Ok(started.elapsed().as_secs())
        });
        let ends = results.await.into_iter().map(|it| it.result.unwrap());
        assert_eq!(ends.collect::<Vec<_>>(), [60, 1, 2, 3]);
    }
}
