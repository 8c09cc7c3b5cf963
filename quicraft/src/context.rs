//! The facts about a command that are the same on every replica.

use quicraft_manager::GroupName;

/// The circumstances in which a command is applied, for
/// [`StateMachine::observe`](crate::StateMachine::observe). They are the same on every node, and
/// whenever the command is replayed.
#[derive(Clone, Debug)]
pub struct Context {
    pub(crate) shard: GroupName,
    pub(crate) index: u64,
    pub(crate) release: u64,
}

impl Context {
    /// Returns the name of the shard, such as `counters/7`.
    pub const fn shard(&self) -> &GroupName {
        &self.shard
    }

    /// Returns the command's index in the shard's log. Later commands have higher indexes, but not
    /// every index belongs to a command.
    pub const fn index(&self) -> u64 {
        self.index
    }

    /// Returns the [release](crate::NodeBuilder::release) that was active when the command first
    /// ran. A newer release must apply the command exactly as this release did.
    pub const fn release(&self) -> u64 {
        self.release
    }
}
