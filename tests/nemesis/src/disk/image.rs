//! The stored data of a node, and the ways in which its log files can be damaged.

use std::io;
use std::sync::Arc;

use futures_util::FutureExt as _;
use openraft::storage::RaftStateMachine as _;
use quicraft_tests::managed::MetaMachine;
use rand::RngExt as _;
use rand::rngs::SmallRng;
use serde::{Deserialize, Serialize};

use super::Disk;
use super::group::Snapshots;
use super::simulated::{Crash, Simulated};
use super::states::StateFiles;

/// The size of the end of a segment that is lost or damaged. It holds a few seconds of writes.
const LOST_BYTES_MAX: u64 = 16 << 10;

/// Damage to the files of the log store.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum FileDamage {
    /// All files are deleted.
    AllDeleted,
    /// The newest segment is deleted.
    NewestDeleted,
    /// A random file is deleted, which may be the watermark.
    OneDeleted,
    /// The end of the newest segment is cut off.
    Truncated,
    /// The end of the newest segment is overwritten with zeros.
    Zeroed,
    /// One bit of a random file is flipped.
    BitFlip,
    /// One bit near the end of the newest segment is flipped.
    RecentBitFlip,
}

/// The stored data of a node that is not running. The default is an empty disk.
#[derive(Debug, Default)]
pub struct Image {
    pub(super) files: Arc<Simulated>,
    pub(super) snapshots: Snapshots,
    /// The snapshots of a node that runs through the `quicraft` crate.
    pub(super) snapshot_files: Arc<Simulated>,
    pub(super) states: StateFiles,
    pub(super) meta: MetaMachine,
    /// An earlier state of `meta`, which the application has flushed to its disk.
    pub(super) flushed_meta: MetaMachine,
    /// Whether the application has created its own files, which shows that there must be a log.
    pub(super) is_used: bool,
}

impl Image {
    /// Returns an independent copy.
    #[must_use]
    pub fn copy(&self) -> Self {
        Self {
            files: Arc::new(self.files.crash(Crash::Process, 0)),
            snapshots: self.snapshots.clone(),
            snapshot_files: Arc::new(self.snapshot_files.crash(Crash::Process, 0)),
            states: self.states.copy(None),
            meta: self.meta.copy(),
            flushed_meta: self.flushed_meta.copy(),
            is_used: self.is_used,
        }
    }

    /// Resets the state machine of the meta group to its last flush or its last snapshot, whichever
    /// is newer. A crash does that to a state machine that does not sync every entry.
    pub fn rewind_meta(&mut self) {
        let mut former = std::mem::replace(&mut self.meta, self.flushed_meta.copy());
        let rewind = async {
            match former.get_current_snapshot().await? {
                Some(it) if it.meta.last_log_id >= self.meta.applied_id() => {
                    self.meta.install_snapshot(&it.meta, it.snapshot).await
                }
                _ => Ok(()),
            }
        };
        let rewound = rewind.now_or_never();
        assert!(matches!(rewound, Some(Ok(()))), "{rewound:?}");
    }

    /// Returns whether a crash has interrupted a snapshot that was being written to a file.
    pub fn has_partial_snapshot(&self) -> bool {
        let names = self.snapshot_files.names().unwrap_or_default();
        names.iter().any(|name| name.ends_with(".tmp"))
    }

    /// Deletes the files of the durable states.
    pub fn lose_states(&mut self) {
        self.states = StateFiles::default();
    }

    /// Damages the log files.
    pub fn damage(&self, damage: FileDamage, rng: &mut SmallRng) {
        damage.apply(&self.files, rng);
    }
}

impl FileDamage {
    pub(super) fn apply(self, files: &Simulated, rng: &mut SmallRng) {
        if let Err(error) = self.try_apply(files, rng) {
            panic!("cannot apply {self:?}: {error}");
        }
    }

    fn try_apply(self, files: &Simulated, rng: &mut SmallRng) -> io::Result<()> {
        let names = files.names()?;
        let newest = names.iter().rfind(|name| name.ends_with(".log"));
        let newest = newest.ok_or(io::ErrorKind::NotFound)?;
        let any = &names[rng.random_range(0..names.len())];
        match self {
            Self::AllDeleted => names.iter().try_for_each(|name| files.remove(name))?,
            Self::NewestDeleted => files.remove(newest)?,
            Self::OneDeleted => files.remove(any)?,
            Self::Truncated | Self::Zeroed => {
                let file = files.open(newest)?;
                let size = file.size()?;
                file.cut(size.saturating_sub(rng.random_range(1..LOST_BYTES_MAX)))?;
                if self == Self::Zeroed {
                    file.cut(size)?;
                }
                file.sync()?;
            }
            Self::BitFlip | Self::RecentBitFlip => {
                let (name, within) = match self {
                    Self::BitFlip => (any, u64::MAX),
                    _ => (newest, LOST_BYTES_MAX),
                };
                let size = files.open(name)?.size()?;
                if size > 0 {
                    let offset = rng.random_range(size.saturating_sub(within)..size);
                    files.damage(name, offset as usize, 1 << rng.random_range(0..8));
                }
                return Ok(());
            }
        }
        files.sync()
    }
}
