//! Fault injection that aborts a node at a chosen point of a membership change.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use quicraft_manager::{ChangeObserver, ChangePoint, ChangeStep, GroupName, InvalidGroupName};

/// The point of a membership change at which the node that drives the change aborts.
///
/// The text form is `before,promote,kv/3` for a per-group step, or `after,note-member` for a step
/// that runs once per change. A per-group step without a group matches the first group to reach it.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct DieAt {
    /// Whether to abort after the step rather than before it.
    pub done: bool,
    /// The step at which to abort.
    pub step: ChangeStep,
    /// The group, for a per-group step.
    pub group: Option<GroupName>,
}

/// The error returned when parsing a [`DieAt`] fails.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum InvalidDieAt {
    /// The text does not have two or three comma-separated fields.
    #[error("invalid abort point {text:?}; expected WHEN,STEP or WHEN,STEP,GROUP")]
    Malformed {
        /// The text that was given.
        text: String,
    },
    /// The first field is neither `before` nor `after`.
    #[error("invalid WHEN {when:?}; expected before or after")]
    When {
        /// The first field.
        when: String,
    },
    /// The step is unknown.
    #[error("unknown step {step:?}; examples are note-joining, add-learner and promote")]
    Step {
        /// The step that was given.
        step: String,
    },
    /// The group name is invalid.
    #[error("invalid group name {group:?}")]
    Group {
        /// The group name that was given.
        group: String,
        /// The reason why the name is invalid.
        #[source]
        source: InvalidGroupName,
    },
    /// A group was given for a step that runs once per change.
    #[error("{} is not a per-group step; leave {group} out", name(*step))]
    NoGroup {
        /// The step that was given.
        step: ChangeStep,
        /// The group that was given.
        group: GroupName,
    },
}

impl DieAt {
    /// Creates the point after `step` if `done` is true, or before it otherwise.
    pub const fn new(done: bool, step: ChangeStep, group: Option<GroupName>) -> Self {
        Self { done, step, group }
    }

    /// Returns whether a change that has reached `point` should abort.
    pub fn is_at(&self, point: &ChangePoint) -> bool {
        let group = self.group.is_none() || self.group == point.group;
        (self.done, self.step) == (point.done, point.step) && group
    }

    /// Returns the step's name in text form, such as `note-joining`.
    pub fn step_name(&self) -> String {
        name(self.step)
    }

    /// Returns the group that the departing node must lead for a change to reach this point, if
    /// any.
    pub fn group_to_hand_over(&self) -> Option<&GroupName> {
        let group = self.group.as_ref();
        group.filter(|_| self.step == ChangeStep::MoveLeader)
    }

    /// Returns an observer that aborts the process at this point, without flushing files or
    /// notifying peers.
    pub fn observer(self) -> Arc<dyn ChangeObserver> {
        Arc::new(Dying(self))
    }
}

impl fmt::Display for DieAt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let when = if self.done { "after" } else { "before" };
        write!(f, "{when},{}", name(self.step))?;
        self.group
            .iter()
            .try_for_each(|group| write!(f, ",{group}"))
    }
}

impl FromStr for DieAt {
    type Err = InvalidDieAt;

    fn from_str(text: &str) -> Result<Self, InvalidDieAt> {
        let parts: Vec<_> = text.split(',').collect();
        let (when, step, group) = match *parts.as_slice() {
            [when, step] => (when, step, None),
            [when, step, group] => (when, step, Some(group)),
            _ => {
                let text = text.to_owned();
                return Err(InvalidDieAt::Malformed { text });
            }
        };
        let done = match when {
            "before" => false,
            "after" => true,
            _ => {
                let when = when.to_owned();
                return Err(InvalidDieAt::When { when });
            }
        };
        let named = ChangeStep::ALL.into_iter().find(|&it| name(it) == step);
        let step = named.ok_or_else(|| InvalidDieAt::Step {
            step: step.to_owned(),
        })?;
        let group = group.map(group_named).transpose()?;
        match group {
            Some(group) if !is_of_a_group(step) => Err(InvalidDieAt::NoGroup { step, group }),
            group => Ok(Self::new(done, step, group)),
        }
    }
}

fn group_named(text: &str) -> Result<GroupName, InvalidDieAt> {
    text.parse().map_err(|source| InvalidDieAt::Group {
        group: text.to_owned(),
        source,
    })
}

/// Returns the text form of a step, such as `note-joining` for `NoteJoining`.
pub fn name(step: ChangeStep) -> String {
    let mut name = String::new();
    for letter in format!("{step:?}").chars() {
        if letter.is_ascii_uppercase() && !name.is_empty() {
            name.push('-');
        }
        name.push(letter.to_ascii_lowercase());
    }
    name
}

/// Returns whether the step runs once per group, as opposed to once per change.
const fn is_of_a_group(step: ChangeStep) -> bool {
    !matches!(
        step,
        ChangeStep::NoteJoining
            | ChangeStep::AwaitSeat
            | ChangeStep::NoteMember
            | ChangeStep::NotePlace
            | ChangeStep::NoteMove
            | ChangeStep::NoteLeaving
            | ChangeStep::NoteRemoved
    )
}

struct Dying(DieAt);

impl ChangeObserver for Dying {
    fn at(&self, point: ChangePoint) -> BoxFuture<'static, ()> {
        if self.0.is_at(&point) {
            tracing::warn!(target: "quicraft::kv", %point, "aborting at the requested point");
            std::process::abort();
        }
        async {}.boxed()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_step_round_trips_through_text() {
        for step in ChangeStep::ALL {
            for done in [false, true] {
                let group = is_of_a_group(step).then(|| "kv/3".parse().unwrap());
                let at = DieAt::new(done, step, group);
                assert_eq!(at.to_string().parse::<DieAt>().unwrap(), at);
            }
        }
        let at = DieAt::new(false, ChangeStep::AddLearner, "kv/3".parse().ok());
        assert_eq!(at.to_string(), "before,add-learner,kv/3");
    }
}
