//! Compares the outcome that each proposal reported with how often its command was executed.

use std::ops::RangeInclusive;

use quicraft_checker::history::Outcome;

use crate::kv::Content;

/// The most executions of an idempotent command without a session. Each retry needs a lost link or
/// a change of leader within the request's timeout.
const REPEATS_MAX: u32 = 12;

/// A finished proposal.
#[derive(Debug, Clone, Copy)]
pub(super) struct Proposal {
    pub(super) group: u64,
    pub(super) operation: u64,
    /// Whether the client allowed the command to be executed more than once.
    pub(super) may_repeat: bool,
    pub(super) outcome: Outcome,
}

impl Proposal {
    /// Returns how often the command may have been executed.
    const fn executions(&self) -> RangeInclusive<u32> {
        let most = if self.may_repeat { REPEATS_MAX } else { 1 };
        match self.outcome {
            Outcome::NotDone => 0..=0,
            Outcome::Unknown => 0..=most,
            _ => 1..=most,
        }
    }
}

/// The proposals of a run.
#[derive(Debug, Default)]
pub(crate) struct Proposals {
    pub(super) all: Vec<Proposal>,
    /// Descriptions of responses that do not match their request.
    pub(crate) mismatched: Vec<String>,
}

impl Proposals {
    /// Describes each proposal to `group` whose outcome contradicts the group's final `content`,
    /// such as an acknowledged write that is missing.
    pub(crate) fn contradictions(&self, group: u64, content: &Content) -> Vec<String> {
        let proposals = self.all.iter().filter(|it| it.group == group);
        let wrong = proposals.filter_map(|proposal| {
            let Proposal {
                operation, outcome, ..
            } = proposal;
            let times = content.executions(*operation);
            (!proposal.executions().contains(&times)).then(|| {
                format!(
                    "group {group}: operation {operation} ended with {outcome:?}, and was \
                     executed {times} times"
                )
            })
        });
        wrong.collect()
    }
}
