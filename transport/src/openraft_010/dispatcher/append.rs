//! Handles an append stream on the follower.
//!
//! The task that reads and writes the stream also polls all futures in this module. Using
//! openraft's own `stream_append` would add a second task, and every request would wake both tasks.

use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{self, Stream, StreamExt};
use openraft::RaftTypeConfig;
use openraft::raft::AppendEntriesRequest;
use openraft::storage::RaftStateMachine;
use openraft::type_config::alias::LogIdOf;
use tokio::task::coop::unconstrained;
use tokio::time::Instant;

use super::{RaftService, stopped};
use crate::limits::SESSION_REQUESTS_MAX;
use crate::openraft_010::wire::{AppendReply, decode_append, end_of};
use crate::raft_common::dispatcher::internal;
use crate::raft_common::host_value::sharing;
use crate::raft_common::offload;
use crate::raft_common::snapshot::SnapshotIo;
use crate::raft_common::wire::WireError;
use crate::raft_limits::APPEND_COMMIT_WINDOW;
use crate::service::{AppendStreamReplies, AppendStreamRequests, CallContext};
use crate::{Refusal, RefusalCode};

/// The responses of one append stream, which end after the first unsuccessful one.
struct Session<C: RaftTypeConfig, R> {
    /// `None` once the session has ended.
    replies: Option<R>,
    /// The log ID that was acknowledged last.
    matched: Option<LogIdOf<C>>,
}

impl<C, R> Session<C, R>
where
    C: RaftTypeConfig,
    R: Stream<Item = Result<AppendReply<C>, Refusal>> + Unpin,
{
    /// Returns the next encoded response, or `None` if the session or its requests have ended.
    async fn next_response(&mut self) -> Option<Result<Bytes, Refusal>> {
        let replies = self.replies.as_mut()?;
        let reply = replies.next().await?;

        let reply = reply.and_then(|reply| check_order(reply, self.matched.as_ref()));
        match &reply {
            Ok(AppendReply::Matched(end) | AppendReply::MatchedWithDelay(end, _)) => {
                self.matched = end.clone();
            }
            _ => self.replies = None,
        }
        Some(reply.and_then(|reply| reply.encode().map_err(internal)))
    }
}

/// Replaces a false log conflict with a `Busy` error, and returns any other `reply` unchanged. A
/// conflict is false if it is at `matched`, the log ID that this stream has just acknowledged.
///
/// Such a conflict arises if a request overtakes the previous request while openraft's input queue
/// is full. Raft tolerates the reordering, but the leader would conclude from the conflict that
/// this node has lost entries. After a `Busy` error, the leader simply sends the request again.
fn check_order<C: RaftTypeConfig>(
    reply: AppendReply<C>,
    matched: Option<&LogIdOf<C>>,
) -> Result<AppendReply<C>, Refusal> {
    match &reply {
        AppendReply::Conflict(log_id) | AppendReply::HintedConflict(log_id, _)
            if Some(log_id) == matched =>
        {
            let text = "an append overtook the one before it and must be sent again";
            Err(Refusal::new(RefusalCode::Busy, text))
        }
        _ => Ok(reply),
    }
}

impl<C, SM, S> RaftService<C, SM, S>
where
    C: RaftTypeConfig,
    SM: RaftStateMachine<C, SnapshotData = S::Data>,
    S: SnapshotIo,
{
    /// Handles an append stream and returns the stream of responses, which are in request order.
    /// Later frames are read and passed to openraft while earlier frames are still being processed.
    pub(super) fn append_session(
        self,
        context: CallContext,
        requests: AppendStreamRequests,
    ) -> AppendStreamReplies {
        let service = Arc::new(self);
        let checker = Arc::clone(&service);

        let decoder = service.dispatcher.decoder(&context);
        let decoded = Box::pin(requests.then(move |body| {
            offload::decode(body, move |body| {
                sharing(body, |bytes| decode_append::<C>(bytes, decoder))
            })
        }));

        let has_refused = false;
        let checked = decoded.scan(has_refused, move |has_refused, request| {
            // Accepting a frame after one that was refused would leave a gap in the log.
            if *has_refused {
                return ready(None);
            }
            let request = checker.check(&context, request);
            *has_refused = request.is_err();
            ready(Some(request))
        });

        let replies = checked
            .map(move |request| {
                let service = Arc::clone(&service);
                // Disable tokio's cooperative budget. When a task has used up its budget, tokio
                // defers its futures and resumes them in a different order, so the requests would
                // reach openraft out of order.
                unconstrained(async move { service.append(request?).await })
            })
            .buffered(SESSION_REQUESTS_MAX);

        let session = Session {
            replies: Some(replies),
            matched: None,
        };
        Box::pin(stream::unfold(session, |mut session| async move {
            let response = session.next_response().await?;
            Some((response, session))
        }))
    }

    /// Checks that a decoded `request` may be passed to openraft.
    fn check(
        &self,
        context: &CallContext,
        request: Result<AppendEntriesRequest<C>, WireError>,
    ) -> Result<AppendEntriesRequest<C>, Refusal> {
        let request =
            request.map_err(|error| self.dispatcher.undecodable_append(context, error))?;
        self.check_append(context, &request)?;
        if !request.entries.is_empty() {
            self.check_storage()?;
        }
        Ok(request)
    }

    /// Passes a request to openraft, and returns the response for the leader.
    async fn append(&self, request: AppendEntriesRequest<C>) -> Result<AppendReply<C>, Refusal> {
        let end = end_of(&request);
        let has_entries = request.prev_log_id != end;
        let is_under_load = self.load.record(has_entries, Instant::now());

        let outcome = self.raft.append_entries(request).await.map_err(stopped)?;
        // Treat a partial match as an error, because openraft accepts all entries or none, and the
        // next request starts where this request ends.
        if outcome.as_ref().is_ok_and(|matched| *matched < end) {
            return Err(internal("only part of an append was accepted"));
        }

        let delay = if !is_under_load {
            Duration::ZERO
        } else if let Some(guard) = &self.guard {
            guard.commit_delay()
        } else {
            APPEND_COMMIT_WINDOW
        };
        Ok(AppendReply::new(outcome).allowing(delay))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::openraft_010::testing::{TestConfig, log_id};

    #[test]
    fn conflict_at_the_acknowledged_log_id_is_refused() {
        let check = |index| {
            let conflict = AppendReply::<TestConfig>::Conflict(log_id(3, 1, index));
            check_order(conflict, Some(&log_id(3, 1, 5))).map_err(|refusal| refusal.code)
        };
        assert_eq!(check(5), Err(RefusalCode::Busy));
        assert_eq!(check(6), Ok(AppendReply::Conflict(log_id(3, 1, 6))));
    }
}
