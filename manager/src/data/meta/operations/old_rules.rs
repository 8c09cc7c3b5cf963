//! The rules by which the `meta` group applied commands before it switched to protocol version 9.
//!
//! No new command is applied by these rules. They stay because a log still has such commands after an
//! upgrade, and **must replay to the state that it led to originally**. Never change them.

use super::{ENDED_MAX, Intent};
use crate::data::meta::{MetaRefusal, MetaState};

impl MetaState {
    /// Returns whether applying a command checks that its operation may begin. Before protocol
    /// version 8, only the proposer checked that.
    pub(super) fn checks_operations(&self) -> bool {
        self.protocol >= Some(8)
    }

    /// Returns whether a repair is final. Before protocol version 8, it could be cancelled.
    pub(super) fn has_final_repairs(&self) -> bool {
        self.protocol >= Some(8)
    }

    /// Returns whether [`Create`](super::OperationCommand::Create) has no effect if it leaves out a
    /// member. Before protocol version 9, it always had an effect.
    pub(super) fn checks_new_groups(&self) -> bool {
        self.protocol >= Some(9)
    }

    /// Applies [`Begin`](super::OperationCommand::Begin) by the rules of protocol version 7.
    pub(super) fn begin_unchecked(
        &mut self,
        seen: u64,
        intent: &Intent,
    ) -> Result<(), MetaRefusal> {
        let operations = &self.operations;
        // Ignore a command that is so late that the outcome of an earlier copy of it may have been
        // forgotten.
        let is_late = operations.last_id.saturating_sub(seen) > ENDED_MAX as u64;
        let is_repeated = operations
            .since(seen)
            .any(|operation| operation.intent == *intent);
        if is_late || is_repeated {
            return Ok(());
        }
        self.begin(intent)
    }
}
