//! The result types of an append, which openraft 0.10.2 replaced.

use openraft::RaftTypeConfig;
use openraft::raft::StreamAppendError;
use openraft::type_config::alias::LogIdOf;

type AppendError<C> = StreamAppendError<C>;
#[allow(deprecated, reason = "0.10.2 keeps this name as a deprecated stub")]
type AppendResult<C> = openraft::raft::AppendEntriesResponse<C>;

/// Names the append types of the openraft version in this build.
pub trait AppendTypes {
    /// See [`AppendRejection`].
    type Rejection;
    /// See [`AppendResponse`].
    type Response;
}

const _: () = {
    use openraft::raft::*;

    impl<C: RaftTypeConfig> AppendTypes for C {
        type Rejection = AppendError<C>;
        type Response = AppendResult<C>;
    }
};

/// The reason why a follower rejected an append.
pub type AppendRejection<C> = <C as AppendTypes>::Rejection;

/// The response to a single `append_entries` call.
pub type AppendResponse<C> = <C as AppendTypes>::Response;

/// The response to one request of an append stream: the last matching log ID, or a rejection.
pub type AppendOutcome<C> = Result<Option<LogIdOf<C>>, AppendRejection<C>>;

/// Converts the response to an append whose entries follow `prev` and end at `last`.
pub fn outcome_of<C: RaftTypeConfig>(
    response: AppendResponse<C>,
    prev: Option<LogIdOf<C>>,
    last: Option<LogIdOf<C>>,
) -> AppendOutcome<C> {
    response.into_stream_result(prev, last)
}

/// Converts the outcome of an append that was accepted completely or rejected.
pub fn response_of<C: RaftTypeConfig>(outcome: AppendOutcome<C>) -> AppendResponse<C> {
    outcome.into()
}

/// Stands in for the alpha's inherent method. In 0.10.2 a response already is an outcome.
trait IntoStreamResult<T>: Sized {
    fn into_stream_result(self, _prev: T, _last: T) -> Self {
        self
    }
}

impl<T, E> IntoStreamResult<T> for Result<T, E> {}
