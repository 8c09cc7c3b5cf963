//! Tests the task that sends heartbeats, using a mock peer. The tests check when frames are sent,
//! which caller gets each response, and which heartbeats a client puts in the queue.

use std::net::UdpSocket;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::FutureExt;
use quicraft_certs::{Authority, ClusterName, CredentialStore};
use tokio::sync::{mpsc, oneshot};
use tokio::task::{JoinHandle, yield_now};
use tokio::time::{Instant, advance, timeout};

use super::sending::{Heartbeat, HeartbeatClient, Outcome, SentFrames, queue, send_frames};
use crate::limits::CONTROL_BODY_BYTES_MAX;
use crate::openraft_010::wire::beats::{AnswerFrame, heartbeats, number};
use crate::raft_limits::{HEARTBEAT_FRAMES_MAX, HEARTBEATS_GATHERED_MAX, HEARTBEATS_PER_FRAME_MAX};
use crate::{
    CallError, Event, GroupId, NodeId, Refusal, RefusalCode, RosterEntry, Transport,
    UnreachableReason,
};

const WINDOW: Duration = Duration::from_millis(2);
const LIMIT: Duration = Duration::from_millis(100);
const WAITS: super::Waits = super::Waits {
    expected: LIMIT,
    limit: LIMIT,
};
const FIRST: u64 = 1_000;

/// A heartbeat frame that the mock peer has received from the sending task.
struct Frame {
    number: u64,
    count: usize,
    deadline: Instant,
    reply: oneshot::Sender<Result<Bytes, CallError>>,
}

impl Frame {
    fn answer(self, places: &[u32]) {
        self.reply.send(Ok(matched(places))).unwrap();
    }
}

/// Builds a response frame that reports a matching log for the heartbeats at the indexes in
/// `places`.
fn matched(places: &[u32]) -> Bytes {
    let mut frame = AnswerFrame::new(None, 1 << 16);
    for place in places {
        assert!(frame.put(*place, &Ok(Bytes::from_static(&[1]))));
    }
    frame.finish()
}

type Coming = oneshot::Receiver<Outcome>;

/// A test fixture that runs the heartbeat sending task for one peer. Its channels let a test queue
/// heartbeats and receive the frames.
struct Bench {
    queue: mpsc::Sender<Heartbeat>,
    sent: Weak<SentFrames>,
    frames: mpsc::Receiver<Frame>,
    task: JoinHandle<()>,
}

impl Bench {
    fn start() -> Self {
        let (queue, receiver) = queue();
        let (sent, next) = (Arc::new(SentFrames::default()), AtomicU64::new(FIRST));
        let (leaving, frames) = mpsc::channel(2 * HEARTBEAT_FRAMES_MAX);
        let call = move |body: Bytes, deadline| {
            assert!(body.len() <= CONTROL_BODY_BYTES_MAX);
            let (number, rest) = number(&body).unwrap();
            let (reply, replied) = oneshot::channel();
            let frame = Frame {
                number,
                count: heartbeats(rest).unwrap().len(),
                deadline,
                reply,
            };
            leaving.try_send(frame).map_err(drop).unwrap();
            replied.map(|reply| reply.expect("a frame is kept or answered"))
        };
        let shown = Arc::downgrade(&sent);
        let task = async move { send_frames(receiver, &sent, WINDOW, &next, call).await };
        Self {
            queue,
            sent: shown,
            frames,
            task: tokio::spawn(task),
        }
    }

    fn push(&self, group: u64, awaited: bool, size: usize) -> Coming {
        let (outcome, coming) = oneshot::channel();
        let heartbeat = Heartbeat {
            group: GroupId::new(group),
            bytes: BytesMut::zeroed(size),
            deadline: Instant::now() + LIMIT,
            awaited,
            outcome,
        };
        self.queue.try_send(heartbeat).map_err(drop).unwrap();
        coming
    }

    fn beat(&self, group: u64) -> Coming {
        self.push(group, false, 4)
    }

    /// Waits until the task sends its next frame. Returns the frame and the time spent waiting.
    async fn leaves(&mut self) -> (Frame, Duration) {
        let start = Instant::now();
        let frame = timeout(LIMIT, self.frames.recv()).await;
        (frame.expect("a frame").unwrap(), start.elapsed())
    }

    async fn rests(&mut self) {
        let left = timeout(LIMIT, self.frames.recv()).await;
        assert!(left.is_err(), "no frame should be sent");
    }
}

fn is_matched(outcome: Result<Outcome, oneshot::error::RecvError>) -> bool {
    matches!(outcome, Ok(Outcome::Answered(Ok(reply))) if *reply == [1])
}

fn waits(coming: &mut Coming) -> bool {
    coming.now_or_never().is_none()
}

#[tokio::test(start_paused = true)]
async fn first_heartbeat_is_sent_immediately_and_later_ones_are_batched() {
    let mut bench = Bench::start();
    let first = bench.beat(1);
    let (sent, took) = bench.leaves().await;
    assert_eq!((sent.number, sent.count, took), (FIRST, 1, Duration::ZERO));
    advance(WINDOW / 2).await;
    let mut others: Vec<_> = (2..=100).map(|group| bench.beat(group)).collect();
    let last = Instant::now() + LIMIT;
    let (second, took) = bench.leaves().await;
    assert_eq!((second.number, second.count), (FIRST + 1, 99));
    assert_eq!(took, WINDOW / 2);
    // The frame uses the latest deadline of its heartbeats.
    assert_eq!(second.deadline, last);

    // Responses may arrive in any order, and each reaches the right caller.
    second.answer(&[3, 98]);
    assert!(is_matched(others.remove(98).await));
    assert!(is_matched(others.remove(3).await));
    assert!(others.iter_mut().all(waits));
    sent.answer(&[0]);
    assert!(is_matched(first.await));
    advance(2 * WINDOW).await;
    let _again = bench.beat(1);
    let (alone, took) = bench.leaves().await;
    assert_eq!((alone.count, took), (1, Duration::ZERO), "alone again");
}

/// Protocol rule R15: a frame holds at most 1,024 heartbeats and 64 KiB.
#[tokio::test(start_paused = true)]
async fn full_frame_is_sent_before_the_window_ends() {
    let mut bench = Bench::start();
    let _first = bench.beat(0);
    let _frames = bench.leaves().await;
    let many = 2 * HEARTBEATS_PER_FRAME_MAX as u64 + 1;
    let _many: Vec<_> = (0..many).map(|group| bench.beat(group)).collect();
    let mut kept = Vec::new();
    for (count, waited) in [
        (HEARTBEATS_PER_FRAME_MAX, Duration::ZERO),
        (HEARTBEATS_PER_FRAME_MAX, Duration::ZERO),
        (1, WINDOW),
    ] {
        let (frame, took) = bench.leaves().await;
        assert_eq!((frame.count, took), (count, waited));
        kept.push(frame);
    }

    // The byte limit also applies, so 40 KiB and 30 KiB do not fit in one frame.
    let _large = [40 << 10, 30 << 10].map(|size| bench.push(1, false, size));
    for _ in 0..2 {
        let (frame, _) = bench.leaves().await;
        assert_eq!(frame.count, 1);
        kept.push(frame);
    }
}

#[tokio::test(start_paused = true)]
async fn heartbeat_for_a_read_skips_the_window() {
    let mut bench = Bench::start();
    let _first = bench.beat(1);
    let (sent, _) = bench.leaves().await;
    // While another frame is in flight, heartbeats for reads are batched.
    let _read = bench.push(1, true, 4);
    let (gathered, took) = bench.leaves().await;
    assert_eq!((gathered.count, took), (1, WINDOW));
    let _reads = [1, 2].map(|group| bench.push(group, true, 4));
    yield_now().await;
    sent.answer(&[0]);
    gathered.answer(&[0]);
    let (both, took) = bench.leaves().await;
    assert_eq!((both.count, took), (2, Duration::ZERO));
    both.answer(&[0, 1]);
    // A periodic heartbeat does wait, and is then sent together with the one for the read.
    let _beat = bench.beat(3);
    yield_now().await;
    let _read = bench.push(1, true, 4);
    let (all, took) = bench.leaves().await;
    assert_eq!((all.count, took), (2, Duration::ZERO));
}

#[tokio::test(start_paused = true)]
async fn in_flight_frames_and_queued_heartbeats_are_bounded() {
    let mut bench = Bench::start();
    let (mut in_flight, mut coming) = (Vec::new(), Vec::new());
    for group in 0..HEARTBEAT_FRAMES_MAX as u64 {
        coming.push(bench.beat(group));
        in_flight.push(bench.leaves().await.0);
    }
    for _ in 0..HEARTBEATS_GATHERED_MAX {
        coming.push(bench.beat(1));
        yield_now().await;
    }
    bench.rests().await;
    assert_eq!(bench.queue.capacity(), 0, "one more is refused");
    in_flight.remove(0).answer(&[0]);
    let (next, _) = bench.leaves().await;
    assert_eq!(next.count, HEARTBEATS_PER_FRAME_MAX);
}

#[tokio::test(start_paused = true)]
async fn heartbeats_abandoned_in_the_queue_are_not_sent() {
    let mut bench = Bench::start();
    let _first = bench.beat(1);
    let _sent = bench.leaves().await;
    drop(bench.beat(2));
    bench.rests().await;
    drop(bench.beat(2));
    let _third = bench.beat(3);
    assert_eq!(bench.leaves().await.0.count, 1);
}

/// If a caller gives up on a heartbeat, a late response to it must not count as the response to the
/// group's next heartbeat. Otherwise the leader's lease would last too long, because openraft
/// measures the lease from the time at which the acknowledged heartbeat was created.
#[tokio::test(start_paused = true)]
async fn late_response_does_not_complete_the_next_heartbeat() {
    let mut bench = Bench::start();
    let first = bench.beat(1);
    let (sent, _) = bench.leaves().await;
    drop(first);
    let mut second = bench.beat(1);
    let (next, _) = bench.leaves().await;
    sent.answer(&[0]);
    yield_now().await;
    assert!(waits(&mut second));
    next.answer(&[0]);
    assert!(is_matched(second.await));
}

#[tokio::test(start_paused = true)]
async fn failed_frame_fails_only_its_own_pending_heartbeats() {
    let mut bench = Bench::start();
    let (one, two) = (bench.beat(1), bench.beat(2));
    let (sent, _) = bench.leaves().await;
    let mut three = bench.beat(3);
    let late = matched(&[1]);
    let frames = bench.sent.upgrade().unwrap();
    frames.settle(sent.number, &late, &late).unwrap();
    let error = CallError::Unreachable {
        peer: NodeId::new(2).unwrap(),
        group: super::HEARTBEATS,
        address: None,
        reason: UnreachableReason::Dialling,
    };
    sent.reply.send(Err(error)).unwrap();
    assert!(matches!(one.await, Ok(Outcome::Failed(_))));
    assert!(is_matched(two.await));
    assert!(waits(&mut three));
}

#[tokio::test(start_paused = true)]
async fn refusals_are_distinguished_from_malformed_responses() {
    let mut bench = Bench::start();
    let (one, two) = (bench.beat(1), bench.beat(2));
    let (sent, _) = bench.leaves().await;
    let mut frame = AnswerFrame::new(None, 1 << 16);
    let refusal = Refusal::new(RefusalCode::UnknownGroup, "not here");
    assert!(frame.put(0, &Err(refusal.clone())));
    let mut bytes = frame.finish().to_vec();
    bytes.push(3);
    sent.reply.send(Ok(bytes.into())).unwrap();
    assert!(matches!(one.await, Ok(Outcome::Answered(Err(said))) if said == refusal));
    assert!(matches!(two.await, Ok(Outcome::Unusable)));
    // A response for a position that the frame did not have.
    let three = bench.beat(3);
    bench.leaves().await.0.answer(&[1]);
    assert!(matches!(three.await, Ok(Outcome::Unusable)));
}

#[tokio::test(start_paused = true)]
async fn task_ends_and_frees_its_state_when_the_last_client_is_dropped() {
    let mut bench = Bench::start();
    let _gathered = bench.beat(1);
    let _sent = bench.leaves().await;
    let another = bench.queue.clone();
    drop(bench.queue);
    yield_now().await;
    assert!(!bench.task.is_finished());
    drop(another);
    bench.task.await.unwrap();
    assert!(bench.sent.upgrade().is_none());
}

#[tokio::test(start_paused = true)]
async fn aborting_the_task_wakes_all_callers() {
    let mut bench = Bench::start();
    let sent = bench.beat(1);
    let _frame = bench.leaves().await;
    let gathered = bench.beat(2);
    bench.task.abort();
    assert!(sent.await.is_err());
    assert!(gathered.await.is_err());
}

/// Starts a transport whose peer never responds, so that calls wait for the link.
fn dialling() -> (Transport, UdpSocket) {
    let authority = Authority::new(ClusterName::new("test.example").unwrap()).unwrap();
    let issued = authority.issue(NodeId::new(1).unwrap()).unwrap();
    let credentials = CredentialStore::new(issued.credentials(&authority).unwrap());
    let transport = Transport::builder(credentials)
        .incarnation(crate::Incarnation::unordered())
        .bind("127.0.0.1:0".parse().unwrap());
    let transport = transport.start().unwrap();
    let silent = UdpSocket::bind("127.0.0.1:0").unwrap();
    let address = silent.local_addr().unwrap().into();
    let entry = RosterEntry::new(NodeId::new(2).unwrap(), vec![address]);
    transport.roster().insert(entry).unwrap();
    (transport, silent)
}

#[tokio::test]
async fn client_enforces_limits_and_marks_heartbeats_for_reads() {
    let (transport, _silent) = dialling();
    let (queue, mut handed_over) = mpsc::channel(1);
    let mut client = HeartbeatClient {
        peer: transport.peer(NodeId::new(2).unwrap()),
        group: GroupId::new(1),
        queue,
        expires: None,
    };
    // Leave room for the frame number, and for the heartbeat's group ID and length.
    let most = CONTROL_BODY_BYTES_MAX - 20 - 1 - 3;
    let error = client.send(BytesMut::zeroed(most + 1), WAITS).await;
    assert!(matches!(error, Err(CallError::TooLarge { .. })));

    // A heartbeat sent before the previous one's deadline is not periodic, so a read must be
    // waiting for it.
    assert!(
        client
            .send(BytesMut::zeroed(most), WAITS)
            .now_or_never()
            .is_none()
    );
    assert!(!handed_over.recv().await.unwrap().awaited);
    let error = client.send(BytesMut::new(), WAITS).await;
    assert!(matches!(error, Err(CallError::Timeout { limit, .. }) if limit == LIMIT));
    assert!(handed_over.recv().await.unwrap().awaited);
    assert!(client.send(BytesMut::new(), WAITS).now_or_never().is_none());
    assert!(!handed_over.recv().await.unwrap().awaited);

    assert!(client.send(BytesMut::new(), WAITS).now_or_never().is_none());
    let mut events = transport.events();
    let error = client.send(BytesMut::new(), WAITS).await;
    let Err(CallError::Unreachable { reason, .. }) = error else {
        panic!("{error:?}");
    };
    assert!(matches!(
        reason,
        UnreachableReason::LaneFull {
            limit: HEARTBEATS_GATHERED_MAX,
            ..
        }
    ));
    assert!(matches!(events.recv().await, Ok(Event::LaneFull { .. })));
}
