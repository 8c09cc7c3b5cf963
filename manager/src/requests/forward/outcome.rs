//! The immediate result of a request on the node that serves it.

use futures_util::future::BoxFuture;
use futures_util::{FutureExt as _, TryFutureExt as _};

use super::MemberError;
use crate::requests::trace::Stage;

/// The outcome of one request of a batch.
pub(crate) enum Outcome<T> {
    Ready(Result<T, MemberError>),
    /// The command is in the leader's log but no longer needs the network. The future returns its result.
    Parked(Awaited, BoxFuture<'static, Result<T, MemberError>>),
}

/// The thing for which a parked proposal waits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Awaited {
    /// The command is committed, but the state machine is slow.
    StateMachine,
    /// The leader cannot commit, because it has lost its majority.
    Majority,
}

impl Awaited {
    pub(super) const fn stage(self) -> Stage {
        match self {
            Self::StateMachine => Stage::Apply,
            Self::Majority => Stage::Commit,
        }
    }
}

impl<T: 'static> Outcome<T> {
    pub(crate) fn map<U: 'static>(self, convert: fn(T) -> U) -> Outcome<U> {
        match self {
            Self::Ready(result) => Outcome::Ready(result.map(convert)),
            Self::Parked(awaited, result) => {
                Outcome::Parked(awaited, result.map_ok(convert).boxed())
            }
        }
    }

    pub(super) const fn is_served(&self) -> bool {
        matches!(self, Self::Ready(Ok(_)))
    }

    pub(super) const fn is_parked(&self) -> bool {
        matches!(self, Self::Parked(..))
    }
}
