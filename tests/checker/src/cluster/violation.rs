//! The invariant violations that the cluster checker reports.

use std::fmt;
use std::time::Duration;

use super::observation::{LogId, Vote};

/// The record of a committed entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Settled {
    /// The entry's log ID.
    pub id: LogId,
    /// The hash of the entry's payload, if the entry was observed in a log.
    pub payload: Option<u64>,
    /// The node that first reported the entry as committed.
    pub by: u64,
    /// Every leader with this vote or a greater one must have the entry.
    pub under: Vote,
}

/// A log position that never decreases while a node is running.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mark {
    /// The last entry that the node may apply.
    Committed,
    /// The last entry applied to the state machine.
    Applied,
    /// The last entry in the newest snapshot.
    Snapshot,
    /// The last entry purged from the log.
    Purged,
}

impl fmt::Display for Mark {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Committed => "committed",
            Self::Applied => "applied",
            Self::Snapshot => "snapshot",
            Self::Purged => "purged",
        })
    }
}

/// A violation of one of the cluster's invariants.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Violation {
    /// A node continued to lead in its previous term after a restart.
    #[error("group {group}: node {node} continued to lead in term {term} after a restart")]
    LedOn {
        /// The group.
        group: u64,
        /// The node.
        node: u64,
        /// The term.
        term: u64,
    },
    /// Log matching: two entries have the same ID but different payloads.
    #[error("group {group}: entry {id} is not the same on node {first} and on node {second}")]
    EntryDiffers {
        /// The group.
        group: u64,
        /// The entry.
        id: LogId,
        /// The node on which the entry was first observed.
        first: u64,
        /// The node that has a different payload.
        second: u64,
    },
    /// Log matching: an entry has different predecessors on two nodes.
    #[error("group {group}: entry {id} follows {was} on node {first} and {now} on node {second}")]
    PastDiffers {
        /// The group.
        group: u64,
        /// The entry.
        id: LogId,
        /// The node on which the entry was first observed.
        first: u64,
        /// The predecessor on the first node.
        was: LogId,
        /// The node that has a different predecessor.
        second: u64,
        /// The predecessor on the second node.
        now: LogId,
    },
    /// A log has a gap, or an earlier leader's entry follows a later leader's.
    #[error("group {group}: in the log of node {node}, {id} follows {previous}")]
    LogUnordered {
        /// The group.
        group: u64,
        /// The node.
        node: u64,
        /// The preceding entry.
        previous: LogId,
        /// The entry.
        id: LogId,
    },
    /// Leader completeness: a leader lacks an entry that was committed before it was elected.
    #[error(
        "group {group}: node {node} leads in term {term} without entry {} that node {} knew to be \
         committed; it holds {}",
        settled.id, settled.by, shown(*holds)
    )]
    LeaderLacks {
        /// The group.
        group: u64,
        /// The leader.
        node: u64,
        /// The leader's term.
        term: u64,
        /// The missing entry.
        settled: Settled,
        /// The leader's entry at that index, or its last entry if its log is shorter.
        holds: Option<LogId>,
    },
    /// Two different entries were committed or applied at the same index.
    #[error(
        "group {group} index {}: node {} knew {} to be committed, but node {node} has {now}",
        now.index, was.by, was.id
    )]
    CommittedChanged {
        /// The group.
        group: u64,
        /// The node that reports the conflicting entry.
        node: u64,
        /// The entry that was committed first.
        was: Settled,
        /// The conflicting entry.
        now: LogId,
    },
    /// A running node lost an entry that it knew to be committed.
    #[error("group {group}: node {node} dropped the committed entry {}; it holds {}", was.id, shown(*now))]
    CommittedDropped {
        /// The group.
        group: u64,
        /// The node.
        node: u64,
        /// The committed entry.
        was: Settled,
        /// The entry that the log now has at that index.
        now: Option<LogId>,
    },
    /// A node applied an entry that it did not know to be committed.
    #[error("group {group}: node {node} applied {applied}, but only {committed} is committed")]
    AppliedUncommitted {
        /// The group.
        group: u64,
        /// The node.
        node: u64,
        /// The last applied entry.
        applied: LogId,
        /// The last entry that the node knew to be committed.
        committed: LogId,
    },
    /// Two nodes applied the same entries but have different states.
    #[error("group {group}: at {applied} nodes {first} and {second} hold different states")]
    StateDiffers {
        /// The group.
        group: u64,
        /// The last entry that both had applied.
        applied: LogId,
        /// The node whose state was observed first.
        first: u64,
        /// The node that has a different state.
        second: u64,
    },
    /// One of a running node's marks decreased.
    #[error("group {group}: {mark} of node {node} went from {was} back to {}", shown(*now))]
    WentBack {
        /// The group.
        group: u64,
        /// The node.
        node: u64,
        /// The mark that decreased.
        mark: Mark,
        /// The previous position.
        was: LogId,
        /// The current position.
        now: Option<LogId>,
    },
    /// A running node's term decreased.
    #[error("group {group}: the term of node {node} went from {was} back to {now}")]
    TermWentBack {
        /// The group.
        group: u64,
        /// The node.
        node: u64,
        /// The previous term.
        was: u64,
        /// The current term.
        now: u64,
    },
    /// A vote decreased, or moved to another node when it must not. This applies to the in-memory
    /// vote while the node runs, and to the saved vote at all times.
    #[error(
        "group {group}: the {} of node {node} went from {was} to {}",
        if *saved { "saved vote" } else { "vote" },
        now.map_or_else(|| "none".to_owned(), |now| now.to_string())
    )]
    VoteWentBack {
        /// The group.
        group: u64,
        /// The node.
        node: u64,
        /// Whether this is the vote on disk.
        saved: bool,
        /// The previous vote.
        was: Vote,
        /// The current vote.
        now: Option<Vote>,
    },
    /// One end had more than one link for longer than the grace period.
    #[error("node {node} has had {links} links to node {peer} for {lasted:?}")]
    TwoLinks {
        /// The node that has the links.
        node: u64,
        /// The peer.
        peer: u64,
        /// The number of links.
        links: u32,
        /// How long the node has had more than one link.
        lasted: Duration,
    },
    /// The two ends used different connections as their link for longer than the grace period.
    #[error("nodes {first} and {second} have disagreed on their link for {lasted:?}")]
    LinksDiffer {
        /// The smaller node ID.
        first: u64,
        /// The greater node ID.
        second: u64,
        /// How long the ends have disagreed.
        lasted: Duration,
    },
    /// One end had links to two incarnations of the same peer.
    #[error("node {node} has links to two incarnations of node {peer}: {first:x} and {second:x}")]
    TwoIncarnations {
        /// The node that has the links.
        node: u64,
        /// The peer.
        peer: u64,
        /// The boot ID of one incarnation.
        first: u128,
        /// The boot ID of the other incarnation.
        second: u128,
    },
    /// A node accepted a link to an earlier epoch of a peer after having a link to a later one.
    #[error("node {node} has a link to epoch {now} of node {peer}, after one to epoch {was}")]
    StaleEpoch {
        /// The node that has the link.
        node: u64,
        /// The peer.
        peer: u64,
        /// The highest epoch that the node had a link to.
        was: u64,
        /// The epoch of the current link.
        now: u64,
    },
    /// A node holds more of a resource than its bound allows.
    #[error(
        "node {node} holds {value} {what}; at most {at_most} are allowed{}",
        if *at_rest { " at rest" } else { "" }
    )]
    CountExceeded {
        /// The node.
        node: u64,
        /// The name of the resource.
        what: &'static str,
        /// The amount held.
        value: u64,
        /// The bound.
        at_most: u64,
        /// Whether this is the bound for a cluster at rest.
        at_rest: bool,
    },
    /// Liveness: with no fault active, a group had no leader that a majority of its voters follow.
    #[error("group {group} has had no leader for {lasted:?} with no fault active")]
    NoLeader {
        /// The group.
        group: u64,
        /// How long the group has had no leader.
        lasted: Duration,
    },
    /// At the end of the run, two nodes had applied different entries or had different states.
    #[error(
        "group {group} has not converged: node {first} applied {} and node {second} {}",
        shown(*first_applied), shown(*second_applied)
    )]
    NotConverged {
        /// The group.
        group: u64,
        /// The node with the smallest ID.
        first: u64,
        /// The last entry that the first node applied.
        first_applied: Option<LogId>,
        /// A node that differs from the first.
        second: u64,
        /// The last entry that the second node applied.
        second_applied: Option<LogId>,
    },
}

fn shown(id: Option<LogId>) -> String {
    id.map_or_else(|| "nothing".to_owned(), |id| id.to_string())
}
