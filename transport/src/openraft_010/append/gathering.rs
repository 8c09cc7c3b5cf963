//! Which request leaves next, and when: what could leave together does.
//!
//! An append costs as much as dozens of entries, for the leader's core, for both ends of the link and
//! for the follower's core. So a commit that nothing else carries lets the writers run that it has
//! answered, and with a peer that answers quickly it waits a moment for their entries. For a peer that is
//! far or slow no request waits for a timer, because there the time counts that it is on its way.

use std::pin::Pin;
use std::sync::Arc;

use futures_util::stream::{Inspect, Peekable};
use futures_util::{FutureExt, Stream, StreamExt};
use openraft::RaftTypeConfig;
use openraft::raft::AppendEntriesRequest;
use tokio::time::{Instant, timeout, timeout_at};

use super::in_flight::InFlight;
use crate::limits::SESSION_IDLE;
use crate::openraft_010::limits::{
    APPEND_COMMIT_WINDOW, APPEND_COMMIT_YIELDS_MAX, APPEND_FULL_ENTRIES,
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
    /// Whether the last request had [`APPEND_FULL_ENTRIES`].
    was_full: bool,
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
            was_full: false,
        }
    }

    /// The next request, when it is to leave.
    ///
    /// Not cancel safe: a dropped wait may have taken a request.
    pub(super) async fn next(&mut self) -> Next<C> {
        if !self.was_full && !self.in_flight.is_empty() {
            // Whoever is about to write joins the next request. Measured with `quicraft-bench
            // cluster`: 45 us of CPU a write instead of 75 with 1,024 clients of 64 groups, 23 instead
            // of 43 with 64 of one; more turns gain nothing, and a client alone waits for none.
            tokio::task::yield_now().await;
        }
        let mut request = match timeout(SESSION_IDLE, self.input.next()).await {
            Ok(Some(request)) => request,
            Ok(None) => return Next::End,
            Err(_) => return Next::Idle,
        };
        if request.entries.is_empty() {
            request = self.with_entries(request).await;
        }
        self.was_full = request.entries.len() >= APPEND_FULL_ENTRIES;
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

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use bytes::Bytes;
    use tokio::sync::mpsc;
    use tokio::time::advance;

    use super::*;
    use crate::openraft_010::limits::APPEND_QUICK_MAX;
    use crate::openraft_010::testing::{TestConfig, entry, leader_vote, log_id};
    use crate::openraft_010::wire::{AppendFrame, end_of};

    const MS: Duration = Duration::from_millis(1);
    const US: Duration = Duration::from_micros(1);

    type Request = AppendEntriesRequest<TestConfig>;

    /// Entries `from..to` behind a log that is committed to `committed`.
    fn request(from: u64, to: u64, committed: u64) -> Request {
        Request {
            vote: leader_vote(3, 1),
            prev_log_id: from.checked_sub(1).map(|index| log_id(3, 1, index)),
            entries: (from..to).map(|index| entry(3, 1, index, "x")).collect(),
            leader_commit: Some(log_id(3, 1, committed)),
        }
    }

    struct Asked {
        requests: Option<mpsc::Sender<Request>>,
        in_flight: Arc<InFlight<TestConfig>>,
        gathering: Gathering<TestConfig, futures_util::stream::BoxStream<'static, Request>>,
    }

    impl Asked {
        fn new() -> Self {
            let (requests, mut input) = mpsc::channel(8);
            let input = futures_util::stream::poll_fn(move |cx| input.poll_recv(cx)).boxed();
            let in_flight = Arc::new(InFlight::new());
            Self {
                requests: Some(requests),
                gathering: Gathering::new(input, Arc::clone(&in_flight)),
                in_flight,
            }
        }

        /// One with a peer that has answered entries after `took`.
        async fn answering_in(took: Duration) -> Self {
            let mut this = Self::new();
            this.ask(request(1, 2, 0));
            this.leave(10).await;
            advance(took).await;
            this.in_flight.pop();
            this
        }

        fn ask(&self, request: Request) {
            self.requests.as_ref().unwrap().try_send(request).unwrap();
        }

        /// Takes the next request, and sends it in a frame of so many bytes.
        async fn leave(&mut self, bytes: usize) -> Request {
            let Next::Request(request) = self.gathering.next().await else {
                panic!("no request")
            };
            self.in_flight.push(&AppendFrame {
                body: Bytes::from(vec![0; bytes]),
                prev: request.prev_log_id,
                last: end_of(&request),
                closes: true,
            });
            request
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_peer_that_is_not_quick_gets_every_request_at_once() {
        let mut asked = Asked::answering_in(APPEND_QUICK_MAX + US).await;
        let start = Instant::now();
        for (from, to) in [(2, 3), (3, 4), (4, 4), (4, 5)] {
            asked.ask(request(from, to, 1));
            let left = asked.leave(10).await;
            assert_eq!(left.entries.len() as u64, to - from);
        }
        assert_eq!(start.elapsed(), Duration::ZERO);
    }

    /// The entries of the request that leaves, if some come when tasks have run so often behind a commit.
    fn entries_after(asked: &mut Asked, yields: usize) -> usize {
        asked.ask(request(2, 2, 1));
        let requests = asked.requests.clone().unwrap();
        let mut leaving = std::pin::pin!(asked.leave(10));
        for yielded in 0.. {
            if yielded == yields {
                requests.try_send(request(2, 4, 1)).unwrap();
            }
            if let Some(left) = leaving.as_mut().now_or_never() {
                return left.entries.len();
            }
        }
        unreachable!()
    }

    #[tokio::test(start_paused = true)]
    async fn a_commit_travels_with_the_entries_of_the_writers_that_are_ready() {
        for (yields, entries) in [
            (APPEND_COMMIT_YIELDS_MAX, 2),
            (APPEND_COMMIT_YIELDS_MAX + 1, 0),
        ] {
            let mut far = Asked::answering_in(100 * MS).await;
            assert_eq!(entries_after(&mut far, yields), entries);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn behind_a_full_request_the_next_one_lets_nobody_run_first() {
        let full = APPEND_FULL_ENTRIES as u64;
        for (entries, at_once) in [(full - 1, false), (full, true)] {
            let mut asked = Asked::new();
            asked.ask(request(0, entries, 0));
            asked.ask(request(entries, entries + 1, 0));
            asked.leave(10).await;
            assert_eq!(asked.leave(10).now_or_never().is_some(), at_once);
        }
    }

    /// Before the first answer nobody knows how far the peer is.
    #[tokio::test(start_paused = true)]
    async fn nothing_is_gathered_before_the_first_answer() {
        let mut asked = Asked::new();
        let start = Instant::now();
        for index in 1..8 {
            asked.ask(request(index, index + 1, 0));
            asked.leave(10).await;
        }
        assert_eq!(start.elapsed(), Duration::ZERO);
    }

    #[tokio::test(start_paused = true)]
    async fn a_commit_travels_with_the_entries_that_come_within_its_window() {
        let mut asked = Asked::answering_in(MS).await;
        asked.ask(request(2, 2, 1));
        let Asked {
            requests,
            gathering,
            ..
        } = &mut asked;
        let start = Instant::now();
        let later = async {
            tokio::time::sleep(APPEND_COMMIT_WINDOW - US).await;
            let sender = requests.as_ref().unwrap();
            sender.try_send(request(2, 4, 1)).unwrap();
        };
        let (next, ()) = tokio::join!(gathering.next(), later);
        let Next::Request(next) = next else {
            panic!("no request")
        };
        assert_eq!(
            (next.entries.len(), next.leader_commit),
            (2, Some(log_id(3, 1, 1)))
        );
        assert!(start.elapsed() <= APPEND_COMMIT_WINDOW);
    }

    #[tokio::test(start_paused = true)]
    async fn a_commit_alone_leaves_at_the_end_of_its_window() {
        let mut asked = Asked::answering_in(MS).await;
        asked.ask(request(2, 2, 0));
        asked.ask(request(2, 2, 1));
        let start = Instant::now();
        let left = asked.leave(10).await;
        assert_eq!(
            (left.entries.len(), left.leader_commit),
            (0, Some(log_id(3, 1, 1)))
        );
        assert_eq!(start.elapsed(), APPEND_COMMIT_WINDOW);
        // It holds up no entries.
        asked.ask(request(2, 3, 1));
        asked.leave(10).await;
        assert_eq!(start.elapsed(), APPEND_COMMIT_WINDOW);
    }

    #[tokio::test(start_paused = true)]
    async fn what_cannot_join_a_commit_follows_it() {
        let mut asked = Asked::answering_in(MS).await;
        asked.ask(request(2, 2, 1));
        asked.ask(request(5, 6, 1));
        assert!(asked.leave(10).await.entries.is_empty());
        assert_eq!(asked.leave(10).await.entries.len(), 1);

        asked.in_flight.pop();
        asked.in_flight.pop();
        asked.ask(request(6, 6, 2));
        asked.requests = None;
        assert!(asked.leave(10).await.entries.is_empty());
        assert!(matches!(asked.gathering.next().await, Next::End));
    }
}
