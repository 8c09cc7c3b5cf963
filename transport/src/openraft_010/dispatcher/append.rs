//! The follower's end of an append stream.
//!
//! Frames that have arrived together and continue each other become one request to openraft, for which an append
//! costs as much as dozens of entries. Each frame still has its own answer, and none waits for another to arrive.
//!
//! All of it is polled by the task that reads and writes the stream: openraft's own `stream_append` has another one,
//! and wakes both for each request.

use std::future::ready;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::stream::{self, StreamExt};
use openraft::RaftTypeConfig;
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse, StreamAppendResult};
use openraft::storage::RaftStateMachine;
use openraft::type_config::alias::LogIdOf;

use super::{RaftService, stopped};
use crate::Refusal;
use crate::limits::SESSION_REQUESTS_MAX;
use crate::openraft_010::limits::{APPEND_JOINED_BYTES_MAX, APPEND_JOINED_FRAMES_MAX};
use crate::openraft_010::wire::{AppendReply, decode_append, end_of};
use crate::raft_common::dispatcher::internal;
use crate::raft_common::line::form_of;
use crate::raft_common::snapshot::SnapshotIo;
use crate::service::{AppendStreamReplies, AppendStreamRequests, CallContext};

/// One frame, as it is answered.
struct Received<C: RaftTypeConfig> {
    /// Its entries and those of the frames that have joined it; none if it has joined an earlier one itself.
    request: Option<AppendEntriesRequest<C>>,
    /// Up to where the log matches when it is taken.
    last: Option<LogIdOf<C>>,
}

/// Frames in their order, up to the first that is refused.
type Frames<C> = Vec<Result<Received<C>, Refusal>>;

/// Joins the requests of frames, each with its bytes. Nothing is taken behind a refusal: it would leave a gap.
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

impl<C, SM, S> RaftService<C, SM, S>
where
    C: RaftTypeConfig,
    SM: RaftStateMachine<C, SnapshotData = S::Data>,
    S: SnapshotIo,
{
    /// Answers append frames in their order, while later ones are read and handed over.
    pub(super) fn append_session(
        self,
        context: CallContext,
        requests: AppendStreamRequests,
    ) -> AppendStreamReplies {
        let service = Arc::new(self);
        let decoding = Arc::clone(&service);
        let arrived = requests.ready_chunks(APPEND_JOINED_FRAMES_MAX);
        let frames = arrived.scan(false, move |refused, bodies| {
            let decoded = |body: Bytes| (decoding.decode(&context, &body), body.len());
            let frames = (!*refused).then(|| join(bodies.into_iter().map(decoded)));
            *refused = frames.iter().flatten().any(Result::is_err);
            ready(frames.map(stream::iter))
        });
        let answers = frames.flatten().map(move |frame| {
            let service = Arc::clone(&service);
            async move { service.append(frame?).await }
        });
        let answers = answers.buffered(SESSION_REQUESTS_MAX);
        Box::pin(stream::unfold(Some(answers), async |answers| {
            let mut answers = answers?;
            let answer = answers.next().await?;
            // Nothing is said behind one that is no success.
            let more = matches!(answer, Ok(Ok(_))).then_some(answers);
            let reply =
                answer.and_then(|said| AppendReply::<C>::from(said).encode().map_err(internal));
            Some((reply, more))
        }))
    }

    /// The request in a frame, if openraft may be given it.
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

    /// What openraft says to a frame.
    async fn append(&self, frame: Received<C>) -> Result<StreamAppendResult<C>, Refusal> {
        // This leaves only behind the success of the frame that it has joined.
        let Some(request) = frame.request else {
            return Ok(Ok(frame.last));
        };
        let prev = request.prev_log_id.clone();
        match self.raft.append_entries(request).await.map_err(stopped)? {
            // openraft takes all or nothing. Were it otherwise, joined frames would be acknowledged wrongly.
            AppendEntriesResponse::PartialSuccess(_) => {
                Err(internal("a part of an append was taken"))
            }
            response => Ok(response.into_stream_result(prev, frame.last)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::openraft_010::testing::{TestConfig, entry, leader_vote, log_id};

    type Request = AppendEntriesRequest<TestConfig>;

    /// Entries `from..to` of a leader that has committed those before them.
    fn request(from: u64, to: u64) -> Request {
        let before = Some(log_id(3, 1, from - 1));
        Request {
            vote: leader_vote(3, 1),
            prev_log_id: before,
            entries: (from..to).map(|index| entry(3, 1, index, "x")).collect(),
            leader_commit: before,
        }
    }

    /// Of each frame: the entries that openraft is given with it, and the index that its answer names.
    fn joined(requests: Vec<(Request, usize)>) -> Vec<(Option<usize>, u64)> {
        let frames = join(requests.into_iter().map(|(it, bytes)| (Ok(it), bytes)));
        let told = |it: Received<_>| {
            (
                it.request.map(|it| it.entries.len()),
                it.last.unwrap().index,
            )
        };
        frames.into_iter().flatten().map(told).collect()
    }

    #[test]
    fn frames_that_continue_each_other_are_one_request_with_the_last_commit() {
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
    fn a_gap_an_overlap_and_another_vote_begin_another_request() {
        let mut later_term = request(3, 4);
        later_term.vote = leader_vote(4, 1);
        for (next, last) in [(request(4, 5), 4), (request(2, 3), 2), (later_term, 3)] {
            let frames = joined(vec![(request(1, 3), 1), (next, 1)]);
            assert_eq!(frames, [(Some(2), 2), (Some(1), last)]);
        }
    }

    #[test]
    fn frames_join_up_to_the_limit_and_not_one_byte_past_it() {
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
