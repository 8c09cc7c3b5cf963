//! The node status that `GET /status` returns.

use std::collections::BTreeSet;

use openraft::ServerState;
use openraft::async_runtime::WatchReceiver as _;
pub use quicraft_admin::links::{LinkStatus, ReleaseStatus};
pub(crate) use quicraft_admin::millis;
use quicraft_manager::health::{Health, Reason};
use serde::Serialize;

use super::groups::KvGroup;
use super::host::KvHost;
use super::store::StoreError;

/// The number of QUIC handshakes since the node started, including failed ones.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct HandshakeStatus {
    /// The number of handshakes that this node initiated.
    pub dialled: u64,
    /// The number of handshakes that other nodes initiated.
    pub accepted: u64,
}

/// The credentials that this node presents to its peers.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct CredentialStatus {
    /// The number of times that the node has loaded its credentials. It loads them at startup,
    /// again when it starts watching the files, and after each change to the files.
    pub generation: u64,
    /// The serial number of the node's certificate.
    pub certificate: String,
    /// The expiry time of the node's certificate, in Unix seconds.
    pub ends: u64,
}

/// Statistics on the echo calls that this node has sent since it started. Echo calls are only used
/// in fault-injection tests.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct CallStatus {
    /// The number of successful calls, in which the response was identical to the request.
    pub answered: u64,
    /// The number of calls that failed.
    pub failed: u64,
    /// The highest latency of a successful call, in milliseconds.
    pub slowest_ms: u64,
    /// The error of the most recent failed call.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_failure: Option<String>,
}

/// The status of this node's transport, including its links and credentials.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct NetworkStatus {
    /// The status of the link to each peer.
    pub links: Vec<LinkStatus>,
    /// The handshake counts, summed over all peers.
    pub handshakes: HandshakeStatus,
    /// The credentials that this node presents.
    pub credentials: CredentialStatus,
    /// This node's release and the lowest release in the cluster.
    pub release: ReleaseStatus,
    /// Statistics on the echo calls that this node sends during fault-injection tests.
    pub calls: CallStatus,
}

impl NetworkStatus {
    /// Creates a status with the given links and all other fields at their defaults.
    pub fn new(links: Vec<LinkStatus>) -> Self {
        Self {
            links,
            ..Self::default()
        }
    }
}

/// One reason in the node's health report.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct HealthReason {
    /// The stable name of the reason, such as `no_quorum`.
    pub reason: &'static str,
    /// A description for an operator.
    pub message: String,
}

impl HealthReason {
    pub(crate) fn new(reason: &Reason) -> Self {
        Self {
            reason: reason.label(),
            message: reason.to_string(),
        }
    }
}

/// The status of a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct NodeStatus {
    /// The cluster's name.
    pub cluster: String,
    /// The node's ID.
    pub node: u64,
    /// Whether the node can serve clients, as `/readyz` reports it.
    pub ready: bool,
    /// Everything that keeps the node from serving normally.
    pub reasons: Vec<HealthReason>,
    /// The status of each shard group, ordered by group ID.
    pub groups: Vec<GroupStatus>,
    /// The status of the link to each peer.
    pub links: Vec<LinkStatus>,
    /// The handshake counts, summed over all peers.
    pub handshakes: HandshakeStatus,
    /// The credentials that this node presents.
    pub credentials: CredentialStatus,
    /// This node's release and the lowest release in the cluster.
    pub release: ReleaseStatus,
    /// Statistics on the echo calls that this node sends during fault-injection tests.
    pub calls: CallStatus,
    /// The number of tokio tasks running in the process, including the task that serves this
    /// request. Tasks that serve the streams of peers or send heartbeats to followers are not
    /// counted.
    pub tasks: usize,
    /// The store's write counters.
    pub store: StoreStatus,
}

/// The store's counters since the node started.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct StoreStatus {
    /// The number of commits with an fsync.
    pub synced_commits: u64,
    /// The number of commits without an fsync.
    pub unsynced_commits: u64,
    /// The number of times that entries were appended to a log, summed over all groups.
    pub appends: u64,
}

/// The status of a group on this node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct GroupStatus {
    /// The group ID.
    pub group: u64,
    /// This node's role: `leader`, `follower`, `candidate`, `learner`, `shutdown`, or `absent` if
    /// the group does not run here.
    pub state: &'static str,
    /// The Raft term.
    pub term: u64,
    /// The leader's node ID, if it is known and there is recent evidence that it has a quorum.
    pub leader: Option<u64>,
    /// The index of the last entry in the log.
    pub last_log: Option<u64>,
    /// The index up to which this node knows entries to be committed.
    pub committed: Option<u64>,
    /// The index of the last applied entry. The `digest` field describes the state at exactly this
    /// index.
    pub applied: Option<u64>,
    /// A hash of all entries up to and including the last applied entry, in hexadecimal.
    pub digest: String,
    /// The index of the last entry that the current snapshot includes.
    pub snapshot: Option<u64>,
    /// The index up to which the log was purged.
    pub purged: Option<u64>,
    /// The reason why the group stopped. Omitted while the group is running.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stopped: Option<String>,
}

impl GroupStatus {
    const fn absent(group: u64) -> Self {
        Self {
            group,
            state: "absent",
            term: 0,
            leader: None,
            last_log: None,
            committed: None,
            applied: None,
            digest: String::new(),
            snapshot: None,
            purged: None,
            stopped: None,
        }
    }

    fn of(host: &KvHost, group: u64, open: &KvGroup, health: &Health) -> Result<Self, StoreError> {
        // Clone immediately, because holding the borrowed value blocks the group.
        let metrics = open.raft().metrics().borrow_watched().clone();
        let state = host.store().state(group)?;
        let is_leaderless = health
            .groups_without_leader
            .binary_search(open.name())
            .is_ok();
        Ok(Self {
            group,
            state: match metrics.state {
                ServerState::Leader => "leader",
                ServerState::Follower => "follower",
                ServerState::Candidate => "candidate",
                ServerState::Learner => "learner",
                ServerState::Shutdown => "shutdown",
            },
            term: metrics.current_term,
            leader: if is_leaderless {
                None
            } else {
                metrics.current_leader
            },
            last_log: metrics.last_log_index,
            committed: metrics.local_committed.map(|id| id.index),
            applied: state.applied.map(|id| id.index),
            digest: blake3::Hash::from_bytes(state.digest).to_hex().to_string(),
            snapshot: metrics.snapshot.map(|id| id.index),
            purged: metrics.purged.map(|id| id.index),
            stopped: metrics.running_state.err().map(|error| error.to_string()),
        })
    }
}

impl NodeStatus {
    /// Collects the node's current status. The caller supplies the status of the transport in
    /// `network`. If this is called outside a tokio runtime, the number of tasks is reported as 0.
    ///
    /// # Errors
    ///
    /// Returns a [`StoreError`] if a group's state cannot be read.
    pub fn of(host: &KvHost, network: NetworkStatus) -> Result<Self, StoreError> {
        let open = host.groups();
        let health = host.manager().health();
        let count = match host.family() {
            Some(family) => u64::from(family.shards()),
            // Until the cluster state is known, show the configured groups as absent.
            None => host.config().groups,
        };
        let groups = (0..count).map(|group| match open.get(&group) {
            Some(open) => GroupStatus::of(host, group, open, &health),
            None => Ok(GroupStatus::absent(group)),
        });
        let stats = host.store().stats();
        let runtime = tokio::runtime::Handle::try_current();
        // Exclude the tasks that serve the streams of peers, one per stream. Their number depends
        // on each peer's past concurrency and on the groups that the peer wrote to recently.
        let streams: usize = network.links.iter().map(|link| link.peer_streams).sum();
        Ok(Self {
            cluster: host.config().cluster.clone(),
            node: host.config().node,
            ready: health.is_ready() && !host.is_stopping(),
            reasons: health.reasons.iter().map(HealthReason::new).collect(),
            groups: groups.collect::<Result<_, _>>()?,
            links: network.links,
            handshakes: network.handshakes,
            credentials: network.credentials,
            release: network.release,
            calls: network.calls,
            // Also exclude the heartbeat tasks. There is one per follower node, however many groups
            // this node leads.
            tasks: runtime
                .map_or(0, |runtime| runtime.metrics().num_alive_tasks())
                .saturating_sub(streams + followers(host).len()),
            store: StoreStatus {
                synced_commits: stats.synced_commits,
                unsynced_commits: stats.unsynced_commits,
                appends: stats.appends,
            },
        })
    }
}

/// Returns the IDs of the other members of all groups that this node leads. This node sends
/// heartbeats to each of them.
fn followers(host: &KvHost) -> BTreeSet<u64> {
    let own = host.config().node;
    host.manager()
        .group_status()
        .into_iter()
        .filter(|group| group.leader == Some(own))
        .flat_map(|group| group.voters.into_iter().chain(group.learners))
        .filter(|&member| member != own)
        .collect()
}
