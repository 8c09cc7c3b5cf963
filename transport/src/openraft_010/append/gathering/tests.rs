//! Tests how long append requests are delayed for batching. The cases cover fast and slow peers,
//! and few and many concurrent writers.

use std::time::Duration;

use bytes::Bytes;
use tokio::sync::mpsc;
use tokio::time::advance;

use super::*;
use crate::openraft_010::testing::{TestConfig, entry, leader_vote, log_id};
use crate::openraft_010::wire::{AppendFrame, end_of};
use crate::raft_limits::APPEND_QUICK_MAX;

const MS: Duration = Duration::from_millis(1);
const US: Duration = Duration::from_micros(1);

type Request = AppendEntriesRequest<TestConfig>;

/// Builds a request with entries `from..to` and the commit index `committed`.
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

    /// Creates a fixture whose peer has already acknowledged one request, with the response time
    /// `took`.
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

    /// Takes the next request and records it as sent in a frame of `bytes` bytes.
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
async fn requests_to_a_slow_peer_are_sent_immediately() {
    let mut asked = Asked::answering_in(APPEND_QUICK_MAX + US).await;
    let start = Instant::now();
    for (from, to) in [(2, 3), (3, 4), (4, 4), (4, 5)] {
        asked.ask(request(from, to, 1));
        let left = asked.leave(10).await;
        assert_eq!(left.entries.len() as u64, to - from);
    }
    assert_eq!(start.elapsed(), Duration::ZERO);
}

/// Queues a commit update, and supplies two new entries after the sender has yielded `yields`
/// times. Returns the number of entries that are sent with the commit update.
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
async fn commit_is_sent_with_the_entries_of_ready_writers() {
    for (yields, entries) in [
        (APPEND_COMMIT_YIELDS_MAX, 2),
        (APPEND_COMMIT_YIELDS_MAX + 1, 0),
    ] {
        let mut far = Asked::answering_in(100 * MS).await;
        assert_eq!(entries_after(&mut far, yields), entries);
    }
}

/// Returns how many times the sender yields after it has sent a request with `entries` entries. The
/// clock is advanced by the duration `each` at every yield.
async fn yields_behind(entries: usize, each: Duration) -> usize {
    let (mut asked, entries) = (Asked::new(), entries as u64);
    asked.ask(request(0, entries, 0));
    asked.ask(request(entries, entries + 1, 0));
    asked.leave(10).await;
    let (mut leaving, mut yields) = (std::pin::pin!(asked.leave(10)), 0);
    while leaving.as_mut().now_or_never().is_none() {
        yields += 1;
        advance(each).await;
    }
    yields
}

#[tokio::test(start_paused = true)]
async fn number_of_yields_depends_on_the_size_of_the_previous_request() {
    for (entries, yields) in [
        (APPEND_CROWD_ENTRIES - 1, 1),
        (APPEND_CROWD_ENTRIES, APPEND_CROWD_YIELDS_MAX),
        (APPEND_FULL_ENTRIES - 1, APPEND_CROWD_YIELDS_MAX),
        (APPEND_FULL_ENTRIES, 0),
    ] {
        assert_eq!(
            yields_behind(entries, Duration::ZERO).await,
            yields,
            "{entries} entries"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn busy_node_stops_yielding_when_the_window_ends() {
    for (each, yields) in [(APPEND_CROWD_WINDOW - US, 2), (APPEND_CROWD_WINDOW, 1)] {
        assert_eq!(yields_behind(APPEND_CROWD_ENTRIES, each).await, yields);
    }
}

/// Requests are not delayed until the first response has arrived, because the peer's latency is
/// still unknown.
#[tokio::test(start_paused = true)]
async fn requests_are_not_delayed_before_the_first_response() {
    let mut asked = Asked::new();
    let start = Instant::now();
    for index in 1..8 {
        asked.ask(request(index, index + 1, 0));
        asked.leave(10).await;
    }
    assert_eq!(start.elapsed(), Duration::ZERO);
}

#[tokio::test(start_paused = true)]
async fn commit_is_sent_with_entries_that_arrive_within_its_window() {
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
async fn commit_without_entries_is_sent_when_its_window_ends() {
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
    // Requests with entries are not delayed.
    asked.ask(request(2, 3, 1));
    asked.leave(10).await;
    assert_eq!(start.elapsed(), APPEND_COMMIT_WINDOW);
}

#[tokio::test(start_paused = true)]
async fn request_that_cannot_merge_with_a_commit_is_sent_after_it() {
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
