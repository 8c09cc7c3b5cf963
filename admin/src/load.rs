//! Measures the size and the write rate of every group.
//!
//! The rate is the difference between two status reports, so the nodes count nothing while nobody asks.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join;
use quicraft_manager::{ClusterError, GroupName, GroupView, RaftManager};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep_until};

/// The time between the two reports, unless the deadline leaves less, or the first report takes longer.
const WINDOW: Duration = Duration::from_secs(2);

/// The size and the write rate of a group.
#[derive(Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct GroupLoad {
    /// The group's name.
    pub name: GroupName,
    /// The name of a named shard, if the caller may see it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shard_name: Option<String>,
    /// The leader's node ID, if the group has one.
    pub leader: Option<u64>,
    /// The bytes that the group's largest replica takes on disk, if the application reports them.
    pub bytes: Option<u64>,
    /// The log entries that the group has applied per second, if a replica is in both reports.
    pub entries_per_second: Option<f64>,
}

/// Returns the load of every group, sorted by name.
///
/// # Errors
///
/// Returns the errors of [`RaftManager::status`].
pub async fn measure_load(
    manager: &RaftManager,
    deadline: Instant,
) -> Result<Vec<GroupLoad>, ClusterError> {
    let began = Instant::now();
    let halfway = began + deadline.saturating_duration_since(began) / 2;
    let (earlier, sizes) = join(manager.status(halfway), manager.group_sizes(halfway)).await;
    let earlier: BTreeMap<_, _> = earlier?
        .groups
        .iter()
        .filter_map(|group| Some((group.id, applied_index(group)?)))
        .collect();

    sleep_until(halfway.min(began + WINDOW)).await;
    let window = began.elapsed();
    let mut loads = Vec::new();
    for group in manager.status(deadline).await?.groups {
        let indexes = earlier.get(&group.id).zip(applied_index(&group));
        loads.push(GroupLoad {
            bytes: sizes.get(&group.id).copied(),
            entries_per_second: indexes.map(|(&from, to)| rate(to.saturating_sub(from), window)),
            leader: group.leader,
            name: group.name,
            shard_name: None,
        });
    }
    Ok(loads)
}

fn applied_index(group: &GroupView) -> Option<u64> {
    group
        .members
        .iter()
        .filter_map(|member| member.applied_index)
        .max()
}

/// Returns the entries per second, rounded to a tenth.
fn rate(entries: u64, window: Duration) -> f64 {
    let seconds = window.max(Duration::from_millis(1)).as_secs_f64();
    (entries as f64 / seconds * 10.0).round() / 10.0
}
