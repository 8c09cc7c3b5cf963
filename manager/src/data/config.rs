//! The manager's configuration: its settings with their defaults, and its fixed timeouts.

use std::time::Duration;

use quicraft_transport::GroupId;
use quicraft_transport::internal::limits::WAIT_MAX;

/// The maximum value of any concurrency setting. At 10 ms per commit, a million concurrent requests
/// would be 100 million per second, more than any group can serve. A semaphore can hold this many
/// permits on every platform.
const COUNT_MAX: usize = 1_000_000;

/// The initial retry delay when no leader is found or the leader cannot serve a request. It is about
/// the duration of a leadership transfer. Redirects to a known leader are followed immediately, so
/// this delay applies only during elections and after lost links.
pub const RETRY_MIN: Duration = Duration::from_millis(20);

/// The maximum retry delay, which is shorter than an election, so that a new leader is found soon.
///
/// The delay doubles after each attempt. When this node learns of a new leader, the delay ends
/// immediately and starts over at [`RETRY_MIN`]. After each delay, only the oldest of a group's
/// waiting requests are sent, and the others follow once the leader accepts those.
pub const RETRY_MAX: Duration = Duration::from_millis(250);

/// The timeout for one control request to another node, such as an identity or registration
/// request. It is enough for a dial and an election.
pub const ASK_TIMEOUT: Duration = Duration::from_secs(2);

/// How long one step of a membership change may take before the group's leader is looked up again.
/// This tolerates a disk that is busy for several seconds.
pub(crate) const STEP_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a group's bootstrap node waits for voters that have not registered yet. Processes that
/// are started together are rarely further apart.
///
/// Voters that register later are added to the running group. If the bootstrap node itself has not
/// registered, another voter bootstraps the group after this time.
pub(crate) const BOOTSTRAP_PATIENCE: Duration = Duration::from_secs(5);

/// How long one group may take to transfer its leadership, or to report its progress. A transfer
/// takes two round trips. If it fails, an election with the local-network presets also ends well
/// within this time.
pub(crate) const TRANSFER_TIMEOUT: Duration = Duration::from_secs(5);

/// The number of leadership transfers that run concurrently when a node is drained of its leaders.
/// At a round trip of 20 ms, this drains 64 groups in under a second.
pub(crate) const DRAIN_PARALLELISM: usize = 4;

/// How long a voter may go without acknowledging a message and still be chosen as the new leader,
/// when leaders are balanced, a node is drained or a leader steps down.
///
/// This exceeds the heartbeat interval and round trip of any supported network. A leader also never
/// transfers to a voter that has been silent for longer than the group's maximum election timeout.
pub(crate) const CANDIDATE_SILENCE_MAX: Duration = Duration::from_secs(3);

/// The method by which a node decides when to send heartbeats and when to replace a leader.
///
/// Nodes with different settings work together, so a cluster can change this setting one node at a
/// time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Timing {
    /// Each group uses the heartbeat interval and election timeouts of its openraft config. They
    /// must suit the slowest path between the nodes, at all times.
    #[default]
    Fixed,
    /// Timeouts follow the measured round-trip times, and idle groups send nothing.
    ///
    /// A leader is replaced when its node has been silent for
    /// [`failure_timeout_min`](crate::RaftManagerConfig::failure_timeout_min), or for about six
    /// round trips if that is longer. It is also replaced if a majority of the voters finds that it
    /// repeatedly responds much later than usual. The timeouts in a group's openraft config apply
    /// only to peers that use fixed timing.
    ///
    /// openraft's own timers are switched off, which has these consequences:
    ///
    /// - Leaders have no lease. [`Group::read`](crate::Group::read) confirms every read with a
    ///   round trip, whatever its policy. **Never make a lease read directly on
    ///   [`Group::raft`](crate::Group::raft)**, because it could return outdated data.
    /// - A write or read made directly on [`Group::raft`](crate::Group::raft) waits while the
    ///   leader has no quorum, so give it a timeout.
    /// - openraft's `runtime_config()` must not be used to switch the timers back on.
    ///
    /// The probes use the group ID `0xffff_ffff_ffff_0000`, so no group can have that ID.
    Adaptive,
}

/// The group ID to which probes are addressed. It is not next to the transport's reserved IDs,
/// because applications already use those neighbours for services of their own.
pub(crate) const PROBES: GroupId = GroupId::new(0xffff_ffff_ffff_0000);

/// The settings of a [`RaftManager`](crate::RaftManager). Durations may be at most one day,
/// and concurrency limits at most one million.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct RaftManagerConfig {
    /// The maximum number of proposals and reads per group that originate on this node, and are queued
    /// or in flight. Further requests fail immediately with
    /// [`RequestError::Overloaded`](crate::RequestError).
    ///
    /// Defaults to 4,096, which allows 400,000 requests per second at 10 ms per commit. Requests
    /// that peers forward to this node have a separate limit of the same size, and peers retry any
    /// excess until their deadline.
    pub requests_max: usize,
    /// The number of groups that bulk operations work on concurrently. Defaults to 32.
    pub parallelism: usize,
    /// How long one group may take to shut down. Defaults to 10 s. A group that takes longer is
    /// reported as timed out, and may keep running until the process exits.
    pub shutdown_timeout: Duration,
    /// The maximum lag, in entries, at which a node may be promoted to voter or made the leader.
    ///
    /// Defaults to 1,000. Under steady writes a follower is never fully caught up, and a busy group
    /// writes a thousand entries in less than a second.
    ///
    /// Before a promotion, the leader also waits up to 5 s for the learner to receive the entries
    /// that it lacks at that moment, so a learner that makes no progress is never promoted.
    pub promote_lag_max: u64,
    /// The maximum number of log entries that a leader retains for a follower that is receiving a
    /// snapshot. The follower will need the entries that are written during the transfer.
    ///
    /// Defaults to 100,000, which at 1,000 writes per second allows a transfer of more than 90 s.
    /// If the limit is exceeded or is 0, openraft's `max_in_snapshot_log_to_keep` determines the
    /// length of the log, and a follower that needs older entries is sent another snapshot. A group that
    /// reports its log sizes uses [`catch_up_bytes_max`](Self::catch_up_bytes_max) instead.
    pub catch_up_entries_max: u64,
    /// The timeout for one attempt to add a node during cluster formation. After a timeout, a new
    /// attempt starts. Other nodes are added concurrently. Defaults to 60 s.
    ///
    /// This timeout also applies to the application's [`GroupFactory`](crate::GroupFactory). A
    /// slower call continues, and is reported as a problem of the group. A slower call to open a
    /// group no longer counts towards the concurrency limit.
    pub change_timeout: Duration,
    /// How often the manager samples all groups and links to produce events and metrics. Events and
    /// metrics can be out of date by up to this interval. Defaults to 1 s.
    ///
    /// Changes of leader, term or membership are detected immediately.
    pub watch_interval: Duration,
    /// How long a stopping node tries to transfer leadership of its groups to other nodes. Any
    /// group that the node still leads after this time holds an election. Defaults to 5 s. Zero
    /// disables the transfers.
    ///
    /// A drained node also waits this long before it gives up its remaining leaderships by itself.
    pub drain_timeout: Duration,
    /// Whether to [stagger](crate::raft_config::staggered) election timeouts by group ID and node
    /// ID. When a node that leads many groups dies, staggering keeps those groups from all holding
    /// elections at the same moment or electing the same node.
    ///
    /// Defaults to `true`, which makes a group's failover take up to one sixth longer. The setting
    /// must be the same on all nodes.
    pub stagger_elections: bool,
    /// How this node decides when to send heartbeats and when to replace a leader.
    ///
    /// Defaults to [`Timing::Fixed`]. [`RaftManagerConfig::adaptive`] selects
    /// [`Timing::Adaptive`], which suits any network.
    pub timing: Timing,
    /// With [`Timing::Adaptive`], the shortest silence after which a peer counts as failed. Slow
    /// paths lengthen it. Each peer is probed three times within this time.
    ///
    /// Defaults to 450 ms, so a failover on a local network takes about half a second. Raise it if
    /// processes may be paused for longer than 300 ms. Nodes may have different values.
    pub failure_timeout_min: Duration,
    /// How long a group may go without evidence of a quorum, or this node may lag behind a group's
    /// leader, before the node is [not ready](crate::health::Health::is_ready).
    ///
    /// Defaults to 3.5 s, so that a failure is reported within 5 s. While a majority of the group's
    /// voters responds, this period is extended by the time that a failover takes.
    pub health_grace: Duration,
    /// How long an operation on a [watched disk](crate::RaftManager::watch_disk) may take before
    /// the node is not ready and transfers its leaderships. The operation itself continues.
    /// Defaults to 4 s.
    pub disk_deadline: Duration,
    /// The free space in bytes below which a [watched disk](crate::RaftManager::watch_disk) refuses
    /// new data. Writes resume once the free space exceeds this reserve by an eighth. Zero disables
    /// the reserve.
    ///
    /// Defaults to `None`, which reserves 1 GiB, or a third of a disk that is smaller than 3 GiB.
    pub disk_reserve_bytes: Option<u64>,
    /// The size in bytes of a group's new log entries at which the group builds a snapshot, unless
    /// its snapshot policy is `Never`. Of the entries that a snapshot covers, at most a quarter of
    /// this size is kept. Defaults to 64 MiB.
    ///
    /// This applies to groups that are started with
    /// [`GroupSpec::with_log_sizes`](crate::GroupSpec::with_log_sizes), in addition to openraft's
    /// limits on the number of entries.
    pub log_bytes_max: u64,
    /// Like [`catch_up_entries_max`](Self::catch_up_entries_max), but in bytes, for groups that
    /// report their log sizes. Defaults to 1 GiB. With `StoredGroup`, a transfer that makes progress
    /// keeps the entries that it needs even beyond this limit, unless the disk is low on space.
    pub catch_up_bytes_max: u64,
    /// The total size in bytes of the old log entries that this node keeps, so that a follower
    /// which was away can catch up without a copy of the whole state. Each group keeps up to as
    /// many bytes as its state has, and all groups together use at most a quarter of the free space
    /// above the disk's reserve. Each entry also takes 12 bytes of memory.
    ///
    /// Defaults to 1 GiB, and applies to groups that [report their copies](crate::GroupSpec::copies).
    pub log_retention_bytes: u64,
    /// The longest time for which a group keeps the log entries that its snapshot covers, unless a
    /// follower that is catching up needs them. This limits how long deleted data stays in old commands.
    /// A follower that has been away for longer may need a copy of the state. A group with a single
    /// member keeps such entries for at most 5 s, and the `meta` group takes a snapshot at most this long
    /// after a change. The time begins again when a group starts.
    ///
    /// Defaults to `None`, which sets no limit, and to one hour on a `Node`. It applies to groups that
    /// report their log sizes.
    pub log_retention_time: Option<Duration>,
    /// The total size in bytes of the entries that this node's replicas have committed but not yet
    /// applied. A replica that has used up its share of this limit accepts no more entries or
    /// proposals until its state machine has caught up. The entries that are already in flight may
    /// exceed the limit. Defaults to 128 MiB, and applies to groups that report their log sizes.
    pub backlog_bytes_max: u64,
    /// Whether the cluster switches to a new [release](crate::RaftManager::active_release) by
    /// itself once every node runs it, and likewise to a new
    /// [protocol version](crate::RaftManager::active_protocol). Defaults to `false`. Use the same setting on all nodes.
    pub activates_releases: bool,
    /// The pause between the routine [comparisons](crate::RaftManager::compare_replicas) that this
    /// node starts in the background, or `None` to start no comparisons at all. Defaults to 30 s, and
    /// applies to groups that [provide digests](crate::GroupSpec::digests).
    ///
    /// Each comparison covers one group. Groups that have applied commands are compared sooner, as
    /// far as that takes no more than 0.1 % of one core. The pause is longer if digests would
    /// otherwise take more than 1 % of the time.
    pub compare_interval: Option<Duration>,
    /// Whether the leaders are [balanced](crate::RaftManager::balance) automatically after nodes
    /// have joined, left or restarted. Defaults to `false`. A cluster with a [replication
    /// factor](crate::replication) always does this.
    ///
    /// Use the same value on all nodes, for this setting and the following three. The values on
    /// the leader of the `meta` group apply.
    pub balances_leaders: bool,
    /// How long replicas stay in place after a node has joined or changed its zone, and how long
    /// leaders stay in place after any change to the cluster. Defaults to 10 s, so that nodes that
    /// are added together cause no replica to move twice.
    pub rebalance_delay: Duration,
    /// The number of replicas that one node receives concurrently. Defaults to 2.
    pub moves_per_node_max: usize,
    /// How long a node may be unreachable before its replicas are rebuilt on other nodes. This
    /// applies only to groups with a replication factor. Defaults to `None`, which never rebuilds
    /// them.
    ///
    /// The node stays a member, and receives replicas again when it returns.
    pub rebuild_after: Option<Duration>,
}

impl Default for RaftManagerConfig {
    fn default() -> Self {
        Self {
            requests_max: 4_096,
            parallelism: 32,
            shutdown_timeout: Duration::from_secs(10),
            promote_lag_max: 1_000,
            catch_up_entries_max: 100_000,
            change_timeout: Duration::from_secs(60),
            watch_interval: Duration::from_secs(1),
            drain_timeout: Duration::from_secs(5),
            stagger_elections: true,
            timing: Timing::Fixed,
            failure_timeout_min: Duration::from_millis(450),
            health_grace: Duration::from_millis(3_500),
            disk_deadline: Duration::from_secs(4),
            disk_reserve_bytes: None,
            log_bytes_max: 64 << 20,
            catch_up_bytes_max: 1 << 30,
            log_retention_bytes: 1 << 30,
            log_retention_time: None,
            backlog_bytes_max: 128 << 20,
            activates_releases: false,
            compare_interval: Some(Duration::from_secs(30)),
            balances_leaders: false,
            rebalance_delay: Duration::from_secs(10),
            moves_per_node_max: 2,
            rebuild_after: None,
        }
    }
}

/// An invalid setting in a [`RaftManagerConfig`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum InvalidConfig {
    /// A limit or duration is zero but must be positive.
    #[error("{setting} is 0; it must be greater than 0")]
    Zero {
        /// The name of the setting.
        setting: &'static str,
    },
    /// A limit or duration exceeds its maximum.
    #[error("{setting} is {value}; the maximum is {limit}")]
    TooLarge {
        /// The name of the setting.
        setting: &'static str,
        /// The configured value.
        value: String,
        /// The maximum allowed value.
        limit: String,
    },
    /// Adaptive timing was requested, but the transport already has a service with the group ID
    /// that probes use. Usually another manager on the same transport has not been shut down.
    #[error("timing is adaptive, but group {} is already in use on this transport", PROBES.get())]
    ProbesTaken,
    /// The transport has [`admit_lost_disks`](quicraft_transport::TransportConfig::admit_lost_disks) set,
    /// so a node that was restored from a backup would never learn that it must catch up before it votes.
    #[error("admit_lost_disks is set on the transport, but the manager must detect outdated nodes")]
    AdmitsLostDisks,
}

impl RaftManagerConfig {
    /// Returns the default settings with [`Timing::Adaptive`]. New applications should start here.
    pub fn adaptive() -> Self {
        Self {
            timing: Timing::Adaptive,
            ..Self::default()
        }
    }

    /// Validates the settings.
    ///
    /// # Errors
    ///
    /// Returns an [`InvalidConfig`] that names the first invalid setting.
    pub fn validate(&self) -> Result<(), InvalidConfig> {
        check_count("requests_max", self.requests_max)?;
        check_count("parallelism", self.parallelism)?;
        check_count("moves_per_node_max", self.moves_per_node_max)?;

        check_positive_duration("shutdown_timeout", self.shutdown_timeout)?;
        check_positive_duration("change_timeout", self.change_timeout)?;
        check_positive_duration("watch_interval", self.watch_interval)?;
        check_duration("drain_timeout", self.drain_timeout)?;
        check_positive_duration("failure_timeout_min", self.failure_timeout_min)?;
        check_positive_duration("health_grace", self.health_grace)?;
        check_positive_duration("disk_deadline", self.disk_deadline)?;
        check_duration("rebalance_delay", self.rebalance_delay)?;
        if let Some(interval) = self.compare_interval {
            check_positive_duration("compare_interval", interval)?;
        }
        if let Some(delay) = self.rebuild_after {
            check_positive_duration("rebuild_after", delay)?;
        }

        if self.log_bytes_max == 0 {
            return Err(InvalidConfig::Zero {
                setting: "log_bytes_max",
            });
        }
        Ok(())
    }
}

/// Checks that a concurrency limit is positive, and cannot overflow a semaphore.
fn check_count(setting: &'static str, value: usize) -> Result<(), InvalidConfig> {
    if value == 0 {
        return Err(InvalidConfig::Zero { setting });
    }
    if value > COUNT_MAX {
        return Err(InvalidConfig::TooLarge {
            setting,
            value: value.to_string(),
            limit: COUNT_MAX.to_string(),
        });
    }
    Ok(())
}

/// Checks that a duration cannot overflow the clock.
fn check_duration(setting: &'static str, value: Duration) -> Result<(), InvalidConfig> {
    if value > WAIT_MAX {
        return Err(InvalidConfig::TooLarge {
            setting,
            value: format!("{value:?}"),
            limit: format!("{WAIT_MAX:?}"),
        });
    }
    Ok(())
}

/// Checks that a duration is positive, and cannot overflow the clock.
fn check_positive_duration(setting: &'static str, value: Duration) -> Result<(), InvalidConfig> {
    if value.is_zero() {
        return Err(InvalidConfig::Zero { setting });
    }
    check_duration(setting, value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn defaults_match_the_documentation() {
        let config = RaftManagerConfig::default();
        config.validate().unwrap();
        assert_eq!(config.requests_max, 4_096);
        assert_eq!(config.parallelism, 32);
        assert_eq!(config.shutdown_timeout, Duration::from_secs(10));
        assert_eq!(config.promote_lag_max, 1_000);
        assert_eq!(config.catch_up_entries_max, 100_000);
        assert_eq!(config.change_timeout, Duration::from_secs(60));
        assert_eq!(config.watch_interval, Duration::from_secs(1));
        assert_eq!(config.drain_timeout, Duration::from_secs(5));
        assert!(config.stagger_elections);
        assert_eq!(config.health_grace, Duration::from_millis(3_500));
        assert_eq!(config.disk_deadline, Duration::from_secs(4));
        assert_eq!(config.disk_reserve_bytes, None);
        assert_eq!(config.log_bytes_max, 64 << 20);
        assert_eq!(config.catch_up_bytes_max, 1 << 30);
        assert_eq!(config.log_retention_bytes, 1 << 30);
        assert_eq!(config.backlog_bytes_max, 128 << 20);
        assert!(!config.activates_releases);
        assert_eq!(config.compare_interval, Some(Duration::from_secs(30)));
    }

    #[test]
    fn error_names_the_invalid_setting() {
        let of = |change: fn(&mut RaftManagerConfig)| {
            let mut config = RaftManagerConfig::default();
            change(&mut config);
            config.validate().unwrap_err().to_string()
        };
        assert!(of(|c| c.requests_max = 0).starts_with("requests_max"));
        assert!(of(|c| c.parallelism = 0).starts_with("parallelism"));
        assert!(of(|c| c.shutdown_timeout = Duration::ZERO).starts_with("shutdown_timeout"));
        assert!(of(|c| c.change_timeout = Duration::ZERO).starts_with("change_timeout"));
        assert!(of(|c| c.watch_interval = Duration::ZERO).starts_with("watch_interval"));
        assert!(of(|c| c.health_grace = Duration::ZERO).starts_with("health_grace"));
        assert!(of(|c| c.disk_deadline = Duration::ZERO).starts_with("disk_deadline"));
        assert!(of(|c| c.log_bytes_max = 0).starts_with("log_bytes_max"));
    }

    /// Values too large for a semaphore or the clock would otherwise panic long after startup.
    #[test]
    fn setting_is_rejected_only_above_its_maximum() {
        type Set = fn(&mut RaftManagerConfig, Duration);
        let times: [(&str, Set); 4] = [
            ("shutdown_timeout", |c, time| c.shutdown_timeout = time),
            ("change_timeout", |c, time| c.change_timeout = time),
            ("watch_interval", |c, time| c.watch_interval = time),
            ("drain_timeout", |c, time| c.drain_timeout = time),
        ];
        let day = Duration::from_secs(86_400);
        for (name, set) in times {
            let mut config = RaftManagerConfig::default();
            set(&mut config, day);
            config.validate().unwrap();
            for time in [day + Duration::from_nanos(1), Duration::MAX] {
                set(&mut config, time);
                let expected = format!("{name} is {time:?}; the maximum is 86400s");
                assert_eq!(config.validate().unwrap_err().to_string(), expected);
            }
        }
        type SetCount = fn(&mut RaftManagerConfig, usize);
        let counts: [(&str, SetCount); 2] = [
            ("requests_max", |c, count| c.requests_max = count),
            ("parallelism", |c, count| c.parallelism = count),
        ];
        for (name, set) in counts {
            let mut config = RaftManagerConfig::default();
            set(&mut config, 1_000_000);
            config.validate().unwrap();
            for past in [1_000_001, usize::MAX] {
                set(&mut config, past);
                let expected = format!("{name} is {past}; the maximum is 1000000");
                assert_eq!(config.validate().unwrap_err().to_string(), expected);
            }
        }
    }
}
