//! Aborts the process at the step of a membership change that the `die-at` header names, to test
//! that another node can complete the change.

use std::str::FromStr;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use quicraft_manager::{ChangeObserver, ChangePoint, ChangeStep, GroupName, InvalidGroupName};

/// The point of a membership change at which the process aborts, without flushing files or
/// notifying peers.
///
/// The text form is `before,promote,kv/3` for a per-group step, or `after,note-member` for a step
/// that runs once per change. If the group is omitted for a per-group step, the process aborts when
/// the first group reaches that step.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct AbortAt {
    /// Whether to abort after the step rather than before it.
    done: bool,
    step: ChangeStep,
    group: Option<GroupName>,
}

/// The reason why a text does not name a point of a membership change.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum InvalidPoint {
    #[error("{text:?} does not start with before or after")]
    Moment { text: String },
    #[error("unknown step {name:?}; examples are note-joining, add-learner and promote")]
    Step { name: String },
    #[error("invalid group name in {text:?}: {source}")]
    GroupName {
        text: String,
        source: InvalidGroupName,
    },
    #[error("{} is not a per-group step; leave {group} out", name_of(*step))]
    NeedlessGroup { step: ChangeStep, group: GroupName },
}

impl FromStr for AbortAt {
    type Err = InvalidPoint;

    fn from_str(text: &str) -> Result<Self, InvalidPoint> {
        let mut fields = text.splitn(3, ',');
        let done = match fields.next() {
            Some("before") => false,
            Some("after") => true,
            _ => {
                return Err(InvalidPoint::Moment {
                    text: text.to_owned(),
                });
            }
        };

        let name = fields.next().unwrap_or_default();
        let Some(step) = ChangeStep::ALL
            .into_iter()
            .find(|&step| name_of(step) == name)
        else {
            return Err(InvalidPoint::Step {
                name: name.to_owned(),
            });
        };

        let Some(group) = fields.next() else {
            return Ok(Self {
                done,
                step,
                group: None,
            });
        };
        let group = GroupName::parse(group).map_err(|source| InvalidPoint::GroupName {
            text: text.to_owned(),
            source,
        })?;
        if !is_per_group(step) {
            return Err(InvalidPoint::NeedlessGroup { step, group });
        }
        Ok(Self {
            done,
            step,
            group: Some(group),
        })
    }
}

/// Returns whether `step` is taken for each group, and not once for the whole change.
const fn is_per_group(step: ChangeStep) -> bool {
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

/// Returns the text form of a step, such as `note-joining` for `NoteJoining`.
fn name_of(step: ChangeStep) -> String {
    let mut name = String::new();
    for letter in format!("{step:?}").chars() {
        if letter.is_ascii_uppercase() && !name.is_empty() {
            name.push('-');
        }
        name.push(letter.to_ascii_lowercase());
    }
    name
}

impl ChangeObserver for AbortAt {
    fn at(&self, point: ChangePoint) -> BoxFuture<'static, ()> {
        let matches_group = self.group.is_none() || self.group == point.group;
        let matches_step = self.step == point.step && self.done == point.done;
        if matches_step && matches_group {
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
    fn points_are_parsed_or_rejected_with_a_reason() {
        let wanted = AbortAt {
            done: false,
            step: ChangeStep::AddLearner,
            group: "kv/3".parse().ok(),
        };
        assert_eq!("before,add-learner,kv/3".parse(), Ok(wanted));
        assert!("after,note-member".parse::<AbortAt>().unwrap().done);
        for (text, reason) in [
            ("", "before or after"),
            ("at,promote", "before or after"),
            ("before", "unknown step"),
            ("before,Promote", "unknown step"),
            ("before,promote,kv/3,", "invalid group name"),
            ("after,promote,KV", "invalid group name"),
            ("after,note-member,kv/3", "leave kv/3 out"),
        ] {
            let error = text.parse::<AbortAt>().unwrap_err().to_string();
            assert!(error.contains(reason), "{text}: {error}");
        }
    }
}
