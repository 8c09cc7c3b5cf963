//! The immediate result of a request on the node that serves it.

use futures_util::future::BoxFuture;
use futures_util::{FutureExt as _, TryFutureExt as _};

use super::MemberError;

/// The outcome of one request of a batch.
pub(crate) enum Outcome<T> {
    Ready(Result<T, MemberError>),
    /// The command is in the leader's log but no longer needs the network, because it waits for a slow
    /// state machine or for a lost majority. The future returns its result.
    Parked(BoxFuture<'static, Result<T, MemberError>>),
}

impl<T: 'static> Outcome<T> {
    pub(crate) fn map<U: 'static>(self, convert: fn(T) -> U) -> Outcome<U> {
        match self {
            Self::Ready(result) => Outcome::Ready(result.map(convert)),
            Self::Parked(result) => Outcome::Parked(result.map_ok(convert).boxed()),
        }
    }

    pub(super) const fn is_served(&self) -> bool {
        matches!(self, Self::Ready(Ok(_)))
    }

    pub(super) const fn is_parked(&self) -> bool {
        matches!(self, Self::Parked(_))
    }
}
