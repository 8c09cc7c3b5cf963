//! Why a member of a group has not done what it was asked for: the one inner form of what a host is told as
//! [`RequestError`](crate::RequestError) or [`OperationError`](crate::OperationError).

use crate::group::GroupRefusal;

/// What an attempt at one node met. `Origin::error` adds the group and the node.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum MemberError {
    /// Not done: it does not lead, and may know who does.
    #[error("it does not lead")]
    NotLeader(Option<u64>),
    /// Not done: it has no such group.
    #[error("{0}")]
    NotHosted(String),
    /// Not done: it leads and cannot serve now: its lease has run out, it is busy or it stops.
    #[error("{0}")]
    NotNow(String),
    /// Not done: it was not reached.
    #[error("{0}")]
    Unreachable(String),
    /// Not done: the leader refuses.
    #[error(transparent)]
    Refused(#[from] GroupRefusal),
    /// Not sent: it has no encoding.
    #[error("{0}")]
    Unsendable(String),
    /// Not sent: it is larger than an entry of the log or a call may be.
    #[error("a command of {size} bytes is over the limit of {limit}")]
    TooLarge { size: usize, limit: usize },
    /// It may be done or not.
    #[error("{0}")]
    Unknown(String),
    /// It may be done or not, and no further attempt would be answered either.
    #[error("{0}")]
    Unanswerable(String),
    /// It may be done or not: the group has failed on that node.
    #[error("{0}")]
    Failed(String),
}

impl MemberError {
    /// The Raft of this node may have the request, and the caller waits no longer.
    pub(crate) fn late() -> Self {
        Self::Unknown("no answer before the deadline".to_owned())
    }
}
