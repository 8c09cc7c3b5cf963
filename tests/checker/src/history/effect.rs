//! The effect of an operation on a register, and what the operation reveals about its value.

use super::operation::{Action, Operation, Outcome, Value};

/// The effect of an operation on a register, as far as its response reveals.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Effect {
    /// The register held this value and is unchanged.
    Saw(Option<Value>),
    /// The register held a value other than this one and is unchanged.
    SawOther(Option<Value>),
    /// The register was set to this value.
    Write(Value),
    /// The register held `from` and was set to `to`.
    Swap { from: Option<Value>, to: Value },
    /// The register was set to `to` if it held `from`.
    MaybeSwap { from: Option<Value>, to: Value },
    /// No register could have produced the response.
    Impossible,
}

impl Effect {
    /// Returns the register's value after this effect, or `None` if the effect is impossible in
    /// `state`.
    pub(super) fn apply(self, state: Option<Value>) -> Option<Option<Value>> {
        let (possible, after) = match self {
            Self::Saw(value) => (state == value, state),
            Self::SawOther(than) => (state != than, state),
            Self::Write(value) => (true, Some(value)),
            Self::Swap { from, to } => (state == from, Some(to)),
            Self::MaybeSwap { from, to } => (true, if state == from { Some(to) } else { state }),
            Self::Impossible => (false, state),
        };
        possible.then_some(after)
    }

    /// Returns the value that this effect may write.
    pub(super) fn writes(self) -> Option<Value> {
        match self {
            Self::Write(to) | Self::Swap { to, .. } | Self::MaybeSwap { to, .. } => Some(to),
            Self::Saw(_) | Self::SawOther(_) | Self::Impossible => None,
        }
    }

    /// Returns the value that the register must have held.
    pub(super) fn needs(self) -> Option<Value> {
        match self {
            Self::Saw(value) | Self::Swap { from: value, .. } => value,
            Self::SawOther(_) | Self::Write(_) | Self::MaybeSwap { .. } | Self::Impossible => None,
        }
    }

    /// Returns the value that this effect may have observed.
    pub(super) fn may_need(self) -> Option<Value> {
        match self {
            Self::MaybeSwap { from, .. } => from,
            other => other.needs(),
        }
    }
}

/// An operation prepared for the search.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Entry {
    /// The operation's index in the input.
    pub(super) number: usize,
    /// The operation's effect.
    pub(super) effect: Effect,
    /// The earliest time at which the operation can have taken effect.
    pub(super) begun: u64,
    /// The latest such time. `None` marks an open operation, which may take effect at any later
    /// time or never.
    pub(super) ended: Option<u64>,
}

impl Entry {
    /// Converts `operation`. Returns `Ok(None)` if it reveals nothing about the register.
    ///
    /// # Errors
    ///
    /// Returns [`Mismatched`] if its outcome does not fit its action, or if it ended before it
    /// began.
    pub(super) fn of(number: usize, operation: &Operation) -> Result<Option<Self>, Mismatched> {
        let done = |effect| Some((effect, Some(operation.ended)));
        let found = match (operation.action, operation.outcome) {
            (_, Outcome::NotDone) | (Action::Read, Outcome::Unknown) => None,
            (Action::Read, Outcome::Read(value)) => done(Effect::Saw(value)),
            (Action::Write(value), Outcome::Written) => done(Effect::Write(value)),
            (Action::Write(value), Outcome::Unknown) => Some((Effect::Write(value), None)),
            (
                Action::Swap {
                    expected: from,
                    new: to,
                },
                outcome,
            ) => match outcome {
                Outcome::Swapped => done(Effect::Swap { from, to }),
                Outcome::Kept(found) if found == from => done(Effect::Impossible),
                Outcome::Kept(found) => done(Effect::Saw(found)),
                Outcome::KeptUnseen => done(Effect::SawOther(from)),
                Outcome::Unknown => Some((Effect::MaybeSwap { from, to }, None)),
                Outcome::Read(_) | Outcome::Written | Outcome::NotDone => return Err(Mismatched),
            },
            _ => return Err(Mismatched),
        };
        let begun = operation.begun;
        let entry = found.map(|(effect, ended)| Self {
            number,
            effect,
            begun,
            ended,
        });
        match entry {
            Some(Self {
                ended: Some(ended), ..
            }) if ended < begun => Err(Mismatched),
            entry => Ok(entry),
        }
    }
}

/// The error for an operation whose outcome does not fit its action.
#[derive(Debug)]
pub(super) struct Mismatched;
