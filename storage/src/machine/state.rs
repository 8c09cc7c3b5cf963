//! The interface through which a [`Machine`](super::Machine) uses the application's state.

use std::io::{self, Read, Write};

use super::Digest;

/// A function that writes a state as it was when [`State::checkpoint`] was called. It runs on a
/// thread that may block, while the group continues to apply commands.
pub type Checkpoint = Box<dyn FnOnce(&mut dyn Write) -> io::Result<()> + Send>;

/// The replicated state of one group.
///
/// The state does not have to be durable. Whenever the group starts, its state is rebuilt from the
/// latest snapshot and the log.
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
    /// After an error or a panic, this replica is left out of the comparison.
    fn digest(&self) -> io::Result<Option<Digest>> {
        Ok(None)
    }

    /// Returns whether [`State::apply`] may block, for example on a disk. If so, it runs on tokio's
    /// blocking thread pool. Defaults to `false`.
    fn may_block(&self) -> bool {
        false
    }
}
