//! The internal error for a request to one group member. The application sees it as a
//! [`RequestError`](crate::RequestError) or an [`OperationError`](crate::OperationError).

use crate::data::change::GroupRefusal;

/// The reason why one attempt to send a request to one node failed. `Origin::error` converts this
/// to a public error that names the group and the node.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum MemberError {
    /// The request was not executed, because the node is not the leader. Holds the leader's ID if
    /// the node knows it.
    #[error("it does not lead")]
    NotLeader(Option<u64>),
    /// The request was not executed, because the node does not host the group.
    #[error("{0}")]
    NotHosted(String),
    /// The request was not executed, because the leader is busy or stopping, or its lease has
    /// expired.
    #[error("{0}")]
    NotNow(String),
    /// The proposal was not executed, because the leader's state machine is slow.
    #[error("{BEHIND}")]
    Behind,
    /// The query was not executed, because the leader cannot finish it in time.
    #[error("{BUSY}")]
    Busy,
    /// The request was not executed, because the node could not be reached.
    #[error("{0}")]
    Unreachable(String),
    /// The request was not executed, because the leader refused it.
    #[error(transparent)]
    Refused(#[from] GroupRefusal),
    /// The request was not sent, because it cannot be encoded.
    #[error("{0}")]
    Unsendable(String),
    /// The request was not sent, because it exceeds the size limit of a log entry or an RPC.
    #[error("a command of {size} bytes is over the limit of {limit}")]
    TooLarge { size: usize, limit: usize },
    /// The request may or may not have been executed.
    #[error("{0}")]
    Unknown(String),
    /// The request may or may not have been executed, and a retry would not get a response either.
    #[error("{0}")]
    Unanswerable(String),
    /// The group has failed on the node. The request may or may not have been executed.
    #[error("{0}")]
    Failed(String),
}

/// Protocol rule M2: the reason with which a leader refuses a proposal while its state machine is slow.
const BEHIND: &str = "its state machine is behind with earlier commands";

/// Protocol rule M12: the reason with which a leader refuses a query that it cannot finish in time.
const BUSY: &str = "its state machine is busy with queries";

impl MemberError {
    /// Converts the `reason` in an [`Answer::NotNow`](super::Answer::NotNow). The wire format has
    /// no tags for [`Self::Behind`] and [`Self::Busy`], so the protocol fixes their text.
    pub(super) fn from_not_now(reason: String) -> Self {
        match reason.as_str() {
            BEHIND => Self::Behind,
            BUSY => Self::Busy,
            _ => Self::NotNow(reason),
        }
    }

    /// Returns whether the request was not executed, and another attempt may succeed.
    pub(super) const fn is_temporary(&self) -> bool {
        matches!(
            self,
            Self::NotLeader(_)
                | Self::NotHosted(_)
                | Self::NotNow(_)
                | Self::Behind
                | Self::Busy
                | Self::Unreachable(_)
        )
    }

    /// Returns the error for a request that reached its deadline and that the local Raft may
    /// already have received.
    pub(crate) fn late() -> Self {
        Self::Unknown("no response before the deadline".to_owned())
    }
}
