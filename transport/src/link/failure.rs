//! Failures inside a lane, and their conversion to the error that a caller receives.

use std::net::SocketAddr;
use std::time::Duration;

use quicraft_identity::NodeId;

use crate::error::{CallError, LinkEnd};
use crate::{GroupId, Refusal, RefusalCode, UnreachableReason};

/// A failed call, without the peer, group and address that [`CallError`] adds.
#[derive(Debug)]
pub(crate) enum Failure {
    Unreachable(UnreachableReason),
    Cut { end: LinkEnd, reason: String },
    Timeout,
    Refused(Refusal),
    TooLarge { size: usize, limit: usize },
    Source(String),
}

impl Failure {
    /// Converts this into the error for a call to `peer`, which was last seen at `address`. `limit`
    /// is the call's timeout.
    pub(crate) fn into_error(
        self,
        peer: NodeId,
        group: GroupId,
        address: Option<SocketAddr>,
        limit: Duration,
    ) -> CallError {
        match self {
            Self::Unreachable(reason) => CallError::Unreachable {
                peer,
                group,
                address,
                reason,
            },
            Self::Cut { end, reason } => CallError::Cut {
                peer,
                group,
                address,
                end,
                reason,
            },
            // A missed deadline is a timeout for the caller, whichever side noticed it first.
            Self::Refused(refusal) if refusal.code != RefusalCode::DeadlinePassed => {
                CallError::Refused {
                    peer,
                    group,
                    refusal,
                }
            }
            Self::Timeout | Self::Refused(_) => CallError::Timeout {
                peer,
                group,
                address,
                limit,
            },
            Self::TooLarge { size, limit } => CallError::TooLarge {
                peer,
                group,
                size,
                limit,
            },
            Self::Source(reason) => CallError::Source {
                peer,
                group,
                reason,
            },
        }
    }
}
