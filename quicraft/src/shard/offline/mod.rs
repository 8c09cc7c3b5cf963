//! Decodes a shard's snapshot and its log entries while no Raft runs, for the `reader` module.

#[cfg(feature = "admin")]
mod logged_command;
#[cfg(feature = "admin")]
mod trial_state;

use std::io::{self, Read};

#[cfg(feature = "admin")]
pub(crate) use self::{logged_command::LoggedCommand, trial_state::TrialState};
use super::journal::Journal;
use super::tables::Tables;
use crate::Bookmark;

/// The shard's own values, which precede the application's data in a snapshot.
pub(crate) struct SnapshotPrefix(Tables);

impl SnapshotPrefix {
    /// Reads `input` up to the start of the application's data.
    pub(crate) fn read(input: &mut dyn Read) -> io::Result<Self> {
        Tables::read(input).map(Self)
    }

    pub(crate) const fn release(&self) -> u64 {
        self.0.header.release
    }

    /// Returns a bookmark with which a durable state can commit the snapshot. It has no position in
    /// a log, so no node would continue from those files.
    pub(crate) fn bookmark(&self) -> io::Result<Bookmark> {
        Journal::default().bookmark(&self.0, &[])
    }
}
