//! The rejoin rule: a pure definition of what a node may do in a group that it rejoins.
//!
//! A node that left a group has deleted its log and its vote, but older memberships still rely on
//! both. Those memberships appear in the log that the node receives again, and are still in effect
//! on members that have been partitioned since. The node is effectively a new member with an old
//! ID, and must not be mistaken for the old member.
//!
//! The node's *floor* is an entry that the leader had, confirmed by a majority, when the node
//! rejoined. The entry that removed the node precedes the floor, so any node that has the floor
//! entry, or has become leader since, knows that the old member is gone. Until its log reaches the
//! floor, the node follows no earlier leader, votes only for candidates that have the floor entry,
//! and starts no elections.
//!
//! The refused votes are never needed. Any membership that includes the new member comes after the
//! floor, and a majority of its voters have the floor entry.

/// The entry that a rejoined node must have before it acts as an ordinary member.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Floor<T, L> {
    /// The leader ID under which the entry was appended.
    pub(crate) leader: T,
    /// The entry's log ID.
    pub(crate) entry: L,
}

/// The rejoin state of a node in a group.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Standing<T, L> {
    /// The node is an ordinary member: it never left, or its log has reached the floor.
    Whole,
    /// The node has rejoined and does not know its floor yet.
    Unknown,
    /// The node has rejoined and its log has not reached the floor yet.
    Below(Floor<T, L>),
}

impl<T: Ord, L: Ord> Standing<T, L> {
    /// Returns the state at startup, given the `last` log entry. `left` is `None` if the node never
    /// left the group, and otherwise holds the stored floor, if there is one.
    pub(crate) fn at_start(left: Option<Option<Floor<T, L>>>, last: Option<&L>) -> Self {
        match left {
            None => Self::Whole,
            Some(None) => Self::Unknown,
            Some(Some(floor)) => Self::Below(floor).at(last),
        }
    }

    /// Returns the updated state for a log that ends with `last`.
    pub(crate) fn at(self, last: Option<&L>) -> Self {
        match self {
            Self::Below(floor) if last.is_some_and(|last| *last >= floor.entry) => Self::Whole,
            standing => standing,
        }
    }

    /// Returns whether the node may follow `leader`.
    pub(crate) fn follows(&self, leader: &T) -> bool {
        match self {
            Self::Whole => true,
            Self::Unknown => false,
            Self::Below(floor) => *leader >= floor.leader,
        }
    }

    /// Returns whether the node may vote for a candidate whose log ends with `last`.
    pub(crate) fn votes_for(&self, last: Option<&L>) -> bool {
        match self {
            Self::Whole => true,
            Self::Unknown => false,
            Self::Below(floor) => last.is_some_and(|last| *last >= floor.entry),
        }
    }

    /// Returns whether the node may start an election.
    pub(crate) const fn campaigns(&self) -> bool {
        matches!(self, Self::Whole)
    }
}
