//! The rejoin rule, which defines what a node may do in a group that it left and has rejoined. This
//! module does no I/O.
//!
//! A node that left a group has deleted its log and its vote, but older memberships still rely on
//! both. Those memberships appear in the log that the node receives again, and are still in effect
//! on members that have been partitioned since then. The node is effectively a new member with an
//! old ID, and must not be mistaken for the old member.
//!
//! The node's *floor* is a log entry that the leader had, confirmed by a majority, when the node
//! rejoined. The entry that removed the node comes before the floor. Any node that has the floor
//! entry, or has become leader since then, therefore knows that the old member is gone. Until its
//! log reaches the floor, the rejoined node follows no earlier leader, votes only for candidates
//! that have the floor entry, and starts no elections.
//!
//! The group never needs the votes that the node refuses. Any membership that includes the new
//! member comes after the floor, and a majority of that membership's voters have the floor entry.

use crate::plan::restore::Permission;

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
    /// The node is an ordinary member. Either it never left the group, or it has rejoined and
    /// caught up.
    Whole,
    /// The node has rejoined, and does not yet know which log entry it must reach.
    Unknown,
    /// The node has rejoined, and its log has not yet reached the given entry.
    Below(Floor<T, L>),
    /// The node was restored and has no leader to ask, but an operator has let it take part in an
    /// election.
    Permitted(Permission<L>),
}

impl<T: Ord, L: Ord> Standing<T, L> {
    /// Returns the rejoin state at startup, for a log whose last entry is `last`.
    ///
    /// `left` is `None` if the node never left the group. Otherwise it holds the entry that the
    /// node must reach, if that entry was stored.
    pub(crate) fn at_start(left: Option<Option<Floor<T, L>>>, last: Option<&L>) -> Self {
        match left {
            None => Self::Whole,
            Some(None) => Self::Unknown,
            Some(Some(floor)) => Self::Below(floor).at(last),
        }
    }

    /// Returns the rejoin state once the log ends with `last`. The node becomes an ordinary member
    /// if its log has reached the required entry.
    pub(crate) fn at(self, last: Option<&L>) -> Self {
        match self {
            Self::Below(floor) if last.is_some_and(|last| *last >= floor.entry) => Self::Whole,
            standing => standing,
        }
    }

    /// Returns whether the node may follow `leader`.
    pub(crate) fn follows(&self, leader: &T) -> bool {
        match self {
            Self::Whole | Self::Permitted(_) => true,
            Self::Unknown => false,
            Self::Below(floor) => *leader >= floor.leader,
        }
    }

    /// Returns whether the node may vote for a candidate whose log ends with `last`.
    pub(crate) fn votes_for(&self, last: Option<&L>) -> bool {
        match self {
            Self::Whole => true,
            Self::Permitted(permission) => last >= permission.newest.as_ref(),
            Self::Unknown => false,
            Self::Below(floor) => last.is_some_and(|last| *last >= floor.entry),
        }
    }

    /// Returns whether the node may start an election.
    pub(crate) const fn campaigns(&self) -> bool {
        match self {
            Self::Whole => true,
            Self::Permitted(permission) => permission.may_campaign,
            Self::Unknown | Self::Below(_) => false,
        }
    }
}
