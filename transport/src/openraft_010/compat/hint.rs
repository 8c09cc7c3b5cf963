//! Conflict hints, with which a leader on openraft 0.10.2 finds the end of a follower's matching
//! log in one round trip. The alpha neither produces nor uses them.

use openraft::RaftTypeConfig;
use openraft::raft::StreamAppendError;
use openraft::type_config::alias::{LogIdOf, VoteOf};

use super::AppendRejection;

/// Returns the rejection of an append whose previous log ID, `log_id`, is not in the follower's
/// log. `hint` lists log IDs that the follower does have.
pub fn conflict<C: RaftTypeConfig>(
    log_id: LogIdOf<C>,
    hint: Option<Vec<LogIdOf<C>>>,
) -> AppendRejection<C> {
    use openraft::raft::*;

    let hint = hint.map(ConflictHint::<C>::new);
    AppendError::Conflict { log_id, hint }.into()
}

/// Returns the rejection of an append by a follower that has seen the higher vote `vote`.
pub fn higher_vote<C: RaftTypeConfig>(vote: VoteOf<C>) -> AppendRejection<C> {
    StreamAppendError::<C>::HigherVote(vote).into()
}

/// Splits a rejection into the part that both versions have and its conflict hint, if any.
pub fn split_hint<C: RaftTypeConfig>(
    rejection: AppendRejection<C>,
) -> (StreamAppendError<C>, Option<Vec<LogIdOf<C>>>) {
    use openraft::raft::*;

    match AppendError::<C>::from(rejection) {
        AppendError::Conflict { log_id, hint } => (
            StreamAppendError::Conflict(log_id),
            hint.map(|hint| hint.log_ids),
        ),
        AppendError::HigherVote(vote) => (StreamAppendError::HigherVote(vote), None),
    }
}

enum AppendError<C: RaftTypeConfig> {
    Conflict {
        log_id: LogIdOf<C>,
        hint: Option<ConflictHint<C>>,
    },
    HigherVote(VoteOf<C>),
}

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
