//! The plain data that an adapter reports after every step.
//!
//! An adapter leaves any field that it cannot observe at its default (`None`, empty or 0). Checks
//! that need the field are then skipped.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

/// The observable state of a cluster at one instant.
///
/// # Order of observation
///
/// If other tasks can run while an observation is collected, read the lagging parts first:
///
/// 1. The state machine: [`applied`](GroupView::applied) and [`digest`](GroupView::digest)
///    together.
/// 2. The log.
/// 3. The metrics. [`committed`](GroupView::committed), [`vote`](GroupView::vote),
///    [`leads`](GroupView::leads) and [`last_log`](GroupView::last_log) must all come from the same
///    metrics value.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Observation {
    /// The time since the start of the run. It never decreases.
    pub at: Duration,
    /// The time since which no fault has been active and all expected nodes have been running.
    /// `None` while a fault is active.
    pub healed_since: Option<Duration>,
    /// The running nodes, each listed once. Nodes that are down or could not be queried are
    /// omitted.
    pub nodes: Vec<NodeView>,
}

impl Observation {
    /// Returns whether `group` has a leader that a majority of its voters follow.
    pub fn is_led(&self, group: u64) -> bool {
        let views = self.nodes.iter().flat_map(|node| {
            let of_group = node.groups.iter().filter(|view| view.group == group);
            of_group.map(|view| (node.node, view))
        });
        let views: Vec<_> = views.collect();
        let leads = |&(leader, leading): &(u64, &GroupView)| {
            let voters = &leading.voters;
            let follow = views.iter().filter(|(node, view)| {
                (voters.is_empty() || voters.contains(node))
                    && view.term == leading.term
                    && view.vote.is_none_or(|vote| vote.node == leader)
            });
            let all = if voters.is_empty() {
                views.len()
            } else {
                voters.len()
            };
            leading.leads && 2 * follow.count() > all
        };
        views.iter().any(leads)
    }

    /// Returns whether every group reported by any node has such a leader.
    pub fn all_led(&self) -> bool {
        let groups = self.nodes.iter().flat_map(|node| &node.groups);
        let groups: BTreeSet<_> = groups.map(|view| view.group).collect();
        groups.into_iter().all(|group| self.is_led(group))
    }
}

/// The state of one running node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeView {
    /// The node ID.
    pub node: u64,
    /// The boot ID, which is different for each start of the node.
    pub boot: u128,
    /// The number of the node's disk. It changes when the disk is lost or wiped, so that the
    /// checker no longer expects the old contents. Leave it at 0 if disks are never replaced.
    pub disk: u64,
    /// The node's groups.
    pub groups: Vec<GroupView>,
    /// The node's link ends, at most one per peer.
    pub ends: Vec<EndView>,
    /// The resources that the node holds, such as tasks, streams and buffered bytes.
    pub counts: Vec<Count>,
}

/// A log ID: the leader that proposed an entry, and the entry's index.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LogId {
    /// The term of the leader that proposed the entry.
    pub term: u64,
    /// The ID of that leader.
    pub leader: u64,
    /// The index in the log.
    pub index: u64,
}

impl fmt::Display for LogId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}.{}", self.term, self.leader, self.index)
    }
}

/// A vote, which is a node's logical time. Votes are ordered as openraft orders them by default.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Vote {
    /// The term.
    pub term: u64,
    /// The node that was voted for.
    pub node: u64,
    /// Whether a quorum is known to have granted it.
    pub committed: bool,
}

impl fmt::Display for Vote {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let committed = if self.committed {
            "granted"
        } else {
            "requested"
        };
        write!(f, "{}-{} ({committed})", self.term, self.node)
    }
}

/// The state of one group on one node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupView {
    /// The group ID.
    pub group: u64,
    /// The number of the disk that stores the group. It changes when the node deletes the group's
    /// data, for example after leaving the group.
    pub disk: u64,
    /// A number that changes when a running node stops the group and starts it again from its disk.
    /// As in a crash, the group then forgets a term or a vote that it had not saved yet.
    pub opening: u64,
    /// The current term.
    pub term: u64,
    /// The node's in-memory vote.
    pub vote: Option<Vote>,
    /// The vote that would survive a power failure now.
    pub saved_vote: Option<Vote>,
    /// Whether the node considers itself the leader.
    pub leads: bool,
    /// The voters as known to this node. A removed node may still report the group. If this is
    /// empty, every node that reports the group counts as a voter.
    pub voters: BTreeSet<u64>,
    /// The last log entry according to the node's metrics.
    pub last_log: Option<LogId>,
    /// The last entry that this node may apply (openraft's `local_committed`).
    pub committed: Option<LogId>,
    /// The last entry applied to the state machine.
    pub applied: Option<LogId>,
    /// The last entry in the newest snapshot.
    pub snapshot: Option<LogId>,
    /// The last entry purged from the log.
    pub purged: Option<LogId>,
    /// The part of the log that changed since the last observation. The first report of an
    /// incarnation covers the whole log. Until then, the log counts as unknown.
    pub log: Option<LogView>,
    /// The hash of the state machine at `applied`. It is equal on nodes that applied the same
    /// entries.
    pub digest: Option<u64>,
}

/// A suffix of a log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LogView {
    /// The index from which `entries` replaces the log. Earlier reports of lower indexes remain
    /// valid.
    pub from: u64,
    /// The entries from that index on, in order and without gaps.
    pub entries: Vec<EntryView>,
}

/// One entry of a log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct EntryView {
    /// The entry's log ID.
    pub id: LogId,
    /// The hash of the entry's payload.
    pub payload: u64,
}

/// One end of a link: a node's view of one peer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EndView {
    /// The peer's node ID.
    pub peer: u64,
    /// The number of adopted connections that are not draining. It should be 0 or 1.
    pub links: u32,
    /// The number of draining connections.
    pub draining: u32,
    /// The link ID that both ends share, if there is a link.
    pub link: Option<u128>,
    /// The peer's boot ID on the link.
    pub peer_boot: Option<u128>,
    /// The peer's epoch on the link, or 0 if the peer does not store one.
    pub peer_epoch: Option<u64>,
    /// The peer's boot IDs on all adopted connections that are not draining. This may be left empty
    /// if the adapter can only see one.
    pub boots: Vec<u128>,
}

/// The amount of a resource that a node holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Count {
    /// The name of the resource, as used in a [`CountBound`](super::CountBound).
    pub what: &'static str,
    /// The amount.
    pub value: u64,
}
