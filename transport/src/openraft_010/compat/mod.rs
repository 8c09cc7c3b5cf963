//! Bridges the API differences between openraft 0.10.0-alpha.37 and 0.10.2.
//!
//! Cargo selects one of the two versions for a build and does not tell this crate which. The code
//! here compiles against both by relying on name resolution: a glob import inside a block shadows
//! the items of the enclosing module. Each file defines a fallback for the names that the alpha
//! lacks, and then glob-imports openraft inside a block. With 0.10.2 the names resolve to
//! openraft's own items, and with the alpha they resolve to the fallbacks.
//!
//! This module is public only for `quicraft-manager` and the tests. It is not part of the API, and
//! it will be removed together with support for the alpha.

#![allow(
    dead_code,
    unused_imports,
    clippy::useless_conversion,
    reason = "each openraft version uses only one half of the definitions"
)]

mod append;
mod hint;
mod membership;
mod vote;

pub use self::append::{
    AppendOutcome, AppendRejection, AppendResponse, AppendTypes, outcome_of, response_of,
};
pub use self::hint::{conflict, higher_vote, split_hint};
pub use self::membership::{MembershipTypes, StandardMembership};
pub use self::vote::transfer_vote_request;
pub(crate) use self::vote::{TransferClaim, transfer_claim};

/// Returns whether this build uses openraft 0.10.0-alpha.37.
pub fn is_alpha<C: openraft::RaftTypeConfig>() -> bool {
    use std::any::TypeId;
    TypeId::of::<AppendRejection<C>>() == TypeId::of::<openraft::raft::StreamAppendError<C>>()
}

/// Calls a function that has two parameters in openraft 0.10.0-alpha.37 and three in 0.10.2, such
/// as `Raft::client_write_many`. On 0.10.2, the third argument is the default value of its type.
pub trait CallWithDefault<A, B, Added, Output> {
    /// Calls the function with the two arguments that both versions take.
    fn call_with_default(self, a: A, b: B) -> Output;
}

impl<F: FnOnce(A, B) -> Output, A, B, Output> CallWithDefault<A, B, (), Output> for F {
    fn call_with_default(self, a: A, b: B) -> Output {
        self(a, b)
    }
}

impl<F, A, B, Added, Output> CallWithDefault<A, B, (Added,), Output> for F
where
    F: FnOnce(A, B, Added) -> Output,
    Added: Default,
{
    fn call_with_default(self, a: A, b: B) -> Output {
        self(a, b, Added::default())
    }
}
