//! Read-only access to a log directory.

use std::path::Path;
use std::sync::Arc;

use openraft::RaftTypeConfig;
use quicraft_transport::GroupId;

use super::error::LogStoreError;
use super::reader::GroupLogReader;
use super::recover;
use super::shared::Shared;

/// A read-only view of the logs in a directory, as they were when the directory was read. The
/// directory is never modified, not even to repair a write that a crash interrupted.
#[derive(Clone, Debug)]
pub struct StoredLogs {
    shared: Arc<Shared>,
}

impl StoredLogs {
    /// Reads a log directory, or a copy of one. Blocks like
    /// [`LogStore::open`](super::LogStore::open).
    ///
    /// This takes no lock. If a store is writing to the directory, it may delete a segment during
    /// the read, which results in [`LogStoreError::MissingSegment`]. Retry in that case.
    ///
    /// To copy a directory while a store is writing to it, copy the file `synced` first. That file
    /// records how far the log has been synced. If it is newer than the copied segments, the copy
    /// is reported as damaged.
    ///
    /// # Errors
    ///
    /// Returns a [`LogStoreError`] if the directory is damaged, has a newer format, or cannot be
    /// read.
    pub fn read(folder: impl AsRef<Path>) -> Result<Self, LogStoreError> {
        let recovered = recover::read(&folder.as_ref().to_owned())?;
        let shared = Shared::new(recovered.groups, recovered.segments);
        Ok(Self {
            shared: Arc::new(shared),
        })
    }

    /// Returns the IDs of all groups that have stored data, in ascending order.
    pub fn groups(&self) -> Vec<GroupId> {
        self.shared.stored()
    }

    /// Returns a reader for a group's log and vote, or `None` if nothing is stored for the group.
    pub fn group<C: RaftTypeConfig>(&self, id: GroupId) -> Option<GroupLogReader<C>> {
        let group = self.shared.group(id)?;
        Some(GroupLogReader::new(Arc::clone(&self.shared), group))
    }
}
