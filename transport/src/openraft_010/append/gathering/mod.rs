//! Decides when the next append request is sent, so that requests are batched where possible.
//!
//! Each append request has a fixed overhead in the leader's core, at both ends of the link, and in
//! the follower's core. That overhead is as high as the cost of dozens of entries.
//!
//! Before the sender sends a commit update (a request without entries), it therefore yields to
//! other tasks. The clients whose writes were just committed can then write again, and their
//! entries are sent in the same request. If the peer responds quickly, the sender also waits
//! briefly for such entries. Requests to a distant or slow peer never wait for a timer, because
//! latency matters more there.
//!
//! The sender also tries to keep concurrent writes in one batch. Clients that get their responses
//! together also write again together. Once a batch has been split, it therefore stays split, and
//! each part costs a separate request. A request is never delayed until an earlier response
//! arrives.

use std::pin::Pin;
use std::sync::Arc;

use futures_util::stream::{Inspect, Peekable};
use futures_util::{FutureExt, Stream, StreamExt};
use openraft::RaftTypeConfig;
use openraft::raft::AppendEntriesRequest;
use tokio::task::yield_now;
use tokio::time::{Instant, timeout, timeout_at};

use super::in_flight::InFlight;
use crate::limits::SESSION_IDLE;
use crate::raft_limits::{
    APPEND_COMMIT_WINDOW, APPEND_COMMIT_YIELDS_MAX, APPEND_CROWD_ENTRIES, APPEND_CROWD_WINDOW,
    APPEND_CROWD_YIELDS_MAX, APPEND_FULL_ENTRIES,
};
use crate::task::yield_once;

/// The result of waiting for the next request.
pub(super) enum Next<C: RaftTypeConfig> {
    Request(AppendEntriesRequest<C>),
    /// No request arrived within the timeout [`SESSION_IDLE`].
    Idle,
    /// There are no more requests.
    End,
}

/// Wraps openraft's request stream and batches its requests.
pub(super) struct Gathering<C, In>
where
    C: RaftTypeConfig,
    In: Stream<Item = AppendEntriesRequest<C>>,
{
    input: Peekable<Inspect<In, NoteMade<C>>>,
    in_flight: Arc<InFlight<C>>,
    /// The number of entries in the previous request.
    last_entries: usize,
}

/// A callback that records each request as soon as openraft creates it.
type NoteMade<C> = Box<dyn FnMut(&AppendEntriesRequest<C>) + Send>;

impl<C, In> Gathering<C, In>
where
    C: RaftTypeConfig,
    In: Stream<Item = AppendEntriesRequest<C>> + Unpin,
{
    pub(super) fn new(input: In, in_flight: Arc<InFlight<C>>) -> Self {
        let noting = Arc::clone(&in_flight);
        let note_made: NoteMade<C> = Box::new(move |request| noting.note_made(request));
        Self {
            input: input.inspect(note_made).peekable(),
            in_flight,
            last_entries: 0,
        }
    }

    /// Waits until the next request should be sent, and returns it.
    ///
    /// Not cancel safe, because dropping the future may lose a request.
    pub(super) async fn next(&mut self) -> Next<C> {
        let_writers_run(self.last_entries, !self.in_flight.is_empty()).await;
        let mut request = match timeout(SESSION_IDLE, self.input.next()).await {
            Ok(Some(request)) => request,
            Ok(None) => return Next::End,
            Err(_) => return Next::Idle,
        };
        if request.entries.is_empty() {
            request = self.with_entries(request).await;
        }
        self.last_entries = request.entries.len();
        Next::Request(request)
    }

    /// Delays `request`, which only updates the commit index, in case new entries can be sent with
    /// it.
    ///
    /// If openraft soon creates requests that can replace `request` (see `next_with`), returns the
    /// latest of them. Otherwise returns `request` itself.
    async fn with_entries(
        &mut self,
        mut request: AppendEntriesRequest<C>,
    ) -> AppendEntriesRequest<C> {
        let until = Instant::now() + APPEND_COMMIT_WINDOW;
        for _ in 0..APPEND_COMMIT_YIELDS_MAX {
            yield_once().await;
            while let Some(Some(next)) = self.next_with(&request).now_or_never() {
                request = next;
                if !request.entries.is_empty() {
                    return request;
                }
            }
        }
        while request.entries.is_empty()
            && self.in_flight.is_quick()
            && let Ok(Some(next)) = timeout_at(until, self.next_with(&request)).await
        {
            request = next;
        }
        request
    }

    /// Returns the next request from openraft if it can replace `alone`, a request without entries.
    /// That is the case if both have the same vote and `prev_log_id`. openraft then applies one
    /// acknowledgement to both requests.
    ///
    /// This method is cancel safe.
    async fn next_with(
        &mut self,
        alone: &AppendEntriesRequest<C>,
    ) -> Option<AppendEntriesRequest<C>> {
        let joins = |next: &AppendEntriesRequest<C>| {
            next.vote == alone.vote && next.prev_log_id == alone.prev_log_id
        };
        Pin::new(&mut self.input).next_if(joins).await
    }
}

/// Yields to other tasks, so that clients that are ready to write can add their entries before
/// openraft builds the next request.
async fn let_writers_run(last_entries: usize, is_unanswered: bool) {
    match last_entries {
        APPEND_FULL_ENTRIES.. => {}
        APPEND_CROWD_ENTRIES.. => {
            let until = Instant::now() + APPEND_CROWD_WINDOW;
            for _ in 0..APPEND_CROWD_YIELDS_MAX {
                yield_now().await;
                if Instant::now() >= until {
                    return;
                }
            }
        }
        // One yield lowers the CPU time per write when many clients write to many groups, and more
        // yields gain nothing. A lone client has no frame in flight, so it never waits.
        _ if is_unanswered => yield_now().await,
        _ => {}
    }
}

#[cfg(test)]
mod tests;
