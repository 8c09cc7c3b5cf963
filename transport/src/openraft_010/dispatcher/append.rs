//! Handles an append stream on the follower.
//!
//! Consecutive frames that arrive together are merged into one openraft request, because the
//! overhead of a request is as high as the cost of dozens of entries. Every frame still gets its
//! own response, and no frame is delayed to wait for another frame.
//!
//! The task that reads and writes the stream also polls all futures in this module. Using
//! openraft's own `stream_append` would add a second task, and every request would wake both tasks.

use std::future::ready;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::stream::{self, StreamExt};
use openraft::RaftTypeConfig;
use openraft::raft::AppendEntriesRequest;
use openraft::storage::RaftStateMachine;
use openraft::type_config::alias::LogIdOf;
use tokio::task::coop::unconstrained;

use super::{RaftService, stopped};
use crate::limits::SESSION_REQUESTS_MAX;
use crate::openraft_010::compat::{AppendOutcome, outcome_of};
use crate::openraft_010::limits::{APPEND_JOINED_BYTES_MAX, APPEND_JOINED_FRAMES_MAX};
use crate::openraft_010::wire::{AppendReply, decode_append, end_of};
use crate::raft_common::dispatcher::internal;
use crate::raft_common::line::form_of;
use crate::raft_common::snapshot::SnapshotIo;
use crate::service::{AppendStreamReplies, AppendStreamRequests, CallContext};
use crate::{Refusal, RefusalCode};

/// An append frame that the follower has received but has not responded to yet.
struct Received<C: RaftTypeConfig> {
    /// The request to pass to openraft, including the entries of any later frames that were merged
    /// into it. This is `None` if this frame was itself merged into an earlier frame.
    request: Option<AppendEntriesRequest<C>>,
    /// The log ID up to which the follower's log matches the leader's log once this frame has been
    /// accepted.
    last: Option<LogIdOf<C>>,
}

/// Received append frames in order of arrival. If a frame was refused, its error is the last
/// element.
type Frames<C> = Vec<Result<Received<C>, Refusal>>;

/// Merges consecutive append requests into one, where each starts at the log ID at which the
/// previous request ends. Returns one element for each frame, because every frame still needs its
/// own response. Each input item holds a frame's decoded request and its size in bytes.
///
/// Stops at the first request that was refused, because accepting later requests would leave a gap
/// in the log.
fn join<C: RaftTypeConfig>(
    requests: impl ExactSizeIterator<Item = (Result<AppendEntriesRequest<C>, Refusal>, usize)>,
) -> Frames<C> {
    let mut frames: Frames<C> = Vec::with_capacity(requests.len());
    let (mut first, mut joined_bytes) = (0, 0);
    for (request, bytes) in requests {
        let request = match request {
            Ok(request) => request,
            Err(refusal) => {
                frames.push(Err(refusal));
                break;
            }
        };
        let last = end_of(&request);
        joined_bytes += bytes;
        let open = frames
            .get_mut(first)
            .and_then(|it| it.as_mut().ok()?.request.as_mut());
        let request = match open {
            Some(open) if joined_bytes <= APPEND_JOINED_BYTES_MAX && continues(open, &request) => {
                open.entries.extend(request.entries);
                open.leader_commit = open.leader_commit.take().max(request.leader_commit);
                None
            }
            _ => {
                (first, joined_bytes) = (frames.len(), bytes);
                Some(request)
            }
        };
        frames.push(Ok(Received { request, last }));
    }
    frames
}

fn continues<C: RaftTypeConfig>(
    request: &AppendEntriesRequest<C>,
    next: &AppendEntriesRequest<C>,
) -> bool {
    next.vote == request.vote && next.prev_log_id == end_of(request)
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
        let (service, version) = (Arc::new(self), context.version);
        let decoding = Arc::clone(&service);
        let arrived = requests.ready_chunks(APPEND_JOINED_FRAMES_MAX);
        let frames = arrived.scan(false, move |refused, bodies| {
            let decoded = |body: Bytes| (decoding.decode(&context, &body), body.len());
            let frames = (!*refused).then(|| join(bodies.into_iter().map(decoded)));
            *refused = frames.iter().flatten().any(Result::is_err);
            ready(frames.map(stream::iter))
        });
        let replies = frames.flatten().map(move |frame| {
            let service = Arc::clone(&service);
            // When a task has used up its budget, tokio defers its futures and resumes them in a
            // different order, so the requests would reach openraft out of order.
            unconstrained(async move { service.append(frame?).await })
        });
        let replies = replies.buffered(SESSION_REQUESTS_MAX);
        Box::pin(stream::unfold(
            Some((replies, None)),
            move |state| async move {
                let (mut replies, matched) = state?;
                let reply = replies.next().await?;
                let reply = reply.and_then(|outcome| {
                    check_order(AppendReply::<C>::new(outcome, version), matched.as_ref())
                });
                // The session ends after the first unsuccessful response.
                let next = match &reply {
                    Ok(AppendReply::Matched(matched)) => Some((replies, matched.clone())),
                    _ => None,
                };
                Some((
                    reply.and_then(|reply| reply.encode().map_err(internal)),
                    next,
                ))
            },
        ))
    }

    /// Decodes the request in a frame and checks that it may be passed to openraft.
    fn decode(
        &self,
        context: &CallContext,
        body: &[u8],
    ) -> Result<AppendEntriesRequest<C>, Refusal> {
        let request = decode_append::<C>(body, form_of(context.method));
        let request =
            request.map_err(|error| self.dispatcher.undecodable_append(context, error))?;
        self.check_leader(context, &request.vote)?;
        Ok(request)
    }

    /// Passes a frame's request to openraft and returns the result.
    async fn append(&self, frame: Received<C>) -> Result<AppendOutcome<C>, Refusal> {
        // This response is sent only after the frame that it was merged into has succeeded.
        let Some(request) = frame.request else {
            return Ok(Ok(frame.last));
        };
        let prev = request.prev_log_id.clone();
        let end = end_of(&request);
        let response = self.raft.append_entries(request).await.map_err(stopped)?;
        match outcome_of::<C>(response, prev, end.clone()) {
            // openraft accepts all entries or none. A partial success would make the
            // acknowledgements of merged frames wrong.
            Ok(matched) if matched < end => Err(internal("only part of an append was accepted")),
            outcome => Ok(outcome.map(|_| frame.last)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::openraft_010::testing::{TestConfig, entry, leader_vote, log_id};

    type Request = AppendEntriesRequest<TestConfig>;

    /// Builds a request with the entries `from..to`. Its commit index is the entry just before
    /// `from`.
    fn request(from: u64, to: u64) -> Request {
        let before = Some(log_id(3, 1, from - 1));
        Request {
            vote: leader_vote(3, 1),
            prev_log_id: before,
            entries: (from..to).map(|index| entry(3, 1, index, "x")).collect(),
            leader_commit: before,
        }
    }

    /// Merges `requests` and summarizes the result. For each frame, returns the number of entries
    /// that are passed to openraft (`None` if the frame was merged into an earlier one) and the log
    /// index that is acknowledged.
    fn joined(requests: Vec<(Request, usize)>) -> Vec<(Option<usize>, u64)> {
        let frames = join(requests.into_iter().map(|(it, bytes)| (Ok(it), bytes)));
        let summarize = |it: Received<_>| {
            (
                it.request.map(|it| it.entries.len()),
                it.last.unwrap().index,
            )
        };
        frames.into_iter().flatten().map(summarize).collect()
    }

    #[test]
    fn consecutive_frames_merge_into_one_request_with_the_latest_commit() {
        let requests = [request(1, 3), request(3, 4), request(4, 4)];
        let mut frames = join(requests.into_iter().map(|it| (Ok(it), 1)))
            .into_iter()
            .flatten();
        let first = frames.next().unwrap();
        let all = first.request.unwrap();
        assert_eq!(all.entries, request(1, 4).entries);
        assert_eq!(all.prev_log_id, Some(log_id(3, 1, 0)));
        assert_eq!(all.leader_commit, Some(log_id(3, 1, 3)));
        assert_eq!(first.last, Some(log_id(3, 1, 2)));
        let others: Vec<_> = frames.map(|it| (it.request.is_some(), it.last)).collect();
        assert_eq!(others, [(false, Some(log_id(3, 1, 3))); 2]);
    }

    #[test]
    fn gap_overlap_or_different_vote_starts_a_new_request() {
        let mut later_term = request(3, 4);
        later_term.vote = leader_vote(4, 1);
        for (next, last) in [(request(4, 5), 4), (request(2, 3), 2), (later_term, 3)] {
            let frames = joined(vec![(request(1, 3), 1), (next, 1)]);
            assert_eq!(frames, [(Some(2), 2), (Some(1), last)]);
        }
    }

    #[test]
    fn conflict_at_the_acknowledged_log_id_is_refused() {
        let check = |index| {
            let conflict = AppendReply::<TestConfig>::Conflict(log_id(3, 1, index));
            check_order(conflict, Some(&log_id(3, 1, 5))).map_err(|refusal| refusal.code)
        };
        assert_eq!(check(5), Err(RefusalCode::Busy));
        assert_eq!(check(6), Ok(AppendReply::Conflict(log_id(3, 1, 6))));
    }

    #[test]
    fn frames_merge_only_up_to_the_byte_limit() {
        let sizes = [APPEND_JOINED_BYTES_MAX - 1, 1, 1, 1];
        let frames = joined(
            (1..)
                .zip(sizes)
                .map(|(at, bytes)| (request(at, at + 1), bytes))
                .collect(),
        );
        assert_eq!(frames, [(Some(2), 1), (None, 2), (Some(2), 3), (None, 4)]);
    }
}
