//! The trait for a state that continues from its own files after a restart.

use std::io;
use std::path::Path;

use crate::StreamingStateMachine;

/// A state on disk that survives a restart, such as an embedded database. Declare it with
/// [`NodeBuilder::durable_shards`](crate::NodeBuilder::durable_shards).
///
/// Commands arrive in batches of up to 256, and each batch ends with a [commit](Self::commit). One
/// transaction should cover the whole batch. A [snapshot](StreamingStateMachine::checkpoint) is
/// taken only when another node or a backup needs one.
///
/// Each commit stores a [`Bookmark`] together with the data. At the next start, Quicraft reads the
/// bookmarks and applies only the commands that follow them. If the files are missing, older than
/// the log, ahead of it, or from another node, Quicraft deletes them and rebuilds the state from
/// the log or from another node.
///
/// All methods run on threads that may block. An error stops the shard on this node. The `sqlite`
/// example shows an implementation.
#[expect(clippy::missing_errors_doc, reason = "the trait documents all errors")]
pub trait DurableStateMachine: StreamingStateMachine {
    /// The settings that all shards of this type share on one node, such as a cache size. They may
    /// differ between nodes, so they must not affect the result of a command.
    type Settings: Send + Sync + 'static;

    /// Opens the files in `directory`, or creates an empty state if there are none. This is called
    /// instead of [`StreamingStateMachine::create`].
    fn open(directory: &Path, settings: &Self::Settings) -> io::Result<Self>;

    /// Returns the bytes of the stored bookmarks, in the order in which they were committed.
    fn bookmarks(&self) -> io::Result<Vec<Vec<u8>>>;

    /// Stores `bookmark` and all changes since the last commit, including those of a
    /// [load](StreamingStateMachine::load), in one atomic step.
    ///
    /// This should not sync, because later commands wait for it. A crash may undo the latest commits, because the log still has their
    /// commands, but it must never leave part of a commit. Bookmarks differ between nodes, so leave
    /// them out of a [digest](StreamingStateMachine::digest).
    fn commit(&mut self, bookmark: &Bookmark) -> io::Result<()>;

    /// Makes all commits so far survive a power failure. Quicraft then shortens the log.
    fn sync(&mut self) -> io::Result<()>;
}

/// Quicraft's record of how far a [`DurableStateMachine`] has got, and of the responses that it
/// keeps for retries.
///
/// Most bookmarks describe only one batch, so the state keeps a list of them. The list stays within
/// about twice the size of the retained responses, plus 64 KiB.
#[derive(Debug)]
pub struct Bookmark {
    pub(crate) bytes: Vec<u8>,
    pub(crate) replaces_earlier: bool,
}

impl Bookmark {
    /// Returns the bytes to append to the list of bookmarks.
    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Returns whether the list must be emptied first, in the same transaction.
    pub const fn replaces_earlier(&self) -> bool {
        self.replaces_earlier
    }
}
