//! The health report and its reasons.

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use quicraft_identity::internal::approximately;
use quicraft_transport::TaskFailure;
use serde::ser::SerializeStruct as _;
use serde::{Serialize, Serializer};

use super::limits::{DISK_STALL_MAX, GROUPS_NAMED_MAX};
use super::{DiskWatch, Resource, SymptomKind, Usage};
use crate::{GroupName, NodeAt};

/// The health of one node.
///
/// It is displayed as `ready` or `not ready`, followed by the reasons. It is serialized with the
/// fields `ready`, `live`, `reasons` and `groups_without_leader`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
#[expect(
    clippy::partial_pub_fields,
    reason = "the verdicts are read through methods"
)]
pub struct Health {
    /// Everything that keeps this node from serving normally. The list is empty on a healthy node.
    pub reasons: Vec<Reason>,
    /// The groups on this node that have no known leader or no recent evidence of a quorum, sorted
    /// by name. Unlike [`Reason::NoQuorum`], this includes groups that are holding an election.
    pub groups_without_leader: Vec<GroupName>,
    /// Whether the reasons affect only some groups, in a way that lets this node stay ready.
    pub(crate) is_confined: bool,
    /// Whether the groups that have failed would fail again after a restart.
    pub(crate) is_restart_futile: bool,
}

impl Health {
    /// Returns whether clients should send requests to this node.
    ///
    /// A node stays ready during a normal election. It also stays ready when it is low on disk
    /// space, because it still serves reads and the deletes that free space.
    ///
    /// In a cluster, a problem in some groups makes a node unready only in these cases:
    ///
    /// - Other nodes serve those groups, or this node's replica is outvoted, and most nodes have no
    ///   problem of their own.
    /// - The node has no other group to serve.
    /// - The node is cut off from the meta group.
    /// - The node has just started, and other nodes serve those groups.
    ///
    /// Check [`reasons`](Self::reasons) to learn whether every group is healthy.
    pub fn is_ready(&self) -> bool {
        self.is_confined || !self.reasons.iter().any(Reason::affects_readiness)
    }

    /// Returns `false` if restarting the process may help. A restart is not expected to help a
    /// group that has also failed on another node, or that failed while this node started.
    pub fn is_live(&self) -> bool {
        let restart_may_help = self.reasons.iter().any(|reason| match reason {
            Reason::GroupFailed { .. } if self.is_restart_futile => false,
            _ => reason.affects_liveness(),
        });
        !restart_may_help
    }

    /// Returns the reasons that need an operator's attention.
    pub(crate) fn concerns(&self) -> impl Iterator<Item = &Reason> {
        self.reasons.iter().filter(|reason| {
            !matches!(
                reason,
                Reason::Starting { .. } | Reason::Stopping | Reason::PeersLowOnSpace { .. }
            )
        })
    }
}

impl fmt::Display for Health {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_ready() {
            f.write_str("ready")?;
        } else {
            f.write_str("not ready")?;
        }
        for reason in &self.reasons {
            write!(f, "; {reason}")?;
        }
        Ok(())
    }
}

impl Serialize for Health {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut health = serializer.serialize_struct("Health", 4)?;
        health.serialize_field("ready", &self.is_ready())?;
        health.serialize_field("live", &self.is_live())?;
        health.serialize_field("reasons", &self.reasons)?;
        health.serialize_field("groups_without_leader", &self.groups_without_leader)?;
        health.end()
    }
}

/// A condition that keeps a node from serving normally. Lists of groups are sorted by name.
///
/// It is serialized with its [label](Reason::label) in the field `reason`, and its text in the field
/// `message`.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Reason {
    /// The node has not joined the cluster yet, or one of its groups has not started serving.
    Starting {
        /// The node or group that is not ready, and the cause.
        detail: String,
    },
    /// The manager is shutting down.
    Stopping,
    /// The node is leaving the cluster, was removed from it, or can never join it.
    Excluded {
        /// The cause.
        detail: String,
    },
    /// Some groups have stopped after a storage error or a panic. They stay stopped until the node
    /// restarts.
    GroupFailed {
        /// The groups that have failed.
        groups: Vec<GroupName>,
        /// The error of the first group.
        error: String,
    },
    /// Some groups have had no evidence of a quorum for longer than an election takes.
    NoQuorum {
        /// The groups without a quorum.
        groups: Vec<GroupName>,
        /// The voters of those groups that are unavailable, each with the cause.
        unavailable: BTreeMap<u64, String>,
    },
    /// This node lags so far behind in some groups that its reads would time out.
    CatchingUp {
        /// The groups in which this node lags.
        groups: Vec<GroupName>,
    },
    /// A disk operation has exceeded [`disk_deadline`](crate::RaftManagerConfig::disk_deadline) and
    /// is still running.
    DiskStalled {
        /// The directory that is being watched.
        path: PathBuf,
        /// The operation, as passed to [`DiskWatch::begin`](super::DiskWatch::begin).
        operation: &'static str,
        /// The time since the operation began.
        waited: Duration,
    },
    /// One of this node's disks has less free space than its reserve.
    LowDiskSpace {
        /// The directory that is being watched.
        path: PathBuf,
        /// The free space, in bytes.
        free: u64,
        /// The free space at which writes resume, in bytes.
        needed: u64,
    },
    /// The latest snapshot of some groups has failed. Those groups keep serving, but their logs
    /// grow, and this node cannot back them up.
    SnapshotFailed {
        /// The groups whose snapshots have failed.
        groups: Vec<GroupName>,
        /// The error of the first group.
        error: String,
    },
    /// Other nodes have too little free space. Groups that cannot commit without them refuse new
    /// data.
    PeersLowOnSpace {
        /// The IDs of those nodes, sorted.
        nodes: Vec<u64>,
    },
    /// A [comparison](crate::RaftManager::compare_replicas) has found that the replicas of some
    /// groups differ.
    ReplicasDiffer {
        /// The groups whose replicas differ.
        groups: Vec<GroupName>,
        /// The nodes that differ in one of those groups.
        detail: String,
        /// Whether one of this node's replicas is outvoted or suspended, and so refuses requests.
        is_outvoted: bool,
    },
    /// Most of this node's configured members belong to another cluster, so this node's data may
    /// have a different history. That happens if this node was restored or recovered, but those
    /// members kept their old data. The node refuses all proposals and reads meanwhile.
    OtherCluster {
        /// The IDs of those members, sorted.
        nodes: Vec<u64>,
    },
    /// This node was restored from an older copy of its data, and does not vote in a group until it
    /// has caught up with that group's leader.
    Restored,
    /// This node's system clock differs by at least 5 s from the clocks of a majority of the nodes.
    /// The node keeps serving, but may refuse valid certificates. Only a node that [compares the
    /// clocks](crate::RaftManager::clock) reports this.
    WrongClock {
        /// The smallest difference that the network's delay cannot explain.
        difference: Duration,
        /// Whether the clock is ahead of the others, as opposed to behind them.
        is_ahead: bool,
    },
    /// This node's disk has too little free space for a copy of some groups. They keep serving, but
    /// this node cannot back them up, or exchange a copy with a new or lagging replica.
    NoRoomForCopy {
        /// The groups whose copies would not fit.
        groups: Vec<GroupName>,
        /// The free space that is missing for the largest of them, in bytes.
        missing: u64,
    },
    /// This node's replicas of some groups have stopped, because their leaders lack entries that the
    /// replicas have committed. That happens to a node that was missing when a restore was
    /// [finished](crate::RaftManager::finish_restore).
    ///
    /// **The replicas may hold the only copy of some writes.** They keep their files, and stay stopped
    /// after a restart.
    Contradicted {
        /// The groups whose replicas have stopped.
        groups: Vec<GroupName>,
    },
    /// One of this node's background tasks has panicked. The node may still serve, but part of its work is
    /// left undone until it restarts.
    TaskFailed {
        /// The first task that has panicked.
        failure: TaskFailure,
    },
    /// This node's attempts to open its replicas of some groups have failed.
    CannotOpen {
        /// The groups whose replicas are not open.
        groups: Vec<GroupName>,
        /// The error of the first group.
        error: String,
    },
    /// Files that the next start needs are lost, and cannot be written again. The node keeps serving from
    /// memory, so take a backup before it stops.
    CannotRestart {
        /// The groups that need the files. The list is empty if the whole node needs one of them.
        groups: Vec<GroupName>,
        /// The first few files, each with its problem.
        detail: String,
    },
    /// A resource is running out. This alone does not make the node refuse requests.
    LowResource {
        /// The resource.
        resource: Resource,
        /// Its use and its limit.
        usage: Usage,
    },
    /// Some members are connected to this node, but this node cannot dial them at their recorded addresses.
    WrongAddress {
        /// The IDs of those members, sorted.
        nodes: Vec<u64>,
        /// The actual and the recorded address of the first one.
        detail: String,
    },
}

impl Reason {
    /// Returns the problems of a disk. `deadline` is the time that one operation may take.
    pub(crate) fn of_disk(disk: &DiskWatch, deadline: Duration) -> impl Iterator<Item = Self> {
        let stalled = disk
            .stalled(deadline)
            .map(|(operation, waited)| Self::DiskStalled {
                path: disk.path().to_owned(),
                operation,
                waited,
            });
        let low = match disk.level() {
            Some(level) if disk.lacks_bytes() => {
                let is_low = true;
                Some(Self::LowDiskSpace {
                    path: disk.path().to_owned(),
                    free: level.free,
                    needed: level.needed(is_low),
                })
            }
            _ => None,
        };
        stalled.into_iter().chain(low)
    }

    /// Returns a short, stable name for use in metrics and logs.
    pub const fn label(&self) -> &'static str {
        self.kind().label()
    }

    pub(crate) const fn kind(&self) -> SymptomKind {
        match self {
            Self::Starting { .. } => SymptomKind::Starting,
            Self::Stopping => SymptomKind::Stopping,
            Self::Excluded { .. } => SymptomKind::Excluded,
            Self::GroupFailed { .. } => SymptomKind::GroupFailed,
            Self::NoQuorum { .. } => SymptomKind::NoQuorum,
            Self::CatchingUp { .. } => SymptomKind::CatchingUp,
            Self::DiskStalled { .. } => SymptomKind::DiskStalled,
            Self::LowDiskSpace { .. } => SymptomKind::LowDiskSpace,
            Self::PeersLowOnSpace { .. } => SymptomKind::PeersLowOnSpace,
            Self::SnapshotFailed { .. } => SymptomKind::SnapshotFailed,
            Self::ReplicasDiffer { .. } => SymptomKind::ReplicasDiffer,
            Self::OtherCluster { .. } => SymptomKind::OtherCluster,
            Self::Restored => SymptomKind::Restored,
            Self::WrongClock { .. } => SymptomKind::WrongClock,
            Self::NoRoomForCopy { .. } => SymptomKind::NoRoomForCopy,
            Self::Contradicted { .. } => SymptomKind::Contradicted,
            Self::TaskFailed { .. } => SymptomKind::TaskFailed,
            Self::CannotOpen { .. } => SymptomKind::CannotOpen,
            Self::CannotRestart { .. } => SymptomKind::CannotRestart,
            Self::LowResource { resource, .. } => match resource {
                Resource::Inodes => SymptomKind::LowInodes,
                Resource::Memory => SymptomKind::LowMemory,
                Resource::Descriptors => SymptomKind::LowDescriptors,
            },
            Self::WrongAddress { .. } => SymptomKind::WrongAddress,
        }
    }

    /// Returns the groups that the reason names.
    pub(crate) fn groups(&self) -> &[GroupName] {
        match self {
            Self::GroupFailed { groups, .. }
            | Self::NoQuorum { groups, .. }
            | Self::CatchingUp { groups }
            | Self::Contradicted { groups }
            | Self::CannotOpen { groups, .. }
            | Self::CannotRestart { groups, .. }
            | Self::SnapshotFailed { groups, .. }
            | Self::NoRoomForCopy { groups, .. }
            | Self::ReplicasDiffer { groups, .. } => groups,
            _ => &[],
        }
    }

    /// Returns the error or the values behind the reason, or an empty string if there are none.
    pub(super) fn detail(&self) -> String {
        match self {
            Self::Starting { detail }
            | Self::Excluded { detail }
            | Self::CannotRestart { detail, .. }
            | Self::WrongAddress { detail, .. }
            | Self::ReplicasDiffer { detail, .. } => detail.clone(),
            Self::GroupFailed { error, .. }
            | Self::CannotOpen { error, .. }
            | Self::SnapshotFailed { error, .. } => error.clone(),
            Self::TaskFailed { failure } => failure.to_string(),
            Self::LowResource { resource, usage } => resource.amount(*usage),
            Self::WrongClock {
                difference,
                is_ahead,
            } => {
                let side = if *is_ahead { "ahead of" } else { "behind" };
                format!("{} {side} most nodes", approximately(*difference))
            }
            Self::NoRoomForCopy { missing, .. } => format!("{} MiB", missing.div_ceil(1 << 20)),
            _ => String::new(),
        }
    }

    /// Returns a few words that explain a failed request to `group`, if this reason explains it.
    pub(crate) fn cause_in(&self, group: &GroupName) -> Option<String> {
        let cause = match self {
            Self::DiskStalled { .. } => "this node's disk is stalled",
            Self::Excluded { .. } => "this node is out of the cluster",
            Self::OtherCluster { .. } => "the other members belong to another cluster",
            _ if self.groups().binary_search(group).is_err() => return None,
            Self::NoQuorum { unavailable, .. } if !unavailable.is_empty() => {
                return Some(format!(
                    "there is no quorum without {}",
                    nodes(unavailable.keys())
                ));
            }
            Self::NoQuorum { .. } => "there is no quorum",
            Self::CatchingUp { .. } => "this node is catching up",
            Self::GroupFailed { .. } => "the group has failed on this node",
            Self::Contradicted { .. } => {
                "this node's replica holds a history that the group has left"
            }
            _ => return None,
        };
        Some(cause.to_owned())
    }

    /// Returns whether this reason can make [`Health::is_ready`] return `false`.
    pub const fn affects_readiness(&self) -> bool {
        match self {
            Self::LowDiskSpace { .. }
            | Self::PeersLowOnSpace { .. }
            | Self::SnapshotFailed { .. }
            | Self::WrongClock { .. }
            | Self::NoRoomForCopy { .. }
            | Self::TaskFailed { .. }
            | Self::CannotRestart { .. }
            | Self::LowResource { .. }
            | Self::WrongAddress { .. }
            | Self::Restored => false,
            Self::ReplicasDiffer { is_outvoted, .. } => *is_outvoted,
            _ => true,
        }
    }

    /// Returns whether this reason can make [`Health::is_live`] return `false`. That is the case for a
    /// failed group or task, and for a disk that has been stalled for 60 s.
    pub fn affects_liveness(&self) -> bool {
        match self {
            Self::GroupFailed { .. } | Self::TaskFailed { .. } => true,
            Self::DiskStalled { waited, .. } => *waited >= DISK_STALL_MAX,
            _ => false,
        }
    }
}

impl Serialize for Reason {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut reason = serializer.serialize_struct("Reason", 2)?;
        reason.serialize_field("reason", self.label())?;
        reason.serialize_field("message", &self.to_string())?;
        reason.end()
    }
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Starting { detail } => write!(f, "the node is starting: {detail}"),
            Self::Stopping => f.write_str("the node is stopping"),
            Self::Excluded { detail } => write!(f, "the node is out of the cluster: {detail}"),
            Self::GroupFailed { groups, error } => {
                let groups = named(groups);
                write!(f, "{groups} failed ({error}); fix the cause and restart")
            }
            Self::NoQuorum {
                groups,
                unavailable,
            } => write_no_quorum(f, groups, unavailable),
            Self::CatchingUp { groups } => {
                write!(f, "the node is catching up in {}", named(groups))
            }
            Self::DiskStalled {
                path,
                operation,
                waited,
            } => write!(
                f,
                "the disk of {} has been trying to {operation} for {} s; see \
                 docs/runbook/hung-disk.md",
                path.display(),
                waited.as_secs()
            ),
            Self::LowDiskSpace { path, free, needed } => write!(
                f,
                "the disk of {} has {} MiB free and needs {} MiB; until then, groups that cannot \
                 commit without this node refuse new data; see docs/runbook/full-disk.md",
                path.display(),
                free >> 20,
                needed.div_ceil(1 << 20)
            ),
            Self::SnapshotFailed { groups, error } => write!(
                f,
                "{} cannot build a snapshot ({error}); the log grows until the cause is fixed",
                named(groups)
            ),
            Self::PeersLowOnSpace { nodes } => write!(
                f,
                "nodes {nodes:?} are low on disk space, so groups that need them refuse new data"
            ),
            Self::ReplicasDiffer { groups, detail, .. } => write!(
                f,
                "the replicas of {} differ ({detail}); see docs/replicas.md",
                named(groups)
            ),
            Self::OtherCluster { nodes } => write!(
                f,
                "nodes {nodes:?} of the member list belong to another cluster, so this node refuses \
                 requests; if they have the data that you want, stop this node and run `quicraft \
                 replace` on one of them; otherwise see docs/runbook/not-ready.md"
            ),
            Self::Restored => f.write_str(RESTORED),
            Self::Contradicted { groups } => write!(
                f,
                "the replica of {} has stopped, because {CONTRADICTED}",
                named(groups)
            ),
            Self::WrongClock { .. } => write!(
                f,
                "the node's clock is {}, so it may refuse valid certificates; correct the clock",
                self.detail()
            ),
            Self::NoRoomForCopy { groups, .. } => write!(
                f,
                "the disk needs {} more to copy or back up {}; see docs/runbook/full-disk.md",
                self.detail(),
                named(groups)
            ),
            Self::TaskFailed { failure } => {
                write!(
                    f,
                    "the background task {failure}; restart the node, and report this bug"
                )
            }
            Self::CannotOpen { groups, error } => write!(
                f,
                "the replica of {} is not open ({error}); see docs/runbook/not-ready.md",
                named(groups)
            ),
            Self::CannotRestart { detail, .. } => write!(
                f,
                "the node may be unable to restart, because {detail}; take a backup before it stops, and see \
                 docs/runbook/lost-files.md"
            ),
            Self::LowResource { resource, .. } => write!(
                f,
                "the node is running out of {resource} ({}); see docs/runbook/not-ready.md",
                self.detail()
            ),
            Self::WrongAddress { detail, .. } => write!(
                f,
                "{detail}; record the right one with `quicraft address`, or let UDP reach it there"
            ),
        }
    }
}

/// The failure of a replica that is [contradicted](Reason::Contradicted).
pub(crate) const CONTRADICTED: &str = "it has committed entries that its leader lacks, so it may hold \
    the only copy of some writes; save them before you replace it (see docs/restore-node.md)";

/// The text of [`Reason::Restored`].
const RESTORED: &str = "the node was restored from a copy, and does not vote until it has caught up; \
    run `quicraft forget` on the peers that refuse it; if a group has no majority without it, start \
    all other nodes and run `quicraft finish-restore` on it, which loses the writes that no connected \
    voter holds";

/// Writes the text of [`Reason::NoQuorum`].
fn write_no_quorum(
    f: &mut fmt::Formatter<'_>,
    groups: &[GroupName],
    unavailable: &BTreeMap<u64, String>,
) -> fmt::Result {
    write!(f, "there is no quorum in {}", named(groups))?;
    for (node, cause) in unavailable {
        write!(f, "; node {node}: {cause}")?;
    }
    f.write_str(
        "; check that the voters run, that UDP reaches them and that they accept this node \
         (docs/runbook/not-ready.md); as a last resort, if a majority of them is lost for good, see \
         docs/runbook/lost-majority.md, which can lose writes",
    )
}

/// Formats IDs as `node 1` or `nodes 1, 2`.
pub(crate) fn nodes<'a>(ids: impl IntoIterator<Item = &'a u64>) -> String {
    let ids: Vec<_> = ids.into_iter().map(u64::to_string).collect();
    let noun = if ids.len() == 1 { "node" } else { "nodes" };
    format!("{noun} {}", ids.join(", "))
}

/// Names the first few of `groups`, and counts the rest.
pub(crate) fn named(groups: &[GroupName]) -> String {
    let names: Vec<_> = groups
        .iter()
        .take(GROUPS_NAMED_MAX)
        .map(ToString::to_string)
        .collect();
    let names = names.join(", ");
    if groups.len() == 1 {
        format!("group {names}")
    } else if groups.len() <= GROUPS_NAMED_MAX {
        format!("groups {names}")
    } else {
        format!(
            "groups {names} and {} more",
            groups.len() - GROUPS_NAMED_MAX
        )
    }
}

/// The error of [`RaftManager::check_space`](crate::RaftManager::check_space): a voter of the
/// group has less free disk space than its reserve, and the other voters cannot commit without it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "group {group} refuses new data, because {node} is low on disk space and the available voters \
     with space are not a majority; delete data or enlarge the disk (see docs/runbook/full-disk.md)"
)]
#[non_exhaustive]
pub struct LowDiskSpace {
    /// The group's name.
    pub group: GroupName,
    /// A voter that is low on space.
    pub node: NodeAt,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn health(reason: Reason) -> (bool, bool) {
        let health = Health {
            reasons: vec![reason],
            ..Health::default()
        };
        (health.is_ready(), health.is_live())
    }

    #[test]
    fn stalled_disk_fails_liveness_only_at_the_limit() {
        let stalled = |waited| Reason::DiskStalled {
            path: "log".into(),
            operation: "write the log",
            waited,
        };
        let almost = DISK_STALL_MAX - Duration::from_nanos(1);
        assert_eq!(health(stalled(almost)), (false, true));
        assert_eq!(health(stalled(DISK_STALL_MAX)), (false, false));
    }

    #[test]
    fn long_list_of_groups_is_counted() {
        let groups = ["a", "b", "c", "d"].map(|name| GroupName::parse(name).unwrap());
        assert_eq!(named(&groups[..1]), "group a");
        assert_eq!(named(&groups[..3]), "groups a, b, c");
        assert_eq!(named(&groups), "groups a, b, c and 1 more");
    }

    #[test]
    fn wrong_clock_is_described_and_fails_no_probe() {
        let reason = Reason::WrongClock {
            difference: Duration::from_secs(1_200),
            is_ahead: false,
        };
        assert_eq!(reason.label(), "wrong_clock");
        assert_eq!(reason.detail(), "20 minutes behind most nodes");
        assert_eq!(health(reason), (true, true));
    }
}
