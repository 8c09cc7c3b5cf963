//! Tests the append pipeline against a mock peer.

use std::sync::Mutex;
use std::time::Duration;

use futures_util::{FutureExt, StreamExt};
use openraft::metrics::RaftDataMetrics;
use openraft::raft::AppendError;
use openraft::type_config::TypeConfigExt as _;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, timeout};

use super::*;
use crate::openraft_010::testing::{
    GROUP, TestConfig, WIDE, entry, leader_vote, limits, log_id, played_session,
};
use crate::openraft_010::wire::decode_append;
use crate::raft_common::errors::Route;
use crate::raft_common::host_value::EntryDecoder;
use crate::raft_common::wire::OversizedEntry;
use crate::{NodeId, Refusal, RefusalCode};

const ROUTE: Route = Route {
    own: 1,
    target: 2,
    group: GROUP,
};

type Request = AppendEntriesRequest<TestConfig>;
type Reply = AppendReply<TestConfig>;

/// Builds a request with entries `from..to`, each containing `size` bytes of text.
fn request(from: u64, to: u64, size: usize) -> Request {
    Request {
        vote: leader_vote(3, 1),
        prev_log_id: from.checked_sub(1).map(|index| log_id(3, 1, index)),
        entries: (from..to)
            .map(|index| entry(3, 1, index, &"x".repeat(size)))
            .collect(),
        leader_commit: None,
    }
}

/// Wraps the sending or receiving half of an append stream, and records when that half is dropped.
struct Half<T>(T, &'static str, Dropped);

type Dropped = Arc<Mutex<Vec<&'static str>>>;

impl<T> Drop for Half<T> {
    fn drop(&mut self) {
        self.2.lock().unwrap().push(self.1);
    }
}

impl<T: FrameSender> FrameSender for Half<T> {
    fn send(&mut self, body: Bytes) -> impl Future<Output = Result<(), CallError>> + Send {
        self.0.send(body)
    }

    fn release_idle(&mut self) {
        self.0.release_idle();
    }
}

impl<T: ReplyReceiver> ReplyReceiver for Half<T> {
    fn next(&mut self) -> impl Future<Output = Option<Result<Bytes, CallError>>> + Send {
        self.0.next()
    }
}

/// A test fixture that runs an append pipeline. The test supplies the requests and also acts as the
/// peer.
struct Played {
    requests: mpsc::Sender<Request>,
    frames: mpsc::Receiver<Bytes>,
    replies: Option<mpsc::Sender<Result<Bytes, Refusal>>>,
    output: BoxStream<'static, StreamItem<TestConfig>>,
    unsendable: Arc<Mutex<Vec<UnsendableEntry>>>,
    outage: Outage,
    dropped: Dropped,
}

impl Played {
    fn start(window: usize, limits: FrameLimits) -> Self {
        Self::with_log(window, limits, None)
    }

    fn with_log(window: usize, limits: FrameLimits, log: Option<OwnLog<TestConfig>>) -> Self {
        let (sender, receiver, frames, replies) = played_session(window);
        let (requests, mut input) = mpsc::channel(64);
        let input = stream::poll_fn(move |cx| input.poll_recv(cx));
        let unsendable = Arc::new(Mutex::new(Vec::new()));
        let on_unsendable = {
            let unsendable = Arc::clone(&unsendable);
            move |entry: &UnsendableEntry| unsendable.lock().unwrap().push(entry.clone())
        };
        let context = AppendContext {
            ends: ROUTE.into(),
            limits: Box::new(move || limits),
            verified: Arc::default(),
            on_unsendable: Arc::new(on_unsendable),
            // The peer is always reachable.
            outage: Outage::new(|_| Box::pin(std::future::ready(true))),
        };
        let outage = context.outage.clone();
        let dropped = Dropped::default();
        let sender = Half(sender, "sender", Arc::clone(&dropped));
        let receiver = Half(receiver, "receiver", Arc::clone(&dropped));
        let output = pipeline(input, sender, receiver, log, context);
        Self {
            requests,
            frames,
            replies: Some(replies),
            output,
            unsendable,
            outage,
            dropped,
        }
    }

    fn wide() -> Self {
        Self::start(64, WIDE)
    }

    /// Returns the next item from the pipeline if one becomes available without further input, and
    /// `None` otherwise.
    ///
    /// The pipeline yields between requests, and up to 64 requests can be queued. This function
    /// therefore polls many more than 64 times before it gives up.
    async fn poll(&mut self) -> Option<Option<StreamItem<TestConfig>>> {
        for _ in 0..200 {
            let item = self.output.next().now_or_never();
            if item.is_some() {
                return item;
            }
            tokio::task::yield_now().await;
        }
        None
    }

    async fn ask(&self, request: Request) {
        self.requests.send(request).await.unwrap();
    }

    async fn reply(&self, reply: Reply) {
        self.reply_bytes(Ok(reply.encode().unwrap())).await;
    }

    async fn reply_bytes(&self, reply: Result<Bytes, Refusal>) {
        self.replies.as_ref().unwrap().send(reply).await.unwrap();
    }

    /// Returns the number of requests that the pipeline has not consumed yet.
    fn queued(&self) -> usize {
        self.requests.max_capacity() - self.requests.capacity()
    }

    fn sent(&mut self) -> usize {
        std::iter::from_fn(|| self.frames.try_recv().ok()).count()
    }

    async fn next(&mut self) -> Option<StreamItem<TestConfig>> {
        timeout(Duration::from_secs(5), self.output.next())
            .await
            .unwrap()
    }

    /// Asserts that the session has ended and released its channels.
    async fn assert_over(mut self) {
        assert!(self.next().await.is_none());
        drop(self.output);
        assert!(self.requests.is_closed());
        assert!(self.replies.is_none_or(|replies| replies.is_closed()));
    }
}

fn matched(index: u64) -> Reply {
    Reply::Matched(Some(log_id(3, 1, index)))
}

fn acknowledged(item: Option<StreamItem<TestConfig>>) -> u64 {
    item.unwrap().unwrap().unwrap().unwrap().index()
}

fn is_unreachable(item: Option<StreamItem<TestConfig>>) -> bool {
    matches!(item, Some(Err(RPCError::Unreachable(_))))
}

fn is_network_error(item: Option<StreamItem<TestConfig>>) -> bool {
    matches!(item, Some(Err(RPCError::Network(_))))
}

#[tokio::test(start_paused = true)]
async fn requests_are_pipelined_and_responses_stay_in_order() {
    let mut played = Played::wide();
    for index in 0..40 {
        played.ask(request(index, index + 1, 1)).await;
    }
    assert!(played.poll().await.is_none());
    assert_eq!(
        played.sent(),
        40,
        "all requests are in flight before the first response"
    );
    for index in 0..40 {
        played.reply(matched(index)).await;
        assert_eq!(acknowledged(played.next().await), index);
        assert!(played.poll().await.is_none());
    }
}

#[tokio::test(start_paused = true)]
async fn stream_ends_once_it_is_behind_the_start_of_the_log() {
    let (_sender, metrics) = TestConfig::watch_channel(RaftDataMetrics {
        purged: Some(log_id(3, 1, 5)),
        ..RaftDataMetrics::default()
    });
    let logs = Arc::new(OwnLogs::default());
    let _listing = logs.list::<TestConfig>(GROUP, metrics, Stopped::never());
    let mut played = Played::with_log(64, WIDE, logs.get(GROUP));
    for last in [5, 4] {
        played.ask(request(last + 1, last + 1, 1)).await;
        assert!(played.poll().await.is_none());
        played.reply(matched(last)).await;
        assert_eq!(acknowledged(played.next().await), last);
    }
    played.assert_over().await;
}

#[tokio::test(start_paused = true)]
async fn request_that_has_waited_for_a_link_is_sent_only_by_a_leader() {
    for is_leading in [true, false] {
        let (_sender, metrics) = TestConfig::watch_channel(RaftDataMetrics {
            replication: is_leading.then(Default::default),
            ..RaftDataMetrics::default()
        });
        let logs = Arc::new(OwnLogs::default());
        let _listing = logs.list::<TestConfig>(GROUP, metrics, Stopped::never());
        let mut played = Played::with_log(64, WIDE, logs.get(GROUP));
        played.outage.set_reported(true);
        played.ask(request(1, 2, 1)).await;
        assert_eq!(played.poll().await.is_none(), is_leading);
        assert_eq!(played.frames.try_recv().is_ok(), is_leading);
    }
}

#[tokio::test(start_paused = true)]
async fn only_the_last_of_simultaneous_acknowledgements_is_reported() {
    let mut played = Played::wide();
    for index in 0..5 {
        played.ask(request(index, index + 1, 1)).await;
    }
    assert!(played.poll().await.is_none());
    for index in 0..3 {
        played.reply(matched(index)).await;
    }
    assert_eq!(acknowledged(played.next().await), 2);
    assert!(played.poll().await.is_none());

    // A rejection does not hide the acknowledgements before it.
    played.reply(matched(3)).await;
    played.reply(Reply::Conflict(log_id(3, 1, 3))).await;
    assert_eq!(acknowledged(played.next().await), 3);
    let conflict = played.next().await.unwrap().unwrap();
    assert_eq!(
        conflict,
        Err(AppendError::Conflict {
            log_id: log_id(3, 1, 3),
            hint: None
        })
    );
    played.assert_over().await;
}

#[tokio::test(start_paused = true)]
async fn a_full_window_stops_taking_requests() {
    let mut played = Played::start(3, WIDE);
    for index in 0..10 {
        played.ask(request(index, index + 1, 1)).await;
    }
    assert!(played.poll().await.is_none());
    // Three requests are in the window and one is waiting for a slot. The rest have not been taken.
    assert_eq!(played.queued(), 6);
    assert_eq!(played.sent(), 3);
    assert!(played.poll().await.is_none());
    assert_eq!(played.queued(), 3);
}

#[tokio::test(start_paused = true)]
async fn probe_session_ends_after_its_response() {
    let mut played = Played::wide();
    let Played { requests, .. } = &mut played;
    requests.send(request(5, 5, 0)).await.unwrap();
    *requests = mpsc::channel(1).0;
    assert!(played.poll().await.is_none());
    assert_eq!(played.sent(), 1);
    played.reply(matched(4)).await;
    assert_eq!(acknowledged(played.next().await), 4);
    // The peer has not closed its side of the session.
    assert!(!played.replies.as_ref().unwrap().is_closed());
    played.assert_over().await;
}

#[tokio::test(start_paused = true)]
async fn match_at_the_start_of_the_log_is_a_success() {
    let mut played = Played::wide();
    played.ask(request(0, 0, 0)).await;
    played.reply(Reply::Matched(None)).await;
    assert_eq!(played.next().await.unwrap().unwrap(), Ok(None));
}

/// Returns a pipeline and a request that the pipeline must split. The request has four 108-byte
/// entries, and only two of them fit in a frame.
fn split() -> (Played, Request) {
    (Played::start(64, limits(256, 1_000)), request(10, 14, 100))
}

/// Protocol rule R7: a long request is sent as several frames.
#[tokio::test(start_paused = true)]
async fn a_long_request_is_split_and_acknowledged_once() {
    let (mut played, request) = split();
    played.ask(request).await;
    assert!(played.poll().await.is_none());
    let mut indexes = Vec::new();
    while let Ok(frame) = played.frames.try_recv() {
        let part = decode_append::<TestConfig>(&frame, EntryDecoder::default()).unwrap();
        indexes.push((part.prev_log_id.unwrap().index(), part.entries.len()));
    }
    assert_eq!(indexes, [(9, 2), (11, 2)]);
    played.reply(matched(11)).await;
    assert!(played.poll().await.is_none());
    played.reply(matched(13)).await;
    assert_eq!(acknowledged(played.next().await), 13);
    assert!(played.poll().await.is_none());
}

#[tokio::test(start_paused = true)]
async fn session_aborted_within_a_split_request_reports_the_accepted_part() {
    let (mut played, request) = split();
    played.ask(request).await;
    played.reply(matched(11)).await;
    played
        .reply_bytes(Err(Refusal::new(RefusalCode::Busy, "later")))
        .await;
    assert_eq!(acknowledged(played.next().await), 11);
    assert!(is_unreachable(played.next().await));
    played.assert_over().await;
}

#[tokio::test(start_paused = true)]
async fn a_partial_acknowledgement_ends_the_session() {
    let mut played = Played::wide();
    played.ask(request(10, 14, 1)).await;
    played.ask(request(14, 15, 1)).await;
    played.reply(matched(11)).await;
    assert_eq!(acknowledged(played.next().await), 11);
    played.assert_over().await;
}

#[tokio::test(start_paused = true)]
async fn a_conflict_ends_the_session() {
    for (acknowledged, conflict) in [(None, 9), (Some(11), 11)] {
        let (mut played, request) = split();
        played.ask(request).await;
        if let Some(index) = acknowledged {
            played.reply(matched(index)).await;
        }
        played.reply(Reply::Conflict(log_id(3, 1, conflict))).await;
        let item = played.next().await.unwrap().unwrap();
        assert_eq!(
            item,
            Err(AppendError::Conflict {
                log_id: log_id(3, 1, conflict),
                hint: None
            })
        );
        played.assert_over().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_higher_vote_ends_the_session() {
    let mut played = Played::wide();
    played.ask(request(10, 14, 1)).await;
    played.reply(Reply::HigherVote(leader_vote(4, 2))).await;
    let item = played.next().await.unwrap().unwrap();
    assert_eq!(item, Err(AppendError::HigherVote(leader_vote(4, 2))));
    played.assert_over().await;
}

/// Protocol rule R8: a response that refers to entries that were not sent is reported as an error.
#[tokio::test(start_paused = true)]
async fn implausible_responses_are_errors() {
    let bad = [
        matched(14),
        matched(8),
        Reply::Matched(None),
        Reply::Matched(Some(log_id(9, 1, 12))),
        Reply::Conflict(log_id(3, 1, 13)),
    ];
    let bad = bad.map(|reply| reply.encode().unwrap());
    for reply in bad.into_iter().chain([Bytes::from_static(b"\x07")]) {
        let mut played = Played::wide();
        played.ask(request(10, 14, 1)).await;
        played.reply_bytes(Ok(reply)).await;
        assert!(is_unreachable(played.next().await));
        played.assert_over().await;
    }
}

#[tokio::test(start_paused = true)]
async fn broken_session_fails_only_after_taking_a_request() {
    // openraft waits out its backoff before it yields the request.
    let mut played = Played::wide();
    played.replies = None;
    played.frames.close();
    assert!(played.poll().await.is_none());
    played.ask(request(0, 1, 1)).await;
    assert!(is_network_error(played.next().await));
    played.assert_over().await;
}

#[tokio::test(start_paused = true)]
async fn response_stream_ending_early_is_a_network_error() {
    let mut played = Played::wide();
    played.ask(request(10, 14, 1)).await;
    assert!(played.poll().await.is_none());
    played.replies = None;
    assert!(is_network_error(played.next().await));
    played.assert_over().await;
}

#[tokio::test(start_paused = true)]
async fn failed_send_is_reported_after_outstanding_responses() {
    let mut played = Played::wide();
    played.ask(request(0, 1, 1)).await;
    assert!(played.poll().await.is_none());
    played.frames.close();
    played.ask(request(1, 2, 1)).await;
    assert!(played.poll().await.is_none());
    played.reply(matched(0)).await;
    assert_eq!(acknowledged(played.next().await), 0);
    played.replies = None;
    // `TestSender` reports that the link was lost.
    assert!(is_network_error(played.next().await));
    played.assert_over().await;
}

#[tokio::test(start_paused = true)]
async fn oversized_entry_ends_the_session_after_earlier_entries() {
    let mut played = Played::start(64, limits(1_000, 50));
    let mut long = request(10, 12, 1);
    long.entries.push(entry(3, 1, 12, &"x".repeat(100)));
    long.entries.push(entry(3, 1, 13, ""));
    played.ask(long).await;
    assert!(played.poll().await.is_none());
    assert_eq!(played.sent(), 1);
    played.reply(matched(11)).await;
    assert_eq!(acknowledged(played.next().await), 11);
    let Some(Err(RPCError::Unreachable(error))) = played.next().await else {
        panic!("no error")
    };
    let text = error.to_string();
    for part in ["group 7", "entry 12", "107 bytes", "at most 50"] {
        assert!(text.contains(part), "{text}");
    }
    let expected = UnsendableEntry::TooLarge(OversizedEntry {
        index: 12,
        size: 107,
        limit: 50,
    });
    assert_eq!(*played.unsendable.lock().unwrap(), [expected]);
    played.assert_over().await;
}

#[tokio::test(start_paused = true)]
async fn a_first_entry_that_is_too_large_sends_nothing() {
    let mut played = Played::start(64, limits(1_000, 50));
    played.ask(request(10, 12, 100)).await;
    assert!(is_unreachable(played.next().await));
    assert_eq!(played.sent(), 0);
    assert_eq!(played.unsendable.lock().unwrap().len(), 1);
}

#[tokio::test(start_paused = true)]
async fn dropping_the_stream_drops_the_input_and_the_session() {
    let mut played = Played::wide();
    played.ask(request(0, 1, 1)).await;
    assert!(played.poll().await.is_none());
    let Played {
        requests,
        frames,
        replies,
        output,
        ..
    } = &mut played;
    assert!(!requests.is_closed());
    *output = stream::empty().boxed();
    assert!(requests.is_closed());
    assert!(replies.as_ref().unwrap().is_closed());
    assert!(frames.recv().now_or_never().is_some());
    assert!(matches!(frames.recv().now_or_never(), Some(None)));
}

/// Checks the order in which the two halves of an append stream are dropped. If responses are still
/// outstanding or no longer wanted, the receiver is dropped first, which makes the sender reset the
/// stream. If all responses have arrived, the sender finishes the stream normally.
#[tokio::test(start_paused = true)]
async fn receiver_is_dropped_first_unless_all_requests_were_answered() {
    let conflict = Reply::Conflict(log_id(3, 1, 4));
    for (reply, ends, expected) in [
        (None, false, ["receiver", "sender"]),
        (Some(conflict), false, ["receiver", "sender"]),
        (Some(matched(5)), true, ["sender", "receiver"]),
    ] {
        let mut played = Played::wide();
        played.ask(request(5, 6, 1)).await;
        assert!(played.poll().await.is_none());
        if ends {
            played.requests = mpsc::channel(1).0;
        }
        if let Some(reply) = reply {
            played.reply(reply).await;
            assert!(played.next().await.is_some());
            assert!(played.next().await.is_none());
        }
        drop(played.output);
        assert_eq!(*played.dropped.lock().unwrap(), expected);
    }
}

/// A mock append stream to an unreachable peer, which serves as both the sending and the receiving
/// half. It counts the attempts to send a frame.
#[derive(Clone, Default)]
struct Away(Arc<Mutex<usize>>);

impl FrameSender for Away {
    async fn send(&mut self, _: Bytes) -> Result<(), CallError> {
        *self.0.lock().unwrap() += 1;
        let reason = crate::UnreachableReason::Down("no route".to_owned());
        let peer = NodeId::new(2).unwrap();
        Err(CallError::Unreachable {
            peer,
            group: GROUP,
            address: None,
            reason,
        })
    }

    fn release_idle(&mut self) {}
}

impl ReplyReceiver for Away {
    async fn next(&mut self) -> Option<Result<Bytes, CallError>> {
        None
    }
}

impl Away {
    /// Starts an append pipeline to this mock peer, with three requests already queued. Returns the
    /// channel for further requests and the stream of results.
    fn append_stream(
        &self,
        outage: &Outage,
    ) -> (
        mpsc::Sender<Request>,
        BoxStream<'static, StreamItem<TestConfig>>,
    ) {
        let (requests, mut input) = mpsc::channel(3);
        for index in 0..3 {
            requests.try_send(request(index, index + 1, 1)).unwrap();
        }
        let input = stream::poll_fn(move |cx| input.poll_recv(cx));
        let context = AppendContext {
            ends: ROUTE.into(),
            limits: Box::new(|| WIDE),
            verified: Arc::default(),
            on_unsendable: Arc::new(|_| {}),
            outage: outage.clone(),
        };
        let output = pipeline(input, self.clone(), self.clone(), None, context);
        (requests, output)
    }

    fn asked(&self) -> usize {
        *self.0.lock().unwrap()
    }
}

#[tokio::test(start_paused = true)]
async fn session_that_cannot_be_opened_is_unreachable() {
    let (_requests, mut output) = Away::default().append_stream(&Outage::of(None));
    assert!(is_unreachable(output.next().await));
    assert!(output.next().await.is_none());
}

#[tokio::test(start_paused = true)]
async fn an_outage_is_reported_once_and_then_a_request_is_held() {
    let (back, there) = watch::channel(false);
    let outage = Outage::new(move |deadline| {
        let mut there = there.clone();
        Box::pin(async move {
            let there = there.wait_for(|there| *there);
            tokio::time::timeout_at(deadline, there).await.is_ok()
        })
    });
    let away = Away::default();
    let start = Instant::now();
    let (_requests, mut output) = away.append_stream(&outage);
    assert!(is_unreachable(output.next().await));
    assert_eq!((start.elapsed(), away.asked()), (Duration::ZERO, 1));

    // The request is held until the limit, without taking the next one. Then the outage is reported
    // again.
    let (requests, mut output) = away.append_stream(&outage);
    assert!(output.next().now_or_never().is_none());
    assert_eq!(requests.capacity(), 1, "one was taken");
    assert!(is_unreachable(output.next().await));
    assert_eq!((start.elapsed(), away.asked()), (APPEND_HOLD_LIMIT, 1));
    assert_eq!(requests.capacity(), 3, "the session is over");
    assert!(output.next().await.is_none());

    // Dropping the stream while a request is held releases everything immediately.
    let (requests, mut output) = away.append_stream(&outage);
    assert!(output.next().now_or_never().is_none());
    assert!(!requests.is_closed());
    drop(output);
    assert!(requests.is_closed());

    // The held request is sent as soon as the peer returns.
    let (_requests, mut output) = away.append_stream(&outage);
    assert!(output.next().now_or_never().is_none());
    back.send_replace(true);
    assert!(is_unreachable(output.next().await));
    assert_eq!((start.elapsed(), away.asked()), (APPEND_HOLD_LIMIT, 2));
}

/// After an append stream has timed out, entries are sent one at a time until the peer acknowledges
/// an entry. The remaining entries are then sent normally. A response to a frame without entries is
/// not enough, because it does not show that the peer can write to its log again.
#[tokio::test(start_paused = true)]
async fn a_peer_that_has_stalled_gets_one_entry_until_it_answers() {
    let mut played = Played::wide();
    played.outage.set_stalled(true);
    played.ask(request(1, 1, 1)).await;
    assert!(played.poll().await.is_none());
    played.ask(request(1, 4, 1)).await;
    for index in 4..10 {
        played.ask(request(index, index + 1, 1)).await;
    }
    assert!(played.poll().await.is_none());
    assert_eq!(played.sent(), 1, "the commit");
    played.reply(matched(0)).await;
    assert_eq!(acknowledged(played.next().await), 0);
    assert!(played.poll().await.is_none());
    let frame = played.frames.try_recv().unwrap();
    let sent = decode_append::<TestConfig>(&frame, EntryDecoder::default()).unwrap();
    assert_eq!(sent.entries, [entry(3, 1, 1, "x")]);
    assert_eq!(played.sent(), 0, "nothing is sent after the entry");

    played.reply(matched(1)).await;
    assert!(played.poll().await.is_none());
    assert_eq!(played.sent(), 7, "the rest of its request, and all others");
    for index in 3..10 {
        played.reply(matched(index)).await;
        assert_eq!(acknowledged(played.next().await), index);
    }
}

/// Any response, even a refusal, shows that the peer is reachable. From then on, retries use the
/// normal backoff delay again.
#[tokio::test(start_paused = true)]
async fn response_or_refusal_ends_the_outage() {
    let refused = Err(Refusal::new(RefusalCode::UnknownGroup, "not here"));
    for reply in [matched(0).encode().map_err(|_| unreachable!()), refused] {
        let mut played = Played::wide();
        let outage = played.outage.clone();
        outage.set_reported(true);
        played.ask(request(0, 1, 1)).await;
        assert!(played.poll().await.is_none());
        assert!(outage.backoff().next().unwrap().is_zero());
        played.reply_bytes(reply).await;
        assert!(played.next().await.is_some());
        assert!(!outage.backoff().next().unwrap().is_zero());
    }
}
