//! Aborts the process at the step of a membership change that the `die-at` header names, to test
//! that another node can complete the change.

use std::str::FromStr;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use quicraft_manager::{ChangeObserver, ChangePoint, ChangeStep, GroupName};

/// The point of a membership change at which the process aborts, without flushing files or
/// notifying peers.
///
/// The text form is `before,promote,kv/3` for a per-group step, or `after,note-member` for a step
/// that runs once per change. A per-group step without a group matches the first group to reach it.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct AbortAt {
    /// Whether to abort after the step rather than before it.
    done: bool,
    step: ChangeStep,
    group: Option<GroupName>,
}

impl FromStr for AbortAt {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut fields = text.splitn(3, ',');
        let done = match fields.next() {
            Some("before") => false,
            Some("after") => true,
            _ => return Err(format!("{text:?} does not start with before or after")),
        };
        let name = fields.next().unwrap_or_default();
        let step = ChangeStep::ALL.into_iter().find(|&it| name_of(it) == name);
        let step = step.ok_or_else(|| {
            format!("unknown step {name:?}; examples are note-joining, add-learner and promote")
        })?;
        let group = fields.next().map(GroupName::parse).transpose();
        let group = group.map_err(|error| format!("invalid group name in {text:?}: {error}"))?;
        let is_per_group = !name.starts_with("note-") && step != ChangeStep::AwaitSeat;
        match group {
            Some(group) if !is_per_group => {
                Err(format!("{name} is not a per-group step; leave {group} out"))
            }
            group => Ok(Self { done, step, group }),
        }
    }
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
        let is_group = self.group.is_none() || self.group == point.group;
        if (self.done, self.step) == (point.done, point.step) && is_group {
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
            let error = text.parse::<AbortAt>().unwrap_err();
            assert!(error.contains(reason), "{text}: {error}");
        }
    }
}
