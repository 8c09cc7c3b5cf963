//! Defines common names for the result types of an append, which differ between openraft
//! 0.10.0-alpha.37 and 0.10.2.

use openraft::RaftTypeConfig;
use openraft::raft::StreamAppendError;
use openraft::type_config::alias::LogIdOf;

type AppendError<C> = StreamAppendError<C>;
#[allow(deprecated, reason = "0.10.2 keeps this name as a deprecated stub")]
type AppendResult<C> = openraft::raft::AppendEntriesResponse<C>;

/// Provides the result types of an append for the openraft version in this build.
pub trait AppendTypes {
    /// See [`AppendRejection`].
    type Rejection;
    /// See [`AppendResponse`].
    type Response;
}

const _: () = {
    // On 0.10.2, this import shadows the fallbacks `AppendError` and `AppendResult` above.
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

/// Converts openraft's response to an append request into an [`AppendOutcome`]. `prev` is the log
/// ID before the request's first entry, and `last` is the log ID of its last entry.
pub fn outcome_of<C: RaftTypeConfig>(
    response: AppendResponse<C>,
    prev: Option<LogIdOf<C>>,
    last: Option<LogIdOf<C>>,
) -> AppendOutcome<C> {
    response.into_stream_result(prev, last)
}

/// Converts an [`AppendOutcome`] into the response type of openraft's `append_entries`. The append
/// must have been either accepted completely or rejected.
pub fn response_of<C: RaftTypeConfig>(outcome: AppendOutcome<C>) -> AppendResponse<C> {
    outcome.into()
}

/// Provides `into_stream_result` on openraft 0.10.2, which lacks this method of 0.10.0-alpha.37.
/// The method returns `self`, because a 0.10.2 response already has the required type.
trait IntoStreamResult<T>: Sized {
    fn into_stream_result(self, _prev: T, _last: T) -> Self {
        self
    }
}

impl<T, E> IntoStreamResult<T> for Result<T, E> {}
