//! The node status that `GET /status` returns.

use std::collections::BTreeSet;
use std::time::Duration;

use openraft::ServerState;
use openraft::async_runtime::WatchReceiver as _;
use serde::Serialize;

use super::groups::KvGroup;
use super::host::KvHost;
use super::store::StoreError;

/// Converts a duration to milliseconds, saturating at `u64::MAX`.
pub(crate) fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

/// The status of the link to one peer. The code that owns the transport fills it in.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct LinkStatus {
    /// The peer's node ID.
    pub peer: u64,
    /// Whether the link is currently up.
    pub connected: bool,
    /// `up`, `dialling`, `down`, or `parked` (backing off after a fatal refusal).
    pub state: &'static str,
    /// The time spent in the current state, in milliseconds.
    pub since_ms: u64,
    /// The measured round-trip time, in microseconds.
    pub rtt_us: Option<u64>,
    /// The peer's boot ID as 32 hexadecimal digits, because JSON parsers would round a number this
    /// large.
    pub boot: Option<String>,
    /// The number of times that the peer has started.
    pub epoch: Option<u64>,
    /// The `kv` release that the peer runs, or ran when it was last seen.
    pub release: Option<u64>,
    /// The number of bytes sent on this link.
    pub bytes_sent: u64,
    /// The number of bytes received on this link.
    pub bytes_received: u64,
    /// The ID of the node that dialled.
    pub dialled_by: Option<u64>,
    /// The link's ID as 32 hexadecimal digits. Both ends report the same value.
    pub link_id: Option<String>,
    /// The number of live, authenticated connections to this peer, excluding draining ones.
    pub links: u32,
    /// The number of superseded connections that are still finishing their calls.
    pub draining: usize,
    /// The peak number of live, authenticated connections to this peer.
    pub links_max: u32,
    /// The number of calls, requests and transfers in flight to this peer.
    pub in_flight: usize,
    /// The number of streams that the peer has open, including idle ones kept for the next call.
    pub peer_streams: usize,
    /// The number of the peer's open streams that carry a group's appends.
    pub peer_sessions: usize,
    /// The number of links established with this peer since the node started.
    pub links_total: u64,
    /// The time taken to establish this link after the node started or lost the previous link, in
    /// milliseconds.
    pub established_in_ms: Option<u64>,
    /// The time from the first handshake packet to admission, in milliseconds.
    pub handshake_ms: Option<u64>,
    /// The number of liveness probes from the peer. It sends one when another process connects to
    /// it with this node's ID.
    pub probes: u64,
    /// The serial number of the certificate that the peer presented on this link.
    pub certificate: Option<String>,
    /// The CA that issued the peer's certificate.
    pub issuer: Option<String>,
    /// The expiry time of the peer's certificate, in Unix seconds.
    pub certificate_ends: Option<u64>,
    /// The reason why the last link closed or the last dial failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_problem: Option<String>,
    /// A description of a log entry that one end cannot decode because it runs an older release.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub undecodable: Option<String>,
    /// The close code of the last connection, if either end sent one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_code: Option<&'static str>,
}

impl LinkStatus {
    /// Creates a status for `peer` with all other fields at their defaults.
    pub fn new(peer: u64) -> Self {
        Self {
            peer,
            ..Self::default()
        }
    }
}

/// The number of QUIC handshakes since the node started, including failed ones.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct HandshakeStatus {
    /// Outgoing handshakes.
    pub dialled: u64,
    /// Incoming handshakes.
    pub accepted: u64,
}

/// The credentials that this node presents to its peers.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct CredentialStatus {
    /// The number of times that credentials were loaded: at startup, when the node starts watching
    /// the files, and after each change.
    pub generation: u64,
    /// The serial number of the node's certificate.
    pub certificate: String,
    /// The expiry time of the node's certificate, in Unix seconds.
    pub ends: u64,
}

/// The progress of an upgrade.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct ReleaseStatus {
    /// The release of this node.
    pub own: u64,
    /// The lowest release that any node runs, or `None` until all nodes have been seen. An upgrade
    /// is complete when this is the new release.
    pub lowest: Option<u64>,
}

/// The outcomes of a drill's echo calls since the node started.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct CallStatus {
    /// The number of calls whose body came back unchanged.
    pub answered: u64,
    /// The number of calls that failed.
    pub failed: u64,
    /// The highest latency of a successful call, in milliseconds.
    pub slowest_ms: u64,
    /// The error of the most recent failed call.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_failure: Option<String>,
}

/// The status of the transport. The code that owns the transport fills it in.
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
    /// The outcomes of a drill's echo calls.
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

/// The status of a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct NodeStatus {
    /// The cluster's name.
    pub cluster: String,
    /// The node's ID.
    pub node: u64,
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
    /// The outcomes of a drill's echo calls.
    pub calls: CallStatus,
    /// The number of live tasks in the process, including the one serving this request. It excludes
    /// the tasks for peers' open streams and for heartbeats to followers.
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
    /// The number of appends, summed over all groups.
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
    /// The leader's node ID, if known.
    pub leader: Option<u64>,
    /// The index of the last entry in the log.
    pub last_log: Option<u64>,
    /// The index up to which this node knows entries to be committed.
    pub committed: Option<u64>,
    /// The last applied index. `digest` corresponds to exactly this index.
    pub applied: Option<u64>,
    /// The digest over everything up to `applied`, in hexadecimal.
    pub digest: String,
    /// The index of the current snapshot.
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

    fn of(host: &KvHost, group: u64, open: &KvGroup) -> Result<Self, StoreError> {
        // Clone immediately, because holding the borrowed value blocks the group.
        let metrics = open.raft().metrics().borrow_watched().clone();
        let state = host.store().state(group)?;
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
            leader: metrics.current_leader,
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
    /// Collects the node's current status, with `network` as the status of the transport. The task
    /// count is 0 outside a tokio runtime.
    ///
    /// # Errors
    ///
    /// Returns a [`StoreError`] if a group's state cannot be read.
    pub fn of(host: &KvHost, network: NetworkStatus) -> Result<Self, StoreError> {
        let open = host.groups();
        // Until the cluster state is known, show the configured groups as absent.
        let wanted = host.config().groups;
        let count = host.family().map_or(wanted, |all| u64::from(all.shards()));
        let groups = (0..count).map(|group| match open.get(&group) {
            Some(open) => GroupStatus::of(host, group, open),
            None => Ok(GroupStatus::absent(group)),
        });
        let stats = host.store().stats();
        let runtime = tokio::runtime::Handle::try_current();
        // Each stream has a task. Exclude them, because their number varies with the peer's past
        // concurrency and the groups that it wrote to recently.
        let streams = network.links.iter().map(|link| link.peer_streams);
        let streams: usize = streams.sum();
        // Each follower also has one heartbeat task, however many groups this node leads.
        Ok(Self {
            cluster: host.config().cluster.clone(),
            node: host.config().node,
            groups: groups.collect::<Result<_, _>>()?,
            links: network.links,
            handshakes: network.handshakes,
            credentials: network.credentials,
            release: network.release,
            calls: network.calls,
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

/// Returns the peers that get heartbeats from this node because they follow it in at least one
/// group.
fn followers(host: &KvHost) -> BTreeSet<u64> {
    let own = host.config().node;
    let groups = host.manager().group_status().into_iter();
    let led = groups.filter(|group| group.leader == Some(own));
    let members = led.flat_map(|group| group.voters.into_iter().chain(group.learners));
    members.filter(|&member| member != own).collect()
}
