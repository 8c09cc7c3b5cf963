//! Builds and inspects append rejections that may contain a conflict hint.
//!
//! A conflict hint lists log IDs that the follower has. It lets a leader on openraft 0.10.2 find
//! the last matching entry in one round trip. openraft 0.10.0-alpha.37 neither produces nor uses
//! hints.

use openraft::RaftTypeConfig;
use openraft::raft::StreamAppendError;
use openraft::type_config::alias::{LogIdOf, VoteOf};

use super::AppendRejection;

/// Builds the rejection that a follower returns if its log does not contain `log_id`, the
/// `prev_log_id` of an append. `hint` optionally lists log IDs that the follower does have.
pub fn conflict<C: RaftTypeConfig>(
    log_id: LogIdOf<C>,
    hint: Option<Vec<LogIdOf<C>>>,
) -> AppendRejection<C> {
    // On 0.10.2, this import shadows the fallbacks `AppendError` and `ConflictHint` below.
    use openraft::raft::*;

    let hint = hint.map(ConflictHint::<C>::new);
    AppendError::Conflict { log_id, hint }.into()
}

/// Builds the rejection that a follower returns if it has seen a higher vote than the vote in an
/// append request. `vote` is that higher vote.
pub fn higher_vote<C: RaftTypeConfig>(vote: VoteOf<C>) -> AppendRejection<C> {
    StreamAppendError::<C>::HigherVote(vote).into()
}

/// Splits an append rejection into a `StreamAppendError`, which both openraft versions have, and
/// the conflict hint, which only 0.10.2 provides.
pub fn split_hint<C: RaftTypeConfig>(
    rejection: AppendRejection<C>,
) -> (StreamAppendError<C>, Option<Vec<LogIdOf<C>>>) {
    // On 0.10.2, this import shadows the fallback `AppendError` below.
    use openraft::raft::*;

    match AppendError::<C>::from(rejection) {
        AppendError::Conflict { log_id, hint } => (
            StreamAppendError::Conflict(log_id),
            hint.map(|hint| hint.log_ids),
        ),
        AppendError::HigherVote(vote) => (StreamAppendError::HigherVote(vote), None),
    }
}

/// The fallback for the alpha, which lacks this type.
enum AppendError<C: RaftTypeConfig> {
    Conflict {
        log_id: LogIdOf<C>,
        hint: Option<ConflictHint<C>>,
    },
    HigherVote(VoteOf<C>),
}

/// The fallback for the alpha, which lacks this type.
struct ConflictHint<C: RaftTypeConfig> {
    log_ids: Vec<LogIdOf<C>>,
}

impl<C: RaftTypeConfig> ConflictHint<C> {
    const fn new(log_ids: Vec<LogIdOf<C>>) -> Self {
        Self { log_ids }
    }
}

impl<C: RaftTypeConfig> From<StreamAppendError<C>> for AppendError<C> {
    fn from(error: StreamAppendError<C>) -> Self {
        match error {
            StreamAppendError::Conflict(log_id) => Self::Conflict { log_id, hint: None },
            StreamAppendError::HigherVote(vote) => Self::HigherVote(vote),
        }
    }
}

impl<C: RaftTypeConfig> From<AppendError<C>> for StreamAppendError<C> {
    fn from(error: AppendError<C>) -> Self {
        match error {
            AppendError::Conflict { log_id, .. } => Self::Conflict(log_id),
            AppendError::HigherVote(vote) => Self::HigherVote(vote),
        }
    }
}
