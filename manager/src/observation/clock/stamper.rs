//! The interface through which a leader writes the cluster's time into its commands.

use std::time::{Duration, SystemTime};

/// Writes the time into a group's commands, on the leader. See
/// [`RaftManager::start_stamped_group`](crate::RaftManager::start_stamped_group).
pub trait Stamper<D>: Send + Sync + 'static {
    /// Returns whether `command` needs the time. Return `false` for as long as some node cannot
    /// read a stamp.
    fn wants_time(&self, command: &D) -> bool;

    /// Returns `command` with the time `now` in it. The command may grow by 24 bytes, or by more if
    /// its proposer has left room for that below the size limit of an entry.
    ///
    /// `now` may be earlier than a previous stamp, for example after a failover. The state machine
    /// should therefore use the latest time that it has seen.
    fn stamp(&self, command: D, now: SystemTime) -> D;

    /// Stamps `command` like [`stamp`](Self::stamp), which it calls by default. Implement this
    /// method if the state machine must know how much time has certainly passed between two stamps.
    fn stamp_reading(&self, command: D, reading: ClockReading) -> D {
        self.stamp(command, reading.time)
    }
}

/// A reading of the [cluster's clock](crate::ClusterClock), together with its limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ClockReading {
    /// The time. If it [is agreed](Self::is_agreed), at least one correct clock has reached it.
    pub time: SystemTime,
    /// The amount by which the correct clocks may be ahead of `time`. This is usually one round
    /// trip. It is larger while the nodes that respond disagree, and the others are down.
    pub uncertainty: Duration,
    /// Whether `time` comes from a majority of the cluster. Otherwise it may be wrong, because it
    /// comes only from the voters of one group, or because no clock that responds supports it.
    pub is_agreed: bool,
    /// A random ID of the monotonic clock that `uptime` comes from. It changes at every start.
    pub clock_id: u64,
    /// The time since this node started. Corrections of `time` do not affect it.
    pub uptime: Duration,
}
