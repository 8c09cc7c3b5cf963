//! Converts failed RPCs to openraft 0.9 errors. The module `raft_common::errors` decides which kind
//! of error each failure becomes.
//!
//! openraft 0.9 reacts to the error kinds in the same way as 0.10. It backs off after
//! `Unreachable`, retries immediately after `Network` and `Timeout`, and stops the leader after
//! `StorageError`.

use openraft09::error::{
    Fatal, NetworkError, RPCError, RaftError, StreamingError, Timeout, Unreachable,
};
use openraft09::{
    AnyError, NodeId, RPCTypes, RaftTypeConfig, SnapshotMeta, StorageError, StorageIOError,
};

use crate::raft_common::client::Ends;
use crate::raft_common::errors::{CallFailure, Purpose, Verdict};

/// The error type of a failed RPC.
pub(super) type Failure<C> = RPCError<
    <C as RaftTypeConfig>::NodeId,
    <C as RaftTypeConfig>::Node,
    RaftError<<C as RaftTypeConfig>::NodeId>,
>;

/// The error type of a failed snapshot transfer.
pub(super) type SnapshotFailure<C> = StreamingError<C, Fatal<<C as RaftTypeConfig>::NodeId>>;

/// Converts a failed RPC to the openraft error type `T`, which is either `RPCError` or
/// `StreamingError`.
pub(super) fn rpc_error<I: NodeId, T>(ends: &Ends<I>, purpose: Purpose, failure: &CallFailure) -> T
where
    T: From<Unreachable> + From<NetworkError> + From<Timeout<I>>,
{
    match failure.verdict(purpose) {
        // Only snapshot transfers can report a storage failure.
        Verdict::Unreachable | Verdict::LocalStorage => {
            Unreachable::new(&to_any_error(failure)).into()
        }
        Verdict::Network => NetworkError::new(&to_any_error(failure)).into(),
        Verdict::Timeout => T::from(Timeout {
            action: match purpose {
                Purpose::Append => RPCTypes::AppendEntries,
                // openraft 0.9 never requests a leadership transfer.
                Purpose::Vote | Purpose::TransferLeader => RPCTypes::Vote,
                Purpose::Snapshot => RPCTypes::InstallSnapshot,
            },
            id: ends.own.clone(),
            target: ends.target.clone(),
            timeout: failure.waited(),
        }),
    }
}

/// Converts a failure to the type-erased error that openraft stores.
fn to_any_error(failure: &CallFailure) -> AnyError {
    match failure {
        CallFailure::Call(error) => AnyError::new(error),
        CallFailure::Raft(error) => AnyError::new(error),
        CallFailure::Unreadable(error) => AnyError::new(error),
    }
}

/// Converts a failed snapshot transfer to the error that openraft receives. If the snapshot cannot
/// be read locally, returns a storage error, which makes openraft stop this leader so that another
/// node can take over.
pub(super) fn snapshot_error<C: RaftTypeConfig>(
    ends: &Ends<C::NodeId>,
    meta: &SnapshotMeta<C::NodeId, C::Node>,
    failure: &CallFailure,
) -> SnapshotFailure<C> {
    if failure.verdict(Purpose::Snapshot) != Verdict::LocalStorage {
        return rpc_error(ends, Purpose::Snapshot, failure);
    }
    let source = StorageIOError::read_snapshot(Some(meta.signature()), to_any_error(failure));
    StorageError::IO { source }.into()
}
