//! Feeds valid and invalid peer messages to a real in-memory Raft.

use std::io::Cursor;
use std::pin::Pin;
use std::sync::Mutex;
use std::time::Duration;

use bytes::BytesMut;
use futures_util::StreamExt;
use openraft::async_runtime::WatchReceiver;
use openraft::entry::RaftEntry;
use openraft::impls::leader_id_std;
use openraft::raft::{TransferLeaderRequest, VoteRequest};
use openraft::type_config::alias::{EntryOf, LogIdOf, SnapshotMetaOf, VoteOf};
use tokio::io::AsyncRead;
use tokio::sync::mpsc;

use super::*;
use crate::Event;
use crate::openraft_010::testing::{
    GROUP, Machine, TestConfig, TestRaft, WiredFactory, append_frame, append_request, context,
    entry, leader_vote, log_id, raft, service,
};
use crate::openraft_010::wire::TransferClaim;
use crate::openraft_010::wire::{
    AppendReply, SnapshotReply, VoteRequestBody, encode_heartbeat, encode_vote,
};
use crate::raft_common::snapshot::MemorySnapshots;
use crate::raft_common::wire::SnapshotOfferReply;
use crate::raft_common::wire::encode_head;
use crate::raft_limits::{APPEND_COMMIT_DELAY_MAX, APPEND_COMMIT_WINDOW, APPEND_LOAD_REQUESTS};

type TestService = RaftService<TestConfig, Machine, MemorySnapshots>;

impl AnyRaftService for TestService {
    fn take_snapshot(
        &self,
        context: CallContext,
        head: Bytes,
        announced: u64,
        body: Pin<Box<dyn AsyncRead + Send>>,
    ) -> BoxFuture<'static, Result<Bytes, Refusal>> {
        Box::pin(
            self.clone()
                .receive_snapshot(context, head, announced, body),
        )
    }
}

/// A follower (node 2) and the events that it has raised.
struct Follower {
    service: TestService,
    raft: TestRaft,
    machine: Machine,
    events: Arc<Mutex<Vec<Event>>>,
}

impl Follower {
    async fn start() -> Self {
        let (raft, machine) = raft(2, WiredFactory::alone(2)).await;
        let events = Arc::new(Mutex::new(Vec::new()));
        let raise = {
            let events = Arc::clone(&events);
            move |event| events.lock().unwrap().push(event)
        };
        let service = service(raft.clone(), MemorySnapshots::new(), Arc::new(raise));
        Self {
            service,
            raft,
            machine,
            events,
        }
    }

    fn vote(&self) -> VoteOf<TestConfig> {
        self.raft.metrics().borrow_watched().vote
    }

    async fn call(&self, from: u64, method: u16, body: Bytes) -> Result<Bytes, Refusal> {
        self.service.call(context(from, method), body).await
    }

    async fn beat(&self, from: u64, body: Bytes) -> HeartbeatReply<TestConfig> {
        let reply = self.call(from, method::HEARTBEAT, body).await;
        HeartbeatReply::decode(&reply.unwrap()).unwrap()
    }

    /// Opens an append stream from node 1 that stays open until the returned sender is dropped.
    fn open_stream(&self) -> (mpsc::Sender<Bytes>, AppendStreamReplies) {
        let (frames, mut requests) = mpsc::channel(4);
        let requests = futures_util::stream::poll_fn(move |cx| requests.poll_recv(cx)).boxed();
        let context = context(1, method::APPEND);
        (
            frames,
            self.service.append_stream(context, requests).unwrap(),
        )
    }

    /// Sends `frames`, ends the request stream and returns all responses.
    async fn append_stream(&self, from: u64, frames: Vec<Bytes>) -> Vec<Result<Bytes, Refusal>> {
        let requests = futures_util::stream::iter(frames).boxed();
        let replies = self
            .service
            .append_stream(context(from, method::APPEND), requests)
            .unwrap();
        replies.collect().await
    }
}

fn frame(
    vote: VoteOf<TestConfig>,
    prev: Option<LogIdOf<TestConfig>>,
    entries: Vec<EntryOf<TestConfig>>,
) -> Bytes {
    let mut request = append_request(vote, prev, entries);
    request.leader_commit = request.entries.last().map(RaftEntry::log_id);
    append_frame(request)
}

/// Encodes a heartbeat as node `own` would send it. If possible, this uses the short encoding,
/// which omits the leader's node ID.
fn heartbeat(vote: VoteOf<TestConfig>, prev: Option<LogIdOf<TestConfig>>, own: u64) -> Bytes {
    let request = append_request(vote, prev, Vec::new());
    let mut bytes = BytesMut::new();
    encode_heartbeat(request, Some(&own), &mut bytes).unwrap();
    bytes.freeze()
}

fn codes(replies: &[Result<Bytes, Refusal>]) -> Vec<Option<RefusalCode>> {
    replies
        .iter()
        .map(|reply| reply.as_ref().err().map(|refusal| refusal.code))
        .collect()
}

fn matched(reply: &Result<Bytes, Refusal>) -> AppendReply<TestConfig> {
    AppendReply::decode(reply.as_ref().unwrap()).unwrap()
}

/// Protocol rule R9: the follower holds a valid lease for node 1, the leader of term 4. Node 3
/// requests a vote and says that leadership was transferred to it. The vote is granted only if that
/// same leader authorized the transfer.
#[tokio::test(start_paused = true)]
async fn transfer_overrides_the_lease_only_if_the_current_leader_authorized_it() {
    let named = |term, node| TransferClaim::From(leader_vote(term, node));
    for (claim, last, granted) in [
        (TransferClaim::None, log_id(4, 1, 9), false),
        (named(4, 1), log_id(4, 1, 9), true),
        (named(3, 1), log_id(3, 1, 9), false),
        (named(4, 0), log_id(4, 0, 9), false),
        (TransferClaim::Anonymous, log_id(4, 1, 9), true),
        (TransferClaim::Anonymous, log_id(3, 1, 9), false),
        (TransferClaim::Anonymous, log_id(4, 0, 9), false),
    ] {
        let follower = Follower::start().await;
        let beat = heartbeat(leader_vote(4, 1), None, 1);
        follower.call(1, method::HEARTBEAT, beat).await.unwrap();
        let case = format!("{claim:?} at {last}");
        let request = VoteRequest::new(VoteOf::<TestConfig>::new(5, 3), Some(last));
        let (method, body) = encode_vote::<TestConfig>(request, claim);
        let reply = follower.call(3, method, body.unwrap()).await.unwrap();
        let reply = VoteReply::<TestConfig>::decode(&reply).unwrap();
        assert_eq!(reply.vote_granted, granted, "{case}");
    }
}

/// Returns a method number and a request body for each kind of Raft call. Every request claims to
/// come from the node whose ID is `named`.
fn calls(named: u64) -> Vec<(u16, Bytes)> {
    let candidate = VoteOf::<TestConfig>::new(5, named);
    let vote = encode(&VoteRequestBody::from(VoteRequest::<TestConfig>::new(
        candidate, None,
    )));
    let vote = vote.unwrap();
    let transfer = TransferLeaderRequest::<TestConfig>::new(leader_vote(5, named), 2, None);
    vec![
        // Uses the full form, which includes the leader's ID.
        (method::HEARTBEAT, heartbeat(leader_vote(5, named), None, 0)),
        (method::VOTE, vote.clone()),
        (method::PRE_VOTE, vote),
        (
            method::TRANSFER_LEADER,
            encode(&TransferRequest::from(transfer)).unwrap(),
        ),
        (
            method::SNAPSHOT_OFFER,
            question(leader_vote(5, named), 7, false),
        ),
    ]
}

/// Returns the log ID at which all snapshots in these tests end.
fn last() -> Option<LogIdOf<TestConfig>> {
    Some(log_id(3, 1, 40))
}

fn question(vote: VoteOf<TestConfig>, length: u64, discard: bool) -> Bytes {
    let question = SnapshotOfferRequest::<TestConfig>::new(vote, last(), length, discard);
    encode(&question).unwrap()
}

fn snapshot(vote: VoteOf<TestConfig>, bytes: &[u8]) -> (Bytes, Vec<u8>) {
    rest_of_snapshot(vote, bytes, 0)
}

fn rest_of_snapshot(vote: VoteOf<TestConfig>, bytes: &[u8], offset: usize) -> (Bytes, Vec<u8>) {
    let meta = SnapshotMetaOf::<TestConfig> {
        last_log_id: last(),
        ..SnapshotMetaOf::<TestConfig>::default()
    };
    let (length, behind) = (bytes.len() as u64, offset as u64);
    let head = SnapshotHead::<TestConfig>::new(vote, meta, length, behind);
    let mut body = bytes[offset..].to_vec();
    body.extend_from_slice(blake3::hash(bytes).as_bytes());
    (encode_head(&head).unwrap(), body)
}

impl Follower {
    async fn snapshot(&self, from: u64, head: Bytes, body: Vec<u8>) -> Result<Bytes, Refusal> {
        let (context, announced) = (context(from, method::SNAPSHOT), body.len() as u64);
        self.service
            .take_snapshot(context, head, announced, Box::pin(Cursor::new(body)))
            .await
    }

    /// Delivers the first five bytes of a snapshot from node 1, then simulates a lost link.
    async fn broken_snapshot(&self, vote: VoteOf<TestConfig>, bytes: &[u8]) {
        let (head, body) = snapshot(vote, bytes);
        let (context, length) = (context(1, method::SNAPSHOT), body.len() as u64);
        let body = Box::pin(Cursor::new(body[..5].to_vec()));
        let taken = self.service.take_snapshot(context, head, length, body);
        assert_eq!(taken.await.unwrap_err().code, RefusalCode::Corrupt);
    }

    async fn offer(
        &self,
        from: u64,
        question: Bytes,
    ) -> Result<SnapshotOfferReply<VoteOf<TestConfig>>, Refusal> {
        let reply = self.call(from, method::SNAPSHOT_OFFER, question).await;
        reply.map(|reply| SnapshotOfferReply::decode(&reply).unwrap())
    }
}

/// Protocol rule R16: the short encoding of a heartbeat contains no node ID, so the receiver takes
/// the authenticated sender to be the leader.
#[tokio::test(start_paused = true)]
async fn short_heartbeat_is_attributed_to_its_sender() {
    let follower = Follower::start().await;
    // Node 3 sends the bytes that node 1 would send. Only node 3 can become the leader as a result.
    let short = heartbeat(leader_vote(5, 1), None, 1);
    follower.call(3, method::HEARTBEAT, short).await.unwrap();
    assert_eq!(follower.vote(), leader_vote(5, 3));
}

/// Protocol rule R13: a message is refused if the node ID in its vote is not the ID of the
/// authenticated sender.
#[tokio::test(start_paused = true)]
async fn a_message_in_the_name_of_another_node_is_refused_and_changes_nothing() {
    let follower = Follower::start().await;
    let before = follower.vote();
    for (method, body) in calls(1) {
        let refusal = follower.call(3, method, body).await.unwrap_err();
        assert_eq!(refusal.code, RefusalCode::OriginMismatch, "method {method}");
    }
    let replies = follower
        .append_stream(3, vec![frame(leader_vote(5, 1), None, Vec::new())])
        .await;
    assert_eq!(codes(&replies), [Some(RefusalCode::OriginMismatch)]);
    let (head, body) = snapshot(leader_vote(5, 1), b"stolen");
    let refusal = follower.snapshot(3, head, body).await.unwrap_err();
    assert_eq!(refusal.code, RefusalCode::OriginMismatch);

    assert_eq!(follower.vote(), before);
    assert_eq!(follower.machine.lines(), Vec::<String>::new());
    let events = follower.events.lock().unwrap();
    assert_eq!(events.len(), 7);
    assert!(events.iter().all(|event| matches!(
        event,
        Event::OriginMismatch { peer, named: 1, .. } if peer.get() == 3
    )));
}

/// A guard that refuses everything.
struct Shut;

impl RaftGuard<TestConfig> for Shut {
    fn leader(&self, _vote: &VoteOf<TestConfig>) -> Result<(), Refusal> {
        Err(Refusal::new(RefusalCode::UnknownGroup, "shut"))
    }

    fn candidate(&self, _last_log_id: Option<&LogIdOf<TestConfig>>) -> Result<(), Refusal> {
        Err(Refusal::new(RefusalCode::UnknownGroup, "shut"))
    }
}

#[tokio::test(start_paused = true)]
async fn message_refused_by_a_guard_changes_nothing() {
    let mut follower = Follower::start().await;
    follower.service = follower.service.clone().guarded(Arc::new(Shut));
    let before = follower.vote();
    for (method, body) in calls(1) {
        let refusal = follower.call(1, method, body).await.unwrap_err();
        assert_eq!(refusal.code, RefusalCode::UnknownGroup, "method {method}");
    }
    let append = frame(leader_vote(5, 1), None, Vec::new());
    let replies = follower.append_stream(1, vec![append]).await;
    assert_eq!(codes(&replies), [Some(RefusalCode::UnknownGroup)]);
    let (head, body) = snapshot(leader_vote(5, 1), b"early");
    let refusal = follower.snapshot(1, head, body).await.unwrap_err();
    assert_eq!(refusal.code, RefusalCode::UnknownGroup);
    assert_eq!(follower.vote(), before);
}

/// Protocol rule R13: a message with the correct sender ID is accepted even if the sender is not in
/// the group's membership.
#[tokio::test(start_paused = true)]
async fn messages_from_the_node_they_name_are_accepted() {
    // The follower has never heard of node 1, but the dispatcher does not check membership.
    for index in 0..calls(1).len() {
        let follower = Follower::start().await;
        let (method, body) = calls(1).swap_remove(index);
        assert!(
            follower.call(1, method, body).await.is_ok(),
            "method {method}"
        );
        assert!(follower.events.lock().unwrap().is_empty());
    }
}

#[tokio::test(start_paused = true)]
async fn a_session_appends_in_order_and_ends_with_its_requests() {
    let follower = Follower::start().await;
    let vote = leader_vote(3, 1);
    let frames = vec![
        frame(vote, None, vec![entry(3, 1, 0, "a"), entry(3, 1, 1, "b")]),
        frame(vote, Some(log_id(3, 1, 1)), vec![entry(3, 1, 2, "c")]),
        frame(vote, Some(log_id(3, 1, 2)), Vec::new()),
    ];
    let replies = follower.append_stream(1, frames).await;
    let replies: Vec<_> = replies.iter().map(matched).collect();
    let expected = [1, 2, 2].map(|index| AppendReply::Matched(Some(log_id(3, 1, index))));
    assert_eq!(replies, expected);
    let wait = follower.raft.wait(Some(Duration::from_secs(5)));
    wait.applied_index(Some(2), "three lines").await.unwrap();
    assert_eq!(follower.machine.lines(), ["a", "b", "c"]);
}

/// Builds `frames` consecutive frames with one entry each, starting at index `from`.
fn run_of_frames(from: u64, frames: usize) -> Vec<Bytes> {
    let one = |index: u64| {
        let prev = index.checked_sub(1).map(|index| log_id(3, 1, index));
        frame(leader_vote(3, 1), prev, vec![entry(3, 1, index, "x")])
    };
    (from..).take(frames).map(one).collect()
}

/// Protocol rule R8: each accepted frame gets its own response, and a rejected frame gets the last.
#[tokio::test(start_paused = true)]
async fn frames_that_arrive_together_are_acknowledged_only_if_accepted() {
    let follower = Follower::start().await;
    let replies = follower.append_stream(1, run_of_frames(5, 17)).await;
    let replies: Vec<_> = replies.iter().map(matched).collect();
    assert_eq!(
        replies,
        [AppendReply::HintedConflict(log_id(3, 1, 4), Vec::new())]
    );

    // The rejected frames would otherwise count towards the follower's load.
    tokio::time::advance(2 * APPEND_COMMIT_DELAY_MAX).await;
    let replies = follower.append_stream(1, run_of_frames(0, 17)).await;
    let each = (0..17).map(|index| {
        let id = Some(log_id(3, 1, index));
        if index + 1 < APPEND_LOAD_REQUESTS as u64 {
            AppendReply::Matched(id)
        } else {
            AppendReply::MatchedWithDelay(id, 1)
        }
    });
    assert!(replies.iter().map(matched).eq(each));
}

/// Protocol rule R8: a follower lets its commit updates wait only while it is under load.
#[tokio::test(start_paused = true)]
async fn follower_allows_a_commit_delay_only_under_load() {
    let follower = Follower::start().await;
    let delays = async |from, frames| {
        let replies = follower.append_stream(1, run_of_frames(from, frames)).await;
        replies
            .iter()
            .map(|reply| matched(reply).commit_delay())
            .collect::<Vec<_>>()
    };
    let mut expected = vec![Duration::ZERO; APPEND_LOAD_REQUESTS - 1];
    expected.push(APPEND_COMMIT_WINDOW);
    assert_eq!(delays(0, APPEND_LOAD_REQUESTS).await, expected);
    tokio::time::advance(2 * APPEND_COMMIT_DELAY_MAX).await;
    let next = APPEND_LOAD_REQUESTS as u64;
    assert_eq!(delays(next, 1).await, [Duration::ZERO]);
}

/// Protocol rule R8: an append stream ends after the follower has responded with a conflict or a
/// higher vote.
#[tokio::test(start_paused = true)]
async fn a_conflict_and_a_higher_vote_end_the_session() {
    let follower = Follower::start().await;
    let vote = leader_vote(3, 1);
    let gap = frame(vote, Some(log_id(3, 1, 9)), vec![entry(3, 1, 10, "x")]);
    let good = frame(vote, None, vec![entry(3, 1, 0, "a")]);
    let replies = follower
        .append_stream(1, vec![good.clone(), gap, good])
        .await;
    let replies: Vec<_> = replies.iter().map(matched).collect();
    let expected = [
        AppendReply::Matched(Some(log_id(3, 1, 0))),
        AppendReply::HintedConflict(log_id(3, 1, 9), vec![log_id(3, 1, 0)]),
    ];
    assert_eq!(replies, expected);

    let old = frame(leader_vote(2, 4), None, Vec::new());
    let replies = follower.append_stream(4, vec![old]).await;
    assert_eq!(
        replies.iter().map(matched).collect::<Vec<_>>(),
        [AppendReply::HigherVote(vote)]
    );
    // Heartbeats get the same two responses.
    let old = heartbeat(leader_vote(2, 4), None, 4);
    assert_eq!(
        follower.beat(4, old).await,
        HeartbeatReply::HigherVote(vote)
    );
    let probe = heartbeat(vote, Some(log_id(3, 1, 9)), 1);
    assert_eq!(follower.beat(1, probe).await, HeartbeatReply::Conflict);
    let known = heartbeat(vote, Some(log_id(3, 1, 0)), 1);
    assert_eq!(follower.beat(1, known).await, HeartbeatReply::Matched);
}

#[tokio::test(start_paused = true)]
async fn garbage_is_undecodable_and_a_session_leaves_no_gap() {
    let follower = Follower::start().await;
    for (method, body) in calls(1) {
        for bad in [
            Bytes::from_static(&[0xff; 40]),
            body.slice(..body.len() - 1),
            Bytes::new(),
        ] {
            let refusal = follower.call(1, method, bad).await.unwrap_err();
            assert_eq!(refusal.code, RefusalCode::Undecodable, "method {method}");
        }
    }
    let vote = leader_vote(3, 1);
    let frames = vec![
        frame(vote, None, vec![entry(3, 1, 0, "a")]),
        Bytes::from_static(b"garbage"),
        frame(vote, Some(log_id(3, 1, 0)), vec![entry(3, 1, 1, "b")]),
    ];
    let replies = follower.append_stream(1, frames).await;
    assert_eq!(codes(&replies), [None, Some(RefusalCode::Undecodable)]);
    assert_eq!(
        follower.raft.metrics().borrow_watched().last_log_index,
        Some(0)
    );
    let probe = heartbeat(vote, Some(log_id(3, 1, 1)), 1);
    assert_eq!(follower.beat(1, probe).await, HeartbeatReply::Conflict);

    let (_, body) = snapshot(vote, b"data");
    let refusal = follower
        .snapshot(1, Bytes::from_static(b"head"), body)
        .await
        .unwrap_err();
    assert_eq!(refusal.code, RefusalCode::Undecodable);
}

/// Protocol rule R19: a newer version of the application sends a command that the follower cannot
/// decode. The follower accepts the entries before that command, and both the leader and the
/// follower learn which entry failed.
#[tokio::test(start_paused = true)]
async fn entries_before_an_undecodable_entry_are_appended() {
    let follower = Follower::start().await;
    let vote = leader_vote(3, 1);
    let unreadable = |entries| {
        let mut bytes = frame(vote, None, entries).to_vec();
        *bytes.last_mut().unwrap() = 0xff;
        Bytes::from(bytes)
    };
    let both = unreadable(vec![entry(3, 1, 0, "a"), entry(3, 1, 1, "b")]);
    let replies = follower.append_stream(1, vec![both]).await;
    assert_eq!(codes(&replies), [None]);
    let taken = AppendReply::<TestConfig>::decode(replies[0].as_ref().unwrap()).unwrap();
    assert_eq!(taken, AppendReply::Matched(Some(log_id(3, 1, 0))));
    assert!(follower.events.lock().unwrap().is_empty());

    let replies = follower
        .append_stream(1, vec![unreadable(vec![entry(3, 1, 0, "b")])])
        .await;
    let refusal = replies[0].as_ref().unwrap_err();
    assert_eq!(refusal.code, RefusalCode::Undecodable);
    assert!(
        refusal
            .text
            .starts_with("log entry 0 could not be decoded: "),
        "{refusal}"
    );
    let events = follower.events.lock().unwrap();
    let [
        Event::EntryUndecodable {
            index: 0,
            sent: false,
            reason,
            ..
        },
    ] = &events[..]
    else {
        panic!("{events:?}");
    };
    assert_eq!(*reason, refusal.text);
}

#[tokio::test(start_paused = true)]
async fn a_forged_frame_in_the_middle_of_a_session_ends_it() {
    let follower = Follower::start().await;
    let frames = vec![
        frame(leader_vote(3, 1), None, vec![entry(3, 1, 0, "a")]),
        frame(leader_vote(9, 4), None, Vec::new()),
    ];
    let replies = follower.append_stream(1, frames).await;
    assert_eq!(codes(&replies), [None, Some(RefusalCode::OriginMismatch)]);
    assert_eq!(follower.vote(), leader_vote(3, 1));
}

/// Protocol rule R4: a valid method number is refused as unknown if it arrives in the wrong kind of
/// request, such as an append sent as a single call.
#[tokio::test(start_paused = true)]
async fn method_sent_as_the_wrong_request_kind_is_unknown() {
    let follower = Follower::start().await;
    for method in [0, method::APPEND, method::SNAPSHOT, 11, u16::MAX] {
        let refusal = follower.call(1, method, Bytes::new()).await.unwrap_err();
        assert_eq!(refusal.code, RefusalCode::UnknownMethod);
    }
    let requests = futures_util::stream::empty().boxed();
    let refused = follower
        .service
        .append_stream(context(1, method::HEARTBEAT), requests);
    assert_eq!(
        refused.err().map(|refusal| refusal.code),
        Some(RefusalCode::UnknownMethod)
    );
}

#[tokio::test(start_paused = true)]
async fn stopped_raft_refuses_requests() {
    let follower = Follower::start().await;
    follower.raft.shutdown().await.unwrap();
    for (method, body) in calls(1) {
        // Offer requests are answered without calling the Raft.
        if method == method::SNAPSHOT_OFFER {
            continue;
        }
        let refusal = follower.call(1, method, body).await.unwrap_err();
        assert_eq!(refusal.code, RefusalCode::Stopped, "method {method}");
    }
    let (head, body) = snapshot(leader_vote(3, 1), b"data");
    let refusal = follower.snapshot(1, head, body).await.unwrap_err();
    assert_eq!(refusal.code, RefusalCode::Stopped);
}

#[tokio::test(start_paused = true)]
async fn raft_stopping_during_a_session_refuses_the_next_frame() {
    let follower = Follower::start().await;
    let (frames, mut replies) = follower.open_stream();
    let first = frame(leader_vote(3, 1), None, vec![entry(3, 1, 0, "a")]);
    frames.send(first.clone()).await.unwrap();
    assert!(replies.next().await.unwrap().is_ok());
    follower.raft.shutdown().await.unwrap();
    frames.send(first).await.unwrap();
    let refusal = replies.next().await.unwrap().unwrap_err();
    assert_eq!(refusal.code, RefusalCode::Stopped);
    assert!(replies.next().await.is_none());
}

#[tokio::test(start_paused = true)]
async fn dropping_the_reply_stream_drops_the_request_stream() {
    let follower = Follower::start().await;
    let (frames, mut replies) = follower.open_stream();
    frames
        .send(frame(leader_vote(3, 1), None, Vec::new()))
        .await
        .unwrap();
    assert!(replies.next().await.unwrap().is_ok());
    drop(replies);
    // openraft's own task would keep the request stream until the next request, which never
    // arrives.
    tokio::time::timeout(Duration::from_secs(1), frames.closed())
        .await
        .unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_verified_snapshot_is_installed() {
    let follower = Follower::start().await;
    let (head, body) = snapshot(leader_vote(3, 1), b"one\ntwo");
    let reply = follower.snapshot(1, head, body).await.unwrap();
    let response = SnapshotReply::<TestConfig>::decode(&reply).unwrap();
    assert_eq!(response.vote, leader_vote(3, 1));
    assert_eq!(follower.machine.lines(), ["one", "two"]);
    assert!(matches!(
        follower.events.lock().unwrap()[..],
        [
            Event::SnapshotBegun {
                offset: 0,
                length: 7,
                ..
            },
            Event::SnapshotReceived { bytes: 7, .. }
        ]
    ));
}

/// Protocol rule R11: a snapshot from a former leader is not installed, and the response contains
/// the follower's higher vote.
#[tokio::test(start_paused = true)]
async fn snapshot_from_a_former_leader_is_not_reported_as_installed() {
    let follower = Follower::start().await;
    let later = heartbeat(leader_vote(4, 3), None, 3);
    follower.call(3, method::HEARTBEAT, later).await.unwrap();
    let (head, body) = snapshot(leader_vote(3, 1), b"one\ntwo");
    let reply = follower.snapshot(1, head, body).await.unwrap();
    let response = SnapshotReply::<TestConfig>::decode(&reply).unwrap();
    assert_eq!(response.vote, leader_vote(4, 3));
    assert_eq!(follower.machine.lines(), Vec::<String>::new());
    assert!(matches!(
        follower.events.lock().unwrap()[..],
        [
            Event::SnapshotBegun { .. },
            Event::SnapshotFailed { bytes: 7, .. }
        ]
    ));
}

/// Protocol rule R11: a snapshot with the wrong length or hash is refused as corrupt.
#[tokio::test(start_paused = true)]
async fn corrupt_snapshot_is_refused_and_not_installed() {
    let follower = Follower::start().await;
    let (head, body) = snapshot(leader_vote(3, 1), b"one\ntwo");
    let mut flipped = body.clone();
    flipped[2] ^= 1;
    let mut wrong_hash = body.clone();
    *wrong_hash.last_mut().unwrap() ^= 1;
    let mut longer = body.clone();
    longer.push(0);
    let shorter = body[..body.len() - 1].to_vec();
    for bad in [flipped, wrong_hash, longer, shorter, Vec::new()] {
        let refusal = follower.snapshot(1, head.clone(), bad).await.unwrap_err();
        assert_eq!(refusal.code, RefusalCode::Corrupt);
    }
    // The announced length is correct, but the stream ends early.
    let announced = body.len() as u64;
    let short = Box::pin(Cursor::new(body[..20].to_vec()));
    let context = context(1, method::SNAPSHOT);
    let refusal = follower
        .service
        .take_snapshot(context, head, announced, short)
        .await;
    assert_eq!(refusal.unwrap_err().code, RefusalCode::Corrupt);
    assert_eq!(follower.machine.lines(), Vec::<String>::new());
    assert_eq!(follower.raft.metrics().borrow_watched().last_applied, None);
}

/// Protocol rule R14: after an interrupted transfer, the follower reports how many bytes it has
/// kept. The leader then only has to send the rest of the snapshot.
#[tokio::test(start_paused = true)]
async fn interrupted_snapshot_resumes_at_the_kept_offset() {
    let follower = Follower::start().await;
    let (vote, text) = (leader_vote(3, 1), b"one\ntwo\nthree");
    let length = text.len() as u64;
    follower.broken_snapshot(vote, text).await;
    let SnapshotOfferReply::Kept(offer) = follower
        .offer(1, question(vote, length, false))
        .await
        .unwrap()
    else {
        panic!("no offer");
    };
    assert_eq!((offer.offset, offer.hash), (5, blake3::hash(&text[..5])));
    let (head, body) = rest_of_snapshot(vote, text, 5);
    follower.snapshot(1, head, body).await.unwrap();
    assert_eq!(follower.machine.lines(), ["one", "two", "three"]);
    {
        let events = follower.events.lock().unwrap();
        assert!(matches!(
            events[..],
            [
                Event::SnapshotBegun { offset: 0, length: 13, .. },
                Event::SnapshotFailed { bytes: 5, length: 13, .. },
                Event::SnapshotResumed { peer, group, offset: 5, length: 13 },
                Event::SnapshotBegun { offset: 5, length: 13, .. },
                Event::SnapshotReceived { bytes: 13, .. }
            ] if peer.get() == 1 && group == GROUP
        ));
    }
    // A leader that missed the response does not need to resend the snapshot.
    let metrics = follower.raft.wait(Some(Duration::from_secs(5)));
    metrics.applied_index(Some(40), "installed").await.unwrap();
    for (asks, expected) in [
        (vote, SnapshotOfferReply::Applied(vote)),
        // A leader that the node does not follow yet must send the snapshot.
        (leader_vote(4, 1), SnapshotOfferReply::Nothing),
    ] {
        let reply = follower.offer(1, question(asks, length, false)).await;
        assert_eq!(reply.unwrap(), expected);
    }
}

/// Protocol rule R14: the leader counts the response "applied" as an acknowledgement, so it must
/// renew the lease as a heartbeat does.
#[tokio::test(start_paused = true)]
async fn offer_of_an_applied_snapshot_acknowledges_the_leader() {
    let (follower, vote) = (Follower::start().await, leader_vote(3, 1));
    let (head, body) = snapshot(vote, b"one");
    follower.snapshot(1, head, body).await.unwrap();
    let lease = Duration::from_millis(follower.raft.config().election_timeout_max);
    tokio::time::sleep(2 * lease).await;
    let reply = follower.offer(1, question(vote, 3, false)).await;
    assert_eq!(reply.unwrap(), SnapshotOfferReply::Applied(vote));

    let request = VoteRequest::new(VoteOf::<TestConfig>::new(9, 3), last());
    let (method, body) = encode_vote::<TestConfig>(request, TransferClaim::None);
    let reply = follower.call(3, method, body.unwrap()).await.unwrap();
    let reply = VoteReply::<TestConfig>::decode(&reply).unwrap();
    assert!(!reply.vote_granted);
}

/// Protocol rule R14: the receiver refuses to resume a transfer at an offset if it does not have
/// the data before that offset.
#[tokio::test(start_paused = true)]
async fn a_snapshot_from_an_offset_that_is_not_kept_is_refused() {
    let follower = Follower::start().await;
    let (vote, text) = (leader_vote(3, 1), b"one\ntwo\nthree");
    let length = text.len() as u64;
    // At first nothing is kept. Then five bytes are kept, but the transfer resumes at six.
    for offset in [5, 6] {
        let (head, body) = rest_of_snapshot(vote, text, offset);
        let refusal = follower.snapshot(1, head, body).await.unwrap_err();
        assert_eq!(refusal.code, RefusalCode::NotResumable, "{refusal}");
        follower.broken_snapshot(vote, text).await;
    }
    // The remainder of a different snapshot fails the final hash check.
    let other = b"ONE\nTWO\nTHREE";
    let (head, body) = rest_of_snapshot(vote, other, 5);
    let refusal = follower.snapshot(1, head, body).await.unwrap_err();
    assert_eq!(refusal.code, RefusalCode::Corrupt, "{refusal}");
    let offer = async |discard| {
        let reply = follower.offer(1, question(vote, length, discard)).await;
        reply.unwrap()
    };
    assert_eq!(offer(false).await, SnapshotOfferReply::Nothing, "gone");
    follower.broken_snapshot(vote, text).await;
    assert_eq!(offer(true).await, SnapshotOfferReply::Nothing, "discarded");
    assert_eq!(offer(false).await, SnapshotOfferReply::Nothing, "gone too");
    // An offset past the end of the snapshot is invalid.
    let meta = SnapshotMetaOf::<TestConfig>::default();
    let beyond = encode_head(&SnapshotHead::<TestConfig>::new(vote, meta, 13, 14)).unwrap();
    let (_, body) = snapshot(vote, text);
    let refusal = follower.snapshot(1, beyond, body).await.unwrap_err();
    assert_eq!(refusal.code, RefusalCode::Undecodable, "{refusal}");
    assert_eq!(follower.machine.lines(), Vec::<String>::new());
}

/// Protocol rules R13, R14: a node cannot query, resume or discard a partial snapshot by using the
/// vote of another node.
#[tokio::test(start_paused = true)]
async fn partial_snapshot_is_accessible_only_to_the_node_in_the_vote() {
    let follower = Follower::start().await;
    let (vote, text) = (leader_vote(3, 1), b"one\ntwo\nthree");
    let length = text.len() as u64;
    follower.broken_snapshot(vote, text).await;
    for discard in [false, true] {
        let refusal = follower.offer(3, question(vote, length, discard)).await;
        assert_eq!(refusal.unwrap_err().code, RefusalCode::OriginMismatch);
    }
    for offset in [0, 5] {
        let (head, body) = rest_of_snapshot(vote, text, offset);
        let refusal = follower.snapshot(3, head, body).await.unwrap_err();
        assert_eq!(refusal.code, RefusalCode::OriginMismatch);
    }
    let reply = follower.offer(1, question(vote, length, false)).await;
    assert!(matches!(reply.unwrap(), SnapshotOfferReply::Kept(offer) if offer.offset == 5));
}

#[tokio::test(start_paused = true)]
async fn oversized_snapshot_is_refused_before_its_data_is_read() {
    let (raft, _) = raft(2, WiredFactory::alone(2)).await;
    let snapshots = MemorySnapshots::with_bytes_max(7);
    let service: TestService = service(raft, snapshots, Arc::new(|_| {}));
    for (bytes, fits) in [(&b"seven b"[..], true), (b"eight by", false)] {
        let (head, body) = snapshot(leader_vote(3, 1), bytes);
        let (context, announced) = (context(1, method::SNAPSHOT), body.len() as u64);
        // The body is never sent, so the expected refusal must come before it is read.
        let body: Pin<Box<dyn AsyncRead + Send>> = if fits {
            Box::pin(Cursor::new(body))
        } else {
            Box::pin(tokio::io::empty())
        };
        let result = service.take_snapshot(context, head, announced, body).await;
        assert_eq!(
            result.err().map(|refusal| refusal.code),
            (!fits).then_some(RefusalCode::Internal)
        );
    }
}

openraft::declare_raft_types!(
    /// The type config of a second application. It uses standard Raft leader IDs, integer commands,
    /// and nodes without addresses.
    OtherConfig:
        D = u32,
        R = (),
        Node = openraft::EmptyNode,
        LeaderId = leader_id_std::LeaderId<Self::Term, Self::NodeId>,
);

/// Checks at compile time that the services of groups with different type configs can be stored in
/// one collection.
#[expect(dead_code, reason = "only needs to compile")]
fn any_two_groups<SM>(
    one: TestService,
    other: RaftService<OtherConfig, SM, crate::openraft_010::FileSnapshots>,
) -> [Arc<dyn Service>; 2]
where
    SM: RaftStateMachine<OtherConfig, SnapshotData = tokio::fs::File>,
{
    [Arc::new(one), Arc::new(other)]
}
