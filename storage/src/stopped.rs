//! Reads the logs and snapshots of a node that is not running, and changes no file.

use std::io;
use std::path::{Path, PathBuf};

use openraft::type_config::alias::SnapshotMetaOf;
use openraft::{LogIdOptionExt as _, RaftTypeConfig};
use quicraft_transport::GroupId;
use quicraft_transport::internal::{ValueForm, decode_value};

use crate::log_store::stopped::StoppedLogs;
use crate::snapshot::open_stored;
use crate::storage::{LOG, SNAPSHOTS};
use crate::{State, StorageError};

/// The directory of a [`Storage`](crate::Storage) that is not open. All methods block.
#[derive(Debug)]
pub struct StoppedStorage {
    logs: StoppedLogs,
    snapshots: PathBuf,
}

impl StoppedStorage {
    /// Reads the log in `directory`.
    ///
    /// # Errors
    ///
    /// Returns the errors of [`StoppedLogs::open`].
    pub fn open(directory: &Path) -> Result<Self, StorageError> {
        Ok(Self {
            logs: StoppedLogs::open(&directory.join(LOG))?,
            snapshots: directory.join(SNAPSHOTS),
        })
    }

    /// Returns the logs of all groups.
    pub const fn logs(&self) -> &StoppedLogs {
        &self.logs
    }

    /// Loads the snapshot of `group` into `state`, if there is one. Returns the index of the first
    /// entry that the state then lacks.
    ///
    /// # Errors
    ///
    /// Returns a [`StorageError`] if the snapshot is damaged or cannot be loaded.
    pub fn restore<C: RaftTypeConfig>(
        &self,
        group: GroupId,
        state: &mut impl State,
    ) -> Result<u64, StorageError> {
        let mut restore = || {
            let Some((contents, metadata)) = open_stored(&self.snapshots, group)? else {
                return Ok(0);
            };
            let position: SnapshotMetaOf<C> =
                decode_value(ValueForm::Named, &metadata).map_err(io::Error::other)?;
            state.restore(&mut contents.reader())?;
            Ok(position.last_log_id.next_index())
        };
        restore().map_err(StorageError::io("read a snapshot in", &self.snapshots))
    }
}
