//! Decides how a new member of a group gets its state: by replaying the whole log, or from a copy
//! of the leader's state (a snapshot).

use bytes::Bytes;
use openraft::async_runtime::WatchReceiver as _;
use openraft::storage::RaftStateMachine;
use openraft::{LogIdOptionExt as _, RaftTypeConfig};
use tokio::time::Instant;

use super::local_raft::{LocalRaft, matched};
use crate::data::change::GroupRefusal;
use crate::data::health::Vitals;
use crate::requests::control::{self, halfway_to, method};
use crate::requests::forward::MemberError;

/// The first protocol version that knows [`GroupRefusal::NoRoomForCopy`].
const REFUSAL_SINCE: u16 = 8;

/// The fixed cost of replaying one entry, expressed as the number of bytes that could be copied in
/// the same time. The entry's own bytes are counted separately.
const ENTRY_COST_BYTES: u64 = 4 << 10;

/// The fixed cost of a copy, expressed in bytes. The state's own bytes are counted separately.
const COPY_COST_BYTES: u64 = 4 << 20;

/// Returns whether copying a state costs less than replaying the `entries` that have led to it.
const fn is_copy_cheaper(state_bytes: u64, entries: u64, log_bytes: u64) -> bool {
    let replay = log_bytes.saturating_add(entries.saturating_mul(ENTRY_COST_BYTES));
    state_bytes.saturating_add(COPY_COST_BYTES) < replay
}

/// Returns `error` in a form that a caller with the protocol version `version` can decode.
pub(super) fn for_version(error: MemberError, version: u16) -> MemberError {
    match error {
        MemberError::Refused(GroupRefusal::NoRoomForCopy { .. }) if version < REFUSAL_SINCE => {
            MemberError::NotNow(error.to_string())
        }
        error => error,
    }
}

impl<C: RaftTypeConfig, SM: RaftStateMachine<C>> LocalRaft<C, SM> {
    /// Makes this leader send a copy to the new member `node`, if that is cheaper and fits on both
    /// disks. openraft sends a snapshot only if the member needs an entry that the leader has
    /// purged, so this purges the first entry.
    pub(super) async fn prefer_copy(&self, node: u64, deadline: Instant) {
        let (Some(sizes), Some(copies)) = (&self.log_sizes, &self.copies) else {
            return;
        };
        let entries = {
            let metrics = self.now.borrow_watched();
            if metrics.purged.is_some() {
                return;
            }
            metrics.snapshot.next_index()
        };
        let state_bytes = copies.state_bytes();
        if !is_copy_cheaper(state_bytes, entries, sizes.bytes(0..entries))
            || self.missing_for_copy().is_some()
        {
            return;
        }

        // The new member needs twice the state's size, because it holds the snapshot and the state
        // at the same time, which a replay avoids. Its disk reserve is assumed to equal this
        // node's.
        let is_low = true;
        let reserve = sizes.disk().level().map_or(0, |level| level.needed(is_low));
        let needed = state_bytes.saturating_mul(2).saturating_add(reserve);
        let free_bytes = self.free_bytes_of(node, halfway_to(deadline)).await;
        if free_bytes.is_some_and(|free_bytes| free_bytes >= needed) {
            // Without the first entry, the log cannot be replayed, so the node gets a copy.
            // If the Raft has stopped, the change that follows reports that.
            drop(self.trigger().purge_log(0).await);
        }
    }

    async fn free_bytes_of(&self, node: u64, deadline: Instant) -> Option<u64> {
        let transport = &self.origin.handle;
        let reply = control::call(transport, node, method::VITALS, Bytes::new(), deadline)
            .await
            .ok()?;
        Vitals::decode(&reply)?.free_bytes
    }

    /// Returns the number of bytes that this leader's disk lacks, if `member` needs a copy that the
    /// leader has refused to write.
    pub(super) fn missing_for_copy_to(&self, member: &C::NodeId) -> Option<u64> {
        if !self.copies.as_ref()?.is_refused() {
            return None;
        }
        let needs_copy = {
            let metrics = self.now.borrow_watched();
            matched(&metrics, member) < metrics.purged.index()
        };
        if !needs_copy {
            return None;
        }
        self.missing_for_copy()
    }

    fn missing_for_copy(&self) -> Option<u64> {
        let disk = self.log_sizes.as_ref()?.disk();
        disk.missing_for_copies().remove(&self.origin.id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn many_small_entries_are_copied_but_few_entries_are_replayed() {
        assert!(is_copy_cheaper(8 * MIB, 40_000, 4 * MIB));
        assert!(!is_copy_cheaper(100 * MIB, 1_000, 90 * MIB));
        assert!(!is_copy_cheaper(0, 500, MIB));
    }

    #[test]
    fn older_caller_is_told_to_try_again() {
        let (leader, missing) = (1, MIB);
        let refusal = || GroupRefusal::NoRoomForCopy { leader, missing }.into();
        assert!(matches!(for_version(refusal(), 7), MemberError::NotNow(_)));
        assert!(matches!(for_version(refusal(), 8), MemberError::Refused(_)));
    }
}
