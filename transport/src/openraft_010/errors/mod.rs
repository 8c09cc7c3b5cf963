//! Converts failed RPCs to openraft 0.10 errors. The module `raft_common::errors` decides which
//! kind of error each failure becomes.

use std::error::Error;

use openraft::errors::{ErrorSource, NetworkError, RPCError, StreamingError, Timeout, Unreachable};
use openraft::type_config::alias::SnapshotMetaOf;
use openraft::{RPCTypes, RaftTypeConfig, StorageError};

use crate::raft_common::client::Ends;
use crate::raft_common::errors::{CallFailure, Purpose, RaftCallError, Verdict};
use crate::{CallError, LinkEnd, UnreachableReason};

/// Returns whether `failure` means that there is no link to the peer. In that case, retrying is
/// pointless until a link has been established.
pub(crate) fn is_outage(failure: &CallFailure) -> bool {
    match failure {
        CallFailure::Call(CallError::Unreachable { reason, .. }) => {
            !matches!(reason, UnreachableReason::LaneFull { .. })
        }
        CallFailure::Call(CallError::Cut { end, .. }) => *end == LinkEnd::Lost,
        CallFailure::Raft(error) => matches!(error, RaftCallError::StillUnreachable { .. }),
        CallFailure::Call(_) | CallFailure::Unreadable(_) => false,
    }
}

/// Converts a failed call to the error that openraft receives.
pub(crate) fn rpc_error<C: RaftTypeConfig>(
    ends: &Ends<C::NodeId>,
    purpose: Purpose,
    failure: &CallFailure,
) -> RPCError<C> {
    match failure {
        CallFailure::Call(error) => to_rpc_error(ends, purpose, failure, error),
        CallFailure::Raft(error) => to_rpc_error(ends, purpose, failure, error),
        CallFailure::Unreadable(error) => to_rpc_error(ends, purpose, failure, error),
    }
}

fn to_rpc_error<C: RaftTypeConfig>(
    ends: &Ends<C::NodeId>,
    purpose: Purpose,
    failure: &CallFailure,
    error: &(impl Error + 'static),
) -> RPCError<C> {
    match failure.verdict(purpose) {
        // Only snapshot transfers can report a storage failure.
        Verdict::Unreachable | Verdict::LocalStorage => Unreachable::new(error).into(),
        Verdict::Network => NetworkError::new(error).into(),
        Verdict::Timeout => RPCError::Timeout(Timeout {
            action: match purpose {
                Purpose::Append => RPCTypes::AppendEntries,
                // openraft has no separate RPC type for pre-votes.
                Purpose::Vote => RPCTypes::Vote,
                Purpose::TransferLeader => RPCTypes::TransferLeader,
                Purpose::Snapshot => RPCTypes::InstallSnapshot,
            },
            id: ends.own.clone(),
            target: ends.target.clone(),
            timeout: failure.waited(),
        }),
    }
}

/// Converts a failed snapshot transfer to the error that openraft receives. If the snapshot cannot
/// be read locally, returns a storage error, which makes openraft stop this leader so that another
/// node can take over.
pub(crate) fn snapshot_error<C: RaftTypeConfig>(
    ends: &Ends<C::NodeId>,
    meta: &SnapshotMetaOf<C>,
    failure: &CallFailure,
) -> StreamingError<C> {
    let source = match failure {
        CallFailure::Call(error @ CallError::Source { .. }) => C::ErrorSource::from_error(error),
        CallFailure::Unreadable(error) => C::ErrorSource::from_error(error),
        CallFailure::Call(_) | CallFailure::Raft(_) => {
            return rpc_error(ends, Purpose::Snapshot, failure).into();
        }
    };
    StorageError::read_snapshot(Some(meta.signature()), source).into()
}

#[cfg(test)]
mod tests;
