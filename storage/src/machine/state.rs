//! The interface through which a [`Machine`](super::Machine) uses the application's state.

use std::io::{self, Read, Write};

use super::Digest;

/// A function that writes a state as it was when [`State::checkpoint`] was called. It runs on a
/// thread that may block, while the group continues to apply commands.
pub type Checkpoint = Box<dyn FnOnce(&mut dyn Write) -> io::Result<()> + Send>;

/// The replicated state of one group.
///
/// The state does not have to be durable. Whenever the group starts, its state is rebuilt from the
/// latest snapshot and the log. A state that is on disk anyway can avoid that with [`Durable`].
pub trait State: Send + Sync + 'static {
    /// The command type, which is `D` in openraft's type config.
    type Command;
    /// The response type, which is `R` in openraft's type config. The default value is the response
    /// to openraft's own entries, which have no command.
    type Response: Default;

    /// Applies the command in the log entry at `index`. The result must depend only on the state,
    /// the index and the command.
    ///
    /// # Errors
    ///
    /// An error or a panic stops the group on this node.
    fn apply(&mut self, index: u64, command: Self::Command) -> io::Result<Self::Response>;

    /// Captures the current state for a snapshot. Commands wait until this method returns, so leave
    /// as much work as possible to the returned function.
    ///
    /// # Errors
    ///
    /// After an error or a panic, here or in the returned function, the group keeps running with
    /// its previous snapshot. See [`Machine::snapshot_error`](super::Machine::snapshot_error).
    fn checkpoint(&self) -> io::Result<Checkpoint>;

    /// Replaces the state with the one that a [`Checkpoint`] wrote, possibly on another node. This
    /// method may block, and is never called while a checkpoint is being written.
    ///
    /// # Errors
    ///
    /// An error or a panic stops the group on this node.
    fn restore(&mut self, input: &mut dyn Read) -> io::Result<()>;

    /// Returns a digest with which this state is compared with the other replicas. This method may
    /// block, and commands wait until it returns. Defaults to `None`, so that nothing is compared.
    ///
    /// # Errors
    ///
    /// After an error or a panic, the digest is computed once more. If the second attempt fails
    /// too, but a majority of the voters can compute their digests, this replica is outvoted.
    fn digest(&self) -> io::Result<Option<Digest>> {
        Ok(None)
    }

    /// Returns whether [`State::apply`] may block, for example on a disk. If so, it runs on tokio's
    /// blocking thread pool. Defaults to `false`.
    fn may_block(&self) -> bool {
        false
    }

    /// Returns whether applying `command` may take long, although most commands do not. If so, it runs
    /// on tokio's blocking thread pool. Defaults to `false`.
    fn is_slow(&self, command: &Self::Command) -> bool {
        let _ = command;
        false
    }

    /// Returns the state itself if it survives a restart. The result must never change between
    /// `Some` and `None`. Defaults to `None`.
    fn durable(&mut self) -> Option<&mut dyn Durable> {
        None
    }
}

/// A [`State`] that keeps itself on disk, and continues from there after a restart. It takes a
/// snapshot only when a follower or a backup needs one.
///
/// All methods may block, and an error or a panic stops the group on this node. The state is used
/// only after [`reopen`](Self::reopen), [`reset`](Self::reset) or [`State::restore`]. It applies an
/// entry only once this node's log has stored it.
#[expect(clippy::missing_errors_doc, reason = "the trait documents all errors")]
pub trait Durable {
    /// Opens the existing files, and returns the `position` of the last commit in them. Returns
    /// `None` if there is none, or if a reset or a restore has not been synced.
    fn reopen(&mut self) -> io::Result<Option<Vec<u8>>>;

    /// Replaces the files with those of an empty state.
    fn reset(&mut self) -> io::Result<()>;

    /// Atomically stores `position` and all changes since the last commit. A crash may undo the
    /// most recent commits, but must not leave part of one.
    fn commit(&mut self, position: &[u8]) -> io::Result<()>;

    /// Makes all commits survive a power failure. The log is purged afterwards.
    fn sync(&mut self) -> io::Result<()>;

    /// Returns the approximate size of the files in bytes. More of the log is kept for a larger state,
    /// because copying it costs more, and a node warns if a copy would not fit on its disk. Defaults
    /// to 0.
    fn size(&self) -> u64 {
        0
    }

    /// Closes the files.
    fn close(&mut self);
}
