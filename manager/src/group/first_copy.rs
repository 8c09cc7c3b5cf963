//! Makes a new member of a group start from a copy of the leader's state (a snapshot). Replaying the
//! whole log would apply old commands with code that may have changed since.

use openraft::async_runtime::WatchReceiver as _;
use openraft::storage::RaftStateMachine;
use openraft::{LogIdOptionExt as _, RaftTypeConfig};
use tokio::time::Instant;

use super::local_raft::{LocalRaft, matched};
use crate::data::health::Vitals;
use crate::requests::control::{self, halfway_to, method};

impl<C: RaftTypeConfig, SM: RaftStateMachine<C>> LocalRaft<C, SM> {
    /// Makes this leader send a copy to the new member `node`, unless a disk has no room for it.
    /// openraft sends a snapshot only if the member needs an entry that the leader has purged, so
    /// this purges the first entry.
    pub(super) async fn prefer_copy(&self, node: u64, deadline: Instant) {
        let (Some(sizes), Some(copies)) = (&self.log_sizes, &self.copies) else {
            return;
        };
        let has_choice = {
            let metrics = self.now.borrow_watched();
            metrics.purged.is_none() && metrics.snapshot.is_some()
        };
        if !has_choice || self.missing_for_copy().is_some() {
            return;
        }

        // The new member needs twice the state's size, because it holds the snapshot and the state
        // at the same time, which a replay avoids. Its disk reserve is assumed to equal this
        // node's.
        let is_low = true;
        let reserve = sizes.disk().level().map_or(0, |level| level.needed(is_low));
        let state_bytes = copies.state_bytes();
        let needed = state_bytes.saturating_mul(2).saturating_add(reserve);
        let free_bytes = self.free_bytes_of(node, halfway_to(deadline)).await;
        if free_bytes.is_none_or(|free_bytes| free_bytes >= needed) {
            // Without the first entry, the log cannot be replayed, so the node gets a copy.
            // If the Raft has stopped, the change that follows reports that.
            drop(self.trigger().purge_log(0).await);
        }
    }

    async fn free_bytes_of(&self, node: u64, deadline: Instant) -> Option<u64> {
        let transport = &self.origin.handle;
        let vitals: Vitals = control::ask(transport, node, method::VITALS, &(), deadline)
            .await
            .ok()?;
        vitals.free_bytes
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
