//! Compares the outcome that each proposal reported with how often its command was executed.

use quicraft_checker::history::Outcome;
use tokio::time::Instant;

use crate::kv::Content;

/// The most executions of an idempotent command without a session. Each retry needs a lost link or
/// a change of leader within the request's timeout.
const REPEATS_MAX: u32 = 12;

/// A finished proposal.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Proposal {
    pub(crate) group: u64,
    pub(crate) operation: u64,
    /// Whether the client allowed the command to be executed more than once.
    pub(super) may_repeat: bool,
    pub(super) outcome: Outcome,
    pub(crate) ended: Instant,
}

impl Proposal {
    /// Returns whether the client was told that the command was executed.
    pub(crate) const fn is_acknowledged(&self) -> bool {
        !matches!(self.outcome, Outcome::NotDone | Outcome::Unknown)
    }

    /// Returns how often the command may have been executed at most.
    const fn executions_max(&self) -> u32 {
        match self.outcome {
            Outcome::NotDone => 0,
            _ if self.may_repeat => REPEATS_MAX,
            _ => 1,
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
    /// Returns the operations of `group` that have been acknowledged.
    pub(crate) fn acknowledged(&self, group: u64) -> impl Iterator<Item = u64> {
        let proposals = self.all.iter();
        proposals
            .filter(move |proposal| proposal.group == group && proposal.is_acknowledged())
            .map(|proposal| proposal.operation)
    }

    /// Describes each proposal to `group` whose outcome contradicts the group's final `content`,
    /// or that `is_required` selects although it is missing from `content`.
    pub(crate) fn contradictions(
        &self,
        group: u64,
        content: &Content,
        is_required: impl Fn(&Proposal) -> bool,
    ) -> Vec<String> {
        let proposals = self.all.iter().filter(|it| it.group == group);
        let wrong = proposals.filter_map(|proposal| {
            let Proposal {
                operation, outcome, ..
            } = proposal;
            let times = content.executions(*operation);
            let allowed = u32::from(is_required(proposal))..=proposal.executions_max();
            (!allowed.contains(&times)).then(|| {
                format!(
                    "group {group}: operation {operation} ended with {outcome:?}, and was \
                     executed {times} times"
                )
            })
        });
        wrong.collect()
    }
}
