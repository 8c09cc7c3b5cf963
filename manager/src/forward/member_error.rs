//! The internal error for a request to one group member. The application sees it as a
//! [`RequestError`](crate::RequestError) or an [`OperationError`](crate::OperationError).

use crate::group::GroupRefusal;

/// The reason why an attempt on one node failed. `Origin::error` adds the group and the node.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum MemberError {
    /// Not executed: the node is not the leader. Holds the leader, if the node knows it.
    #[error("it does not lead")]
    NotLeader(Option<u64>),
    /// Not executed: the node does not host the group.
    #[error("{0}")]
    NotHosted(String),
    /// Not executed: the leader cannot serve now, because its lease has expired, it is busy or it
    /// is stopping.
    #[error("{0}")]
    NotNow(String),
    /// Not executed: the node could not be reached.
    #[error("{0}")]
    Unreachable(String),
    /// Not executed: the leader refused the request.
    #[error(transparent)]
    Refused(#[from] GroupRefusal),
    /// Not sent: the request cannot be encoded.
    #[error("{0}")]
    Unsendable(String),
    /// Not sent: the request exceeds the size limit of a log entry or a call.
    #[error("a command of {size} bytes is over the limit of {limit}")]
    TooLarge { size: usize, limit: usize },
    /// The outcome is unknown.
    #[error("{0}")]
    Unknown(String),
    /// The outcome is unknown, and a retry would not get a response either.
    #[error("{0}")]
    Unanswerable(String),
    /// The outcome is unknown, because the group has failed on that node.
    #[error("{0}")]
    Failed(String),
}

impl MemberError {
    /// Returns the error for a deadline that passed after the local Raft may have received the
    /// request.
    pub(crate) fn late() -> Self {
        Self::Unknown("no response before the deadline".to_owned())
    }
}
