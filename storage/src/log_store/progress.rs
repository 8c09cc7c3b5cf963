//! Lets a state machine wait until the entries that it applies are on this node's disk.

use std::sync::{Arc, Weak};

use super::error::LogStoreError;
use super::shared::{Group, lock};
use super::store::Inner;

/// The progress of one group's writes. It does not keep the store open.
#[derive(Debug)]
pub(crate) struct LogProgress {
    pub(super) store: Weak<Inner>,
    pub(super) group: Arc<Group>,
}

impl LogProgress {
    /// Waits until the entry at `index`, which must have been appended, is durable.
    pub(crate) async fn synced(&self, index: u64) -> Result<(), LogStoreError> {
        let ends = lock(&self.group.state).written.places.ends();
        if ends.is_some_and(|(_, last)| last >= index) {
            return Ok(());
        }
        let store = self.store.upgrade().ok_or(LogStoreError::Closed)?;
        // Writes complete in order, so an empty one completes after all earlier appends.
        store.write_all(&self.group, Vec::new(), None).await
    }
}
