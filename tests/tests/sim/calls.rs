//! Both ends of the Call lane: what a caller sends and receives, how a node responds, and the
//! limits of a shared stream. A scripted peer plays the other end.

use quicraft_transport::LinkEnd;
use quicraft_transport::internal::frame::{Frame, FrameAssembler, FrameKind, HEADER_BYTES, Lane};
use quicraft_transport::internal::limits::{
    CALL_ANSWERS_MAX, CALL_SHARED_BYTES_MAX, CALLS_IN_FLIGHT_MAX, FRAME_BODY_BYTES_MAX,
    REPLY_BUDGET_BYTES, REPLY_FREE_BYTES_MAX, REPLY_TAKEN_LIMIT,
};
use quicraft_transport::service::{CallContext, Service};
use quinn::{Connection, RecvStream, SendStream, VarInt};
use tokio::sync::mpsc;

use crate::*;

const ROUND_TRIP: Duration = Duration::from_millis(10);

/// The method IDs of [`TestService`].
const ECHOES: u16 = 0;
const NEVER: u16 = 1;
const LARGE: u16 = 2;
const LATER: u16 = 3;
/// The delay before `LATER` responds.
const LATER_AFTER: Duration = Duration::from_millis(500);

/// A service that, depending on the method, echoes, never responds, returns the requested number of
/// bytes, or responds after a delay. It reports each handler that is dropped.
struct TestService {
    dropped: mpsc::Sender<Bytes>,
}

struct NotifyOnDrop(mpsc::Sender<Bytes>, Bytes);

impl Drop for NotifyOnDrop {
    fn drop(&mut self) {
        drop(self.0.try_send(self.1.clone()));
    }
}

impl Service for TestService {
    fn call(
        &self,
        context: CallContext,
        body: Bytes,
    ) -> BoxFuture<'static, Result<Bytes, Refusal>> {
        let dropped = self.dropped.clone();
        async move {
            match context.method {
                NEVER => {
                    let _guard = NotifyOnDrop(dropped, body);
                    std::future::pending().await
                }
                LARGE => {
                    let size = u32::from_be_bytes(body[..].try_into().expect("four bytes"));
                    Ok(Bytes::from(vec![7; size as usize]))
                }
                LATER => {
                    sleep(LATER_AFTER).await;
                    Ok(body)
                }
                _ => Ok(body),
            }
        }
        .boxed()
    }
}

/// Node 1, which runs the test service, and a scripted peer with the certificate of node 2.
struct Fixture {
    cluster: SimCluster,
    _stranger: Stranger,
    connection: Connection,
    _control: (SendStream, RecvStream),
    dropped: mpsc::Receiver<Bytes>,
    _serving: Registration,
}

impl Fixture {
    async fn new() -> Self {
        let (cluster, stranger) = SimCluster::with_stranger(SimSpec::new(2, 0, ROUND_TRIP)).await;
        let (tell, dropped) = mpsc::channel(4 * CALLS_IN_FLIGHT_MAX);
        let service = Arc::new(TestService { dropped: tell });
        let serving = cluster.node(1).transport.register(ECHO, service);
        let hello = RawHello::new(STRANGER, 1);
        let (connection, send, recv) = stranger.enter(address(1), &hello).await;
        cluster.node(1).link_up(STRANGER).await;
        Self {
            cluster,
            _stranger: stranger,
            connection,
            _control: (send, recv),
            dropped,
            _serving: serving.unwrap(),
        }
    }

    fn node(&self) -> &SimNode {
        self.cluster.node(1)
    }

    async fn call(&self, body: impl Into<Bytes> + Send) -> Result<Bytes, CallError> {
        let node = self.node();
        node.call(STRANGER, CallLane::Call, ECHO, ECHOES, body, LIMIT)
            .await
    }

    /// Opens a stream from the scripted peer.
    async fn open(&self) -> Wire {
        let (send, recv) = self.connection.open_bi().await.unwrap();
        Wire::new(send, recv)
    }

    /// Accepts the next stream that the node opens.
    async fn accept(&self) -> Wire {
        let accepted = timeout(LIMIT, self.connection.accept_bi()).await;
        let (send, recv) = accepted.unwrap().unwrap();
        Wire::new(send, recv)
    }

    /// Accepts the next stream that the node opens, and echoes its first call.
    async fn respond(&self) -> Wire {
        let mut wire = self.accept().await;
        let call = wire.frame().await;
        wire.write(&[reply_to(&call)]).await;
        wire
    }

    /// Returns the request body of the next handler that was dropped.
    async fn dropped(&mut self) -> Bytes {
        let dropped = timeout(LIMIT, self.dropped.recv()).await;
        dropped.expect("a dropped handler").expect("the service")
    }

    /// Asserts that the link still serves calls.
    async fn assert_alive(&self) {
        let mut wire = self.open().await;
        wire.write(&[call(1, ECHOES, "alive")]).await;
        assert_eq!(wire.frame().await.body, "alive");
    }

    fn served(&self) -> u64 {
        let lanes = self.node().link(STRANGER).lanes;
        let lane = lanes.iter().find(|lane| lane.lane == Lane::Call);
        lane.expect("the lane").served
    }
}

/// The scripted peer's end of a stream.
struct Wire {
    send: SendStream,
    recv: RecvStream,
    frames: FrameAssembler,
}

impl Wire {
    fn new(send: SendStream, recv: RecvStream) -> Self {
        let frames = FrameAssembler::new(FRAME_BODY_BYTES_MAX);
        Self { send, recv, frames }
    }

    async fn write(&mut self, frames: &[Frame]) {
        let mut bytes = BytesMut::new();
        for frame in frames {
            frame.header.encode(&mut bytes);
            bytes.extend_from_slice(&frame.body);
        }
        self.send.write_all(&bytes).await.unwrap();
    }

    /// Returns the next frame, or `None` at the end of the stream.
    async fn next(&mut self) -> Option<Frame> {
        loop {
            if let Some(frame) = self.frames.next_frame().unwrap() {
                return Some(frame);
            }
            let chunk = timeout(LIMIT, self.recv.read_chunk(64 << 10, true)).await;
            let chunk = chunk.expect("a frame in time").unwrap()?;
            self.frames.push(chunk.bytes);
        }
    }

    async fn frame(&mut self) -> Frame {
        self.next().await.unwrap()
    }

    /// Returns whether no frame arrives for 20 round trips.
    async fn is_silent(&mut self) -> bool {
        timeout(20 * ROUND_TRIP, self.frame()).await.is_err()
    }

    /// Returns the code with which the node stops this stream.
    async fn stop_code(&self) -> u64 {
        let stopped = timeout(LIMIT, self.send.stopped()).await;
        let code = stopped.unwrap().expect("the link is up");
        code.unwrap().into_inner()
    }
}

fn call(id: u64, method: u16, body: impl Into<Bytes>) -> Frame {
    Frame::new(FrameKind::Call, Lane::Call, method, id, body.into()).for_group(ECHO)
}

fn large(id: u64, size: usize) -> Frame {
    let size = u32::try_from(size).unwrap();
    call(id, LARGE, size.to_be_bytes().to_vec())
}

fn bare(kind: FrameKind, id: u64) -> Frame {
    Frame::bare(kind, Lane::Call, id)
}

fn reply_to(asked: &Frame) -> Frame {
    let (id, body) = (asked.header.id, asked.body.clone());
    Frame::new(FrameKind::Reply, Lane::Call, 0, id, body)
}

fn is_refused(frame: &Frame, id: u64, code: RefusalCode) -> bool {
    frame.header.kind == FrameKind::Refusal
        && (frame.header.id, RefusalCode::from_wire(frame.header.method)) == (id, code)
}

/// Protocol rule L6: responses are sent when they are ready, regardless of the order of the
/// requests.
#[tokio::test(start_paused = true)]
async fn slow_call_does_not_block_others_and_can_be_cancelled() {
    let mut fixture = Fixture::new().await;
    let mut wire = fixture.open().await;
    wire.write(&[
        call(1, NEVER, "never"),
        call(2, LATER, "later"),
        call(3, ECHOES, "first"),
    ])
    .await;
    assert_eq!(wire.frame().await.body, "first");
    assert_eq!(wire.frame().await.body, "later");
    // Cancel a completed call, an unknown call and the running call.
    let cancels = [3, 77, 1].map(|id| bare(FrameKind::Cancel, id));
    wire.write(&cancels).await;
    wire.write(&[bare(FrameKind::Taken, 3), call(4, ECHOES, "last")])
        .await;
    assert_eq!(fixture.dropped().await, "never");
    let last = wire.frame().await;
    assert_eq!((last.header.id, &last.body[..]), (4, &b"last"[..]));
    assert!(wire.is_silent().await, "a cancelled call is not answered");
    assert_eq!(fixture.node().link(STRANGER).peer_streams, 1);
}

/// Protocol rule L6: resetting or stopping a stream cancels all of its handlers.
#[tokio::test(start_paused = true)]
async fn the_end_of_a_stream_stops_its_handlers() {
    let mut fixture = Fixture::new().await;
    for reset in [true, false] {
        let mut wire = fixture.open().await;
        wire.write(&[call(1, NEVER, "one"), call(2, NEVER, "two")])
            .await;
        wire.write(&[call(3, ECHOES, "there")]).await;
        assert_eq!(wire.frame().await.body, "there");
        let code = VarInt::from_u32(0x200);
        if reset {
            wire.send.reset(code).unwrap();
        } else {
            wire.recv.stop(code).unwrap();
        }
        let mut dropped = [fixture.dropped().await, fixture.dropped().await];
        dropped.sort();
        assert_eq!(dropped, ["one", "two"], "reset: {reset}");
        fixture.assert_alive().await;
    }
}

/// Protocol rule L6: finishing the caller's side of the stream does not cancel its calls.
#[tokio::test(start_paused = true)]
async fn calls_complete_after_the_caller_finishes_the_stream() {
    let fixture = Fixture::new().await;
    let mut wire = fixture.open().await;
    wire.write(&[call(1, LATER, "later"), call(2, ECHOES, "now")])
        .await;
    wire.send.finish().unwrap();
    assert_eq!(wire.frame().await.body, "now");
    assert_eq!(wire.frame().await.body, "later");
    assert_eq!(wire.next().await, None);
}

/// Protocol rule L12: a handler is cancelled at its deadline, and the others continue.
#[tokio::test(start_paused = true)]
async fn a_handler_is_stopped_at_its_deadline() {
    let mut fixture = Fixture::new().await;
    let mut wire = fixture.open().await;
    let mut short = call(1, NEVER, "short");
    short.header.deadline_ms = 100;
    let start = Instant::now();
    wire.write(&[short, call(2, LATER, "later")]).await;
    let answer = wire.frame().await;
    assert!(is_refused(&answer, 1, RefusalCode::DeadlinePassed));
    let took = start.elapsed();
    let expected = Duration::from_millis(100) + ROUND_TRIP;
    assert!(took >= expected && took < 2 * expected, "{took:?}");
    assert_eq!(fixture.dropped().await, "short");
    assert_eq!(wire.frame().await.body, "later");
}

/// Protocol rules L5, L12: a small frame that is incomplete at its deadline is refused once it is
/// complete, and blocks no other call. A large one ends its stream.
#[tokio::test(start_paused = true)]
async fn a_body_that_comes_too_late_is_refused() {
    let fixture = Fixture::new().await;
    for (size, ends) in [
        (CALL_SHARED_BYTES_MAX, false),
        (CALL_SHARED_BYTES_MAX + 1, true),
    ] {
        let mut wire = fixture.open().await;
        wire.write(&[call(1, LATER, "before")]).await;
        let mut late = call(2, ECHOES, vec![7; size]);
        late.header.deadline_ms = 100;
        let mut bytes = BytesMut::new();
        late.header.encode(&mut bytes);
        wire.send.write_all(&bytes).await.unwrap();
        if ends {
            let answer = wire.frame().await;
            assert!(is_refused(&answer, 2, RefusalCode::DeadlinePassed));
            assert_eq!(wire.stop_code().await, 0x200);
        } else {
            assert_eq!(wire.frame().await.body, "before");
            wire.send.write_all(&late.body).await.unwrap();
            let answer = wire.frame().await;
            assert!(is_refused(&answer, 2, RefusalCode::DeadlinePassed));
            wire.write(&[call(3, ECHOES, "behind")]).await;
            assert_eq!(wire.frame().await.body, "behind");
        }
        fixture.assert_alive().await;
    }
}

/// Protocol rule L9: a large reply holds budget until the caller acknowledges it. Small replies
/// overtake a large one that is waiting for budget.
#[tokio::test(start_paused = true)]
async fn waiting_large_reply_does_not_block_small_replies() {
    let mut fixture = Fixture::new().await;
    let mut wire = fixture.open().await;
    wire.write(&[
        large(1, REPLY_BUDGET_BYTES),
        large(2, REPLY_FREE_BYTES_MAX + 1),
        large(3, REPLY_FREE_BYTES_MAX + 1),
        large(4, REPLY_FREE_BYTES_MAX),
        call(5, ECHOES, "small"),
    ])
    .await;
    let ids = [
        wire.frame().await.header.id,
        wire.frame().await.header.id,
        wire.frame().await.header.id,
    ];
    assert_eq!(ids, [1, 4, 5]);
    assert!(wire.is_silent().await, "a reply over the budget");
    wire.write(&[bare(FrameKind::Cancel, 2), bare(FrameKind::Taken, 1)])
        .await;
    assert_eq!(wire.frame().await.header.id, 3);
    assert!(wire.is_silent().await, "a reply to a cancelled call");
    // Request two more replies that each need the whole budget. Acknowledging the first releases
    // the second.
    wire.write(&[bare(FrameKind::Taken, 3), large(6, REPLY_BUDGET_BYTES)])
        .await;
    assert_eq!(wire.frame().await.header.id, 6);
    wire.write(&[bare(FrameKind::Taken, 6), large(7, REPLY_BUDGET_BYTES)])
        .await;
    assert_eq!(wire.frame().await.header.id, 7);
    assert!(fixture.dropped.try_recv().is_err());
}

/// Protocol rule L9: a caller has one minute to acknowledge a large reply.
#[tokio::test(start_paused = true)]
async fn unacknowledged_reply_ends_its_stream() {
    let fixture = Fixture::new().await;
    let mut wire = fixture.open().await;
    let start = Instant::now();
    wire.write(&[large(1, REPLY_FREE_BYTES_MAX + 1)]).await;
    assert_eq!(wire.frame().await.header.id, 1);
    let stopped = timeout(2 * REPLY_TAKEN_LIMIT, wire.send.stopped()).await;
    assert_eq!(stopped.unwrap(), Ok(Some(VarInt::from_u32(0x200))));
    let took = start.elapsed();
    assert!(took >= REPLY_TAKEN_LIMIT, "{took:?}");
    fixture.assert_alive().await;
}

/// Protocol rule L6: a peer may have `CALLS_IN_FLIGHT_MAX` calls running across all its streams.
/// Further calls are refused.
#[tokio::test(start_paused = true)]
async fn call_beyond_the_in_flight_limit_is_refused() {
    let mut fixture = Fixture::new().await;
    let (mut wire, mut other) = (fixture.open().await, fixture.open().await);
    let ids = 1..=CALLS_IN_FLIGHT_MAX as u64;
    let calls: Vec<_> = ids.map(|id| call(id, NEVER, "never")).collect();
    let (most, last) = calls.split_at(calls.len() - 1);
    wire.write(most).await;
    wire.write(&[call(5_000, ECHOES, "there")]).await;
    assert_eq!(wire.frame().await.body, "there");
    // Fill the last slot. The echo above did not have to wait, so it does not hold one.
    other.write(last).await;
    assert!(other.is_silent().await);
    other.write(&[call(5_001, NEVER, "one more")]).await;
    let answer = other.frame().await;
    assert!(is_refused(&answer, 5_001, RefusalCode::Busy), "{answer:?}");
    wire.write(&[bare(FrameKind::Cancel, 1)]).await;
    assert_eq!(fixture.dropped().await, "never");
    other.write(&[call(5_002, LATER, "in its place")]).await;
    assert_eq!(other.frame().await.body, "in its place");
}

/// Protocol rule L6: a node stops reading from a peer that does not read its responses, and loses
/// no request or response.
#[tokio::test(start_paused = true)]
async fn unread_responses_apply_backpressure() {
    const CALLS: u64 = 4 * CALL_ANSWERS_MAX as u64;
    let fixture = Fixture::new().await;
    let Wire {
        send,
        recv,
        frames: _,
    } = fixture.open().await;
    let (unused, mut unread) = fixture.connection.open_bi().await.unwrap();
    drop(unread.stop(VarInt::from_u32(0)));
    let (mut asking, mut reading) = (Wire::new(send, unread), Wire::new(unused, recv));
    let body = Bytes::from(vec![7; REPLY_FREE_BYTES_MAX]);
    let asked = async {
        for id in 1..=CALLS {
            asking.write(&[call(id, ECHOES, body.clone())]).await;
        }
    };
    tokio::pin!(asked);
    assert!(
        timeout(LIMIT / 2, &mut asked).await.is_err(),
        "the node read every request"
    );
    // Responses that fit in the peer's receive window were written, which made room for more.
    let window = 1_250_000 / REPLY_FREE_BYTES_MAX as u64;
    let (least, most) = (
        CALL_ANSWERS_MAX as u64,
        CALL_ANSWERS_MAX as u64 + 2 * window,
    );
    let served = fixture.served();
    assert!((least..=most).contains(&served), "{served} served");
    let read = async {
        for id in 1..=CALLS {
            assert_eq!(reading.frame().await.header.id, id);
        }
    };
    tokio::join!(asked, read);
    fixture.assert_alive().await;
}

/// Protocol rules L6, L11: a protocol error ends the stream. If a refusal can be sent, it follows
/// the responses that are already ready.
#[tokio::test(start_paused = true)]
async fn malformed_frame_after_a_call_ends_the_stream_and_its_calls() {
    let mut fixture = Fixture::new().await;
    let mut unknown_kind = BytesMut::new();
    call(2, ECHOES, "").header.encode(&mut unknown_kind);
    unknown_kind[0] = 200;
    let mut of_append = BytesMut::new();
    let append = Frame::bare(FrameKind::Call, Lane::Append, 2);
    append.header.encode(&mut of_append);
    let mut reply = BytesMut::new();
    bare(FrameKind::Reply, 2).header.encode(&mut reply);
    let mut again = BytesMut::new();
    call(1, ECHOES, "").header.encode(&mut again);
    for (what, wrong) in [
        ("an unknown kind", unknown_kind),
        ("another lane", of_append),
        ("a response", reply),
        ("an id that is in use", again),
    ] {
        let mut wire = fixture.open().await;
        wire.write(&[call(1, NEVER, what)]).await;
        wire.send.write_all(&wrong).await.unwrap();
        assert_eq!(wire.stop_code().await, 0x201, "{what}");
        assert_eq!(fixture.dropped().await, what);
        fixture.assert_alive().await;
    }

    let mut wire = fixture.open().await;
    let mut past = call(2, ECHOES, "");
    past.header.body_bytes = u32::try_from(FRAME_BODY_BYTES_MAX).expect("fits") + 1;
    wire.write(&[call(1, ECHOES, "ready"), past]).await;
    assert_eq!(wire.frame().await.body, "ready");
    let answer = wire.frame().await;
    assert!(is_refused(&answer, 2, RefusalCode::TooLarge));
    assert_eq!(wire.next().await, None);
    assert_eq!(wire.stop_code().await, 0x202);
    fixture.assert_alive().await;
}

/// Protocol rule L6: calls up to a size limit share a stream, and responses may arrive in any
/// order.
#[tokio::test(start_paused = true)]
async fn small_calls_share_a_stream_and_a_large_one_has_its_own() {
    let fixture = Fixture::new().await;
    let bodies = [
        Bytes::from_static(b"small"),
        Bytes::from(vec![7; CALL_SHARED_BYTES_MAX]),
        Bytes::new(),
    ];
    let calls = join_all(bodies.iter().map(|body| fixture.call(body.clone())));
    let too_large = Bytes::from(vec![8; CALL_SHARED_BYTES_MAX + 1]);
    let large = fixture.call(too_large.clone());
    let answering = async {
        let (one, other) = (fixture.accept().await, fixture.accept().await);
        let (mut alone, mut shared) = (one, other);
        let first = alone.frame().await;
        // The streams may arrive in either order.
        let first = if first.body == too_large {
            alone.write(&[reply_to(&first)]).await;
            shared.frame().await
        } else {
            std::mem::swap(&mut alone, &mut shared);
            let large = alone.frame().await;
            alone.write(&[reply_to(&large)]).await;
            first
        };
        let asked = [first, shared.frame().await, shared.frame().await];
        for asked in asked.iter().rev() {
            shared.write(&[reply_to(asked)]).await;
        }
        assert!(fixture.connection.accept_bi().now_or_never().is_none());
        (alone, shared)
    };
    let (answers, large, _open) = tokio::join!(calls, large, answering);
    for (answer, body) in answers.into_iter().zip(bodies) {
        assert_eq!(answer.unwrap(), body);
    }
    assert_eq!(large.unwrap(), too_large);
}

/// Protocol rules L5, L12: refusing a large call before its whole body has arrived does not affect
/// the next call.
#[tokio::test(start_paused = true)]
async fn stream_of_a_refused_large_call_is_not_reused() {
    let fixture = Fixture::new().await;
    // Larger than the scripted peer's receive window.
    let body = Bytes::from(vec![7; 4 << 20]);
    let refusing = async {
        let mut wire = fixture.accept().await;
        let begun = wire.recv.read_chunk(1, true).await;
        assert!(begun.unwrap().is_some());
        let code = RefusalCode::DeadlinePassed.to_wire();
        let refusal = Frame::new(FrameKind::Refusal, Lane::Call, code, 1, Bytes::new());
        wire.write(&[refusal]).await;
        wire.send.finish().unwrap();
        wire.recv.stop(VarInt::from_u32(0x200)).unwrap();
        wire
    };
    let start = Instant::now();
    let (refused, _ended) = tokio::join!(fixture.call(body.clone()), refusing);
    let error = refused.expect_err("a refusal");
    assert!(matches!(error, CallError::Timeout { .. }), "{error}");
    assert!(
        start.elapsed() < LIMIT,
        "the call timed out instead of being refused"
    );
    let answering = fixture.respond();
    let answered = async { fixture.call(body.clone()).await.unwrap() };
    let (answer, _open) = tokio::join!(answered, answering);
    assert_eq!(answer, body);
}

/// Protocol rule L6: dropping a call sends a `Cancel` if the request was sent, and nothing
/// otherwise.
#[tokio::test(start_paused = true)]
async fn a_call_that_is_dropped_is_cancelled() {
    let fixture = Fixture::new().await;
    {
        // The link's tasks do not run between this poll and the drop.
        let mut unsent = Box::pin(fixture.call("unsent"));
        assert!(futures_util::poll!(unsent.as_mut()).is_pending());
    }
    let mut dropped = Box::pin(fixture.call("dropped"));
    let mut wire = tokio::select! {
        wire = fixture.accept() => wire,
        _ = &mut dropped => unreachable!("the peer never responds"),
    };
    let sent = wire.frame().await;
    assert_eq!(sent.body, "dropped");
    drop(dropped);
    let cancel = wire.frame().await;
    let expected = (FrameKind::Cancel, sent.header.id);
    assert_eq!((cancel.header.kind, cancel.header.id), expected);
    // A completed call is not cancelled.
    let (answer, asked) = tokio::join!(fixture.call("answered"), async {
        let asked = wire.frame().await;
        wire.write(&[reply_to(&asked)]).await;
        asked
    });
    assert_eq!(answer.unwrap(), asked.body);
    assert!(wire.is_silent().await);
}

/// Protocol rule L6: a response to an old call never completes a newer call.
#[tokio::test(start_paused = true)]
async fn late_response_is_discarded() {
    let fixture = Fixture::new().await;
    let node = fixture.node();
    let limit = Duration::from_millis(300);
    let start = Instant::now();
    let late = node.call(STRANGER, CallLane::Call, ECHO, ECHOES, "late", limit);
    let (late, mut wire) = tokio::join!(late, fixture.accept());
    assert_matches!(late, Err(CallError::Timeout { .. }));
    assert_eq!(start.elapsed(), limit);
    let late = wire.frame().await;
    assert_eq!(wire.frame().await.header.kind, FrameKind::Cancel);
    let (newer, asked) = tokio::join!(fixture.call("newer"), async {
        let asked = wire.frame().await;
        wire.write(&[reply_to(&late), reply_to(&late), reply_to(&asked)])
            .await;
        asked
    });
    assert_eq!(newer.unwrap(), "newer");
    assert!(asked.header.id > late.header.id, "ids rise");
}

/// Protocol rule L9: a caller acknowledges replies larger than `REPLY_FREE_BYTES_MAX`.
#[tokio::test(start_paused = true)]
async fn a_large_reply_is_acknowledged() {
    let fixture = Fixture::new().await;
    for (size, large) in [
        (REPLY_FREE_BYTES_MAX, false),
        (REPLY_FREE_BYTES_MAX + 1, true),
    ] {
        let asking = fixture.call("x");
        let mut shared = None;
        let answering = async {
            let mut wire = fixture.accept().await;
            let mut reply = reply_to(&wire.frame().await);
            reply = Frame::new(
                FrameKind::Reply,
                Lane::Call,
                0,
                reply.header.id,
                vec![7; size].into(),
            );
            wire.write(&[reply.clone()]).await;
            if large {
                let taken = wire.frame().await;
                let expected = (FrameKind::Taken, reply.header.id);
                assert_eq!((taken.header.kind, taken.header.id), expected);
            }
            assert!(wire.is_silent().await, "{size} bytes");
            shared = Some(wire);
        };
        let (answer, ()) = tokio::join!(asking, answering);
        assert_eq!(answer.unwrap().len(), size);
        // Drop the stream so that the next call opens a new one.
        drop(shared);
        sleep(20 * ROUND_TRIP).await;
    }
}

/// Breaks the shared stream in the way that `how` describes, in response to `call`.
async fn break_stream(wire: &mut Wire, mut call: Frame, how: &str) {
    let mut header = BytesMut::new();
    reply_to(&call).header.encode(&mut header);
    match how {
        "an invalid frame" => {
            header[0] = 200;
            wire.send.write_all(&header).await.unwrap();
        }
        "a frame over the limit" => {
            call = reply_to(&call);
            (call.header.body_bytes, call.body) = (u32::MAX, Bytes::new());
            wire.write(&[call]).await;
        }
        "a call" => wire.write(&[call]).await,
        "a reset" => wire.send.reset(VarInt::from_u32(0x201)).unwrap(),
        "an end" => wire.send.finish().unwrap(),
        "an end inside a frame" => {
            wire.send
                .write_all(&header[..HEADER_BYTES / 2])
                .await
                .unwrap();
            wire.send.finish().unwrap();
        }
        _ => unreachable!("{how}"),
    }
}

/// Protocol rules S2, L6: an error on the shared stream ends that stream and the calls already sent
/// on it, but not the link.
#[tokio::test(start_paused = true)]
async fn error_on_the_shared_stream_ends_only_that_stream() {
    let fixture = Fixture::new().await;
    for what in [
        "an invalid frame",
        "a frame over the limit",
        "a call",
        "a reset",
        "an end",
        "an end inside a frame",
    ] {
        let calls = join_all([fixture.call("one"), fixture.call("two")]);
        let spoiling = async {
            let mut wire = fixture.accept().await;
            let (_, second) = (wire.frame().await, wire.frame().await);
            break_stream(&mut wire, second, what).await;
            wire
        };
        let (cut, _spoilt) = tokio::join!(calls, spoiling);
        for result in cut {
            let end = match result {
                Err(CallError::Cut { end, .. }) => end,
                other => panic!("{what}: {other:?}"),
            };
            assert_eq!(end, LinkEnd::StreamOnly, "{what}");
        }
        let (answer, mut wire) = tokio::join!(fixture.call("next"), fixture.respond());
        assert_eq!(answer.unwrap(), "next", "{what}");
        wire.send.finish().unwrap();
        sleep(20 * ROUND_TRIP).await;
        assert_eq!(fixture.node().link(STRANGER).links_total, 1, "{what}");
    }
}

/// Protocol rule L6: if the peer stops the shared stream, its responses are still read, and later
/// calls use a new stream.
#[tokio::test(start_paused = true)]
async fn responses_on_a_stopped_stream_are_received() {
    let fixture = Fixture::new().await;
    let (answer, mut stopped) = tokio::join!(fixture.call("first"), async {
        let mut wire = fixture.accept().await;
        let asked = wire.frame().await;
        wire.recv.stop(VarInt::from_u32(0x202)).unwrap();
        sleep(2 * ROUND_TRIP).await;
        wire.write(&[reply_to(&asked)]).await;
        wire
    });
    assert_eq!(answer.unwrap(), "first");
    stopped.send.finish().unwrap();
    sleep(2 * ROUND_TRIP).await;
    let (answer, _open) = tokio::join!(fixture.call("second"), fixture.respond());
    assert_eq!(answer.unwrap(), "second");
}

/// Protocol rule L6: calls that are ready together share datagrams, and so do their responses.
#[tokio::test(start_paused = true)]
async fn concurrent_calls_and_responses_are_coalesced() {
    const CALLS: usize = 200;
    let fixture = Fixture::new().await;
    let frames: Vec<_> = (1..=CALLS as u64)
        .map(|id| call(id, ECHOES, "answered"))
        .collect();
    let datagrams = || fixture.connection.stats().udp_rx.datagrams;

    let mut wire = fixture.open().await;
    let before = datagrams();
    wire.write(&frames).await;
    for id in 1..=CALLS as u64 {
        assert_eq!(wire.frame().await.header.id, id);
    }
    let answers = datagrams() - before;

    let before = datagrams();
    let calls = join_all((0..CALLS).map(|_| fixture.call("answered")));
    let answering = async {
        let mut wire = fixture.accept().await;
        let mut asked = Vec::new();
        while asked.len() < CALLS {
            asked.push(reply_to(&wire.frame().await));
        }
        let sent = datagrams() - before;
        wire.write(&asked).await;
        (sent, wire)
    };
    let (answered, (sent, _open)) = tokio::join!(calls, answering);
    assert!(answered.iter().all(Result::is_ok));
    // Each frame is 40 bytes, for 8,000 bytes in total.
    let most = CALLS as u64 / 8;
    assert!(
        answers < most && sent < most,
        "{answers} and {sent} datagrams"
    );
}
