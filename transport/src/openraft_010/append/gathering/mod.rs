//! Which request leaves next, and when: what could leave together does.
//!
//! An append costs as much as dozens of entries, for the leader's core, for both ends of the link and
//! for the follower's core. So a commit that nothing else carries lets the writers run that it has
//! answered, and with a peer that answers quickly it waits a moment for their entries. For a peer that is
//! far or slow no request waits for a timer, because there the time counts that it is on its way.
//!
//! A crowd of writers is kept together: those that were answered together write again together, and one
//! that was split stays split, with an append for each part. No request waits for an answer.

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
use crate::openraft_010::limits::{
    APPEND_COMMIT_WINDOW, APPEND_COMMIT_YIELDS_MAX, APPEND_CROWD_ENTRIES, APPEND_CROWD_WINDOW,
    APPEND_CROWD_YIELDS_MAX, APPEND_FULL_ENTRIES,
};
use crate::task::yield_once;

/// What comes next.
pub(super) enum Next<C: RaftTypeConfig> {
    Request(AppendEntriesRequest<C>),
    /// There was nothing to send for [`SESSION_IDLE`].
    Idle,
    /// There are no more requests.
    End,
}

/// The requests of openraft, gathered.
pub(super) struct Gathering<C, In>
where
    C: RaftTypeConfig,
    In: Stream<Item = AppendEntriesRequest<C>>,
{
    input: Peekable<Inspect<In, NoteMade<C>>>,
    in_flight: Arc<InFlight<C>>,
    /// Entries of the last request.
    last_entries: usize,
}

/// Takes note of a request as soon as openraft has made it.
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

    /// The next request, when it is to leave.
    ///
    /// Not cancel safe: a dropped wait may have taken a request.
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

    /// A request that says the same as one without entries, and has some if they come in time.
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

    /// The next request, if it says the same as one without entries, and more. openraft takes the acknowledgement
    /// of the later one for both. Cancel safe.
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

/// Lets the writers that are ready add to the next request, before openraft makes it.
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
        // Measured with `quicraft-bench cluster`: 45 us of CPU a write instead of 75 with 1,024 clients of 64
        // groups. More turns gain nothing there, and a client alone waits for none.
        _ if is_unanswered => yield_now().await,
        _ => {}
    }
}

#[cfg(test)]
mod tests;
