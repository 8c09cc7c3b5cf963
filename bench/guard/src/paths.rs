//! The code paths whose instructions are counted.
//!
//! Each prepares its input, does its work once inside [`guarded_work`], and checks the result so
//! that the compiler cannot optimise the work away.

use std::fmt;
use std::hint::black_box;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::future::{BoxFuture, try_join_all};
use openraft::Vote;
use openraft::entry::RaftEntry;
use openraft::impls::leader_id_adv::LeaderId;
use openraft::raft::AppendEntriesRequest;
use openraft::type_config::alias::{EntryOf, LogIdOf};
use openraft::vote::RaftLeaderId;
use quicraft_transport::internal::frame::{Frame, FrameAssembler, FrameKind, Lane};
use quicraft_transport::internal::fuzzing;
use quicraft_transport::link::{CallLane, Peer, Request};
use quicraft_transport::service::{CallContext, Service};
use quicraft_transport::{GroupId, Refusal};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::Failure;
use crate::pair::Pair;

openraft::declare_raft_types!(
    /// Raft types with opaque commands. The test harness's types would pull in its cluster code.
    TypeConfig: D = Command, R = (), NodeId = u64, Node = openraft::BasicNode
);

/// Bytes to replicate.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Command(Bytes);

impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.0.len())
    }
}

/// A measured code path.
#[derive(Debug)]
pub(crate) struct Path {
    pub(crate) name: &'static str,
    pub(crate) run: fn() -> Result<(), Failure>,
}

/// All measured paths.
pub(crate) const ALL: &[Path] = &[
    Path {
        name: "encode",
        run: encode,
    },
    Path {
        name: "decode",
        run: decode,
    },
    Path {
        name: "lane-send",
        run: lane_send,
    },
    Path {
        name: "lane-receive",
        run: lane_receive,
    },
    Path {
        name: "call",
        run: call,
    },
    Path {
        name: "dispatch",
        run: dispatch,
    },
];

/// Runs the path called `name` once.
pub(crate) fn run(name: &str) -> Result<(), Failure> {
    let path = ALL.iter().find(|path| path.name == name);
    (path.ok_or("unknown path name")?.run)()
}

/// The only function in which instructions are counted. valgrind selects it by name.
#[inline(never)]
fn guarded_work<T>(work: impl FnOnce() -> T) -> T {
    black_box(work())
}

/// The number of entries in an append request, and the size of each command.
const ENTRIES: u64 = 64;
const COMMAND_BYTES: usize = 256;

fn request() -> AppendEntriesRequest<TypeConfig> {
    let leader = LeaderId::new(3, 1).to_committed();
    let log_id = |index| LogIdOf::<TypeConfig>::new(leader, index);
    let entry = |index| {
        let command = Command(vec![7; COMMAND_BYTES].into());
        EntryOf::<TypeConfig>::new_normal(log_id(index), command)
    };
    AppendEntriesRequest {
        vote: Vote::new_committed(3, 1),
        prev_log_id: Some(log_id(1_000)),
        entries: (1_001..=1_000 + ENTRIES).map(entry).collect(),
        leader_commit: Some(log_id(999)),
    }
}

fn encode() -> Result<(), Failure> {
    let request = request();
    let frame = guarded_work(|| fuzzing::append_frame(request))?.ok_or("no frame")?;
    ensure(
        frame.len() > ENTRIES as usize * COMMAND_BYTES,
        "a frame is too small",
    )
}

fn decode() -> Result<(), Failure> {
    let frame = fuzzing::append_frame(request())?.ok_or("no frame")?;
    let decoded = guarded_work(|| fuzzing::append_request::<TypeConfig>(&frame));
    ensure(
        decoded.is_some_and(|decoded| decoded.entries == request().entries),
        "the decoded entries differ",
    )
}

/// The number of frames and the size of each body, as if 256 callers sent at the same time.
const FRAMES: u64 = 256;
const BODY_BYTES: usize = 256;
const BODY: Bytes = Bytes::from_static(&[3; BODY_BYTES]);

fn frames() -> Vec<Frame> {
    let frame = |id| Frame::new(FrameKind::Call, Lane::Call, 0, id, BODY);
    (1..=FRAMES).map(frame).collect()
}

fn runtime() -> Result<tokio::runtime::Runtime, Failure> {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    Ok(builder.enable_all().start_paused(true).build()?)
}

fn lane_send() -> Result<(), Failure> {
    let (runtime, frames) = (runtime()?, frames());
    let chunks = guarded_work(|| runtime.block_on(fuzzing::leaving(frames)));
    ensure(chunks.len() == 1, "the frames were not sent in one write")
}

/// The number of stream bytes in a typical datagram.
const PIECE_BYTES: usize = 1_400;

fn lane_receive() -> Result<(), Failure> {
    let mut stream = BytesMut::new();
    for chunk in runtime()?.block_on(fuzzing::leaving(frames())) {
        stream.extend_from_slice(&chunk);
    }
    let pieces: Vec<_> = stream
        .chunks(PIECE_BYTES)
        .map(Bytes::copy_from_slice)
        .collect();
    let mut assembler = FrameAssembler::new(BODY_BYTES);
    let received = guarded_work(|| {
        let mut received = Vec::new();
        for piece in pieces {
            assembler.push(piece);
            while let Some(frame) = assembler.next_frame()? {
                received.push(frame);
            }
        }
        Ok::<_, Failure>(received)
    })?;
    ensure(received == frames(), "the received frames differ")
}

/// The group that receives the calls.
const GROUP: GroupId = GroupId::new(1);
/// The number of calls per caller.
const ROUNDS: usize = 8;
const CALLERS: usize = 256;
/// The call timeout in virtual time. The link's round trip takes 2 ms.
const CALL_LIMIT: Duration = Duration::from_secs(60);

/// Measures complete calls on the Call lane, including both ends, quinn and TLS.
fn call() -> Result<(), Failure> {
    over_a_link(CallLane::Call)
}

/// Measures complete calls on the Control lane, which dispatches the frames of all groups together.
fn dispatch() -> Result<(), Failure> {
    over_a_link(CallLane::Control)
}

struct Echo;

impl Service for Echo {
    fn call(&self, _: CallContext, body: Bytes) -> BoxFuture<'static, Result<Bytes, Refusal>> {
        Box::pin(std::future::ready(Ok(body)))
    }
}

fn over_a_link(lane: CallLane) -> Result<(), Failure> {
    let runtime = runtime()?;
    let pair = runtime.block_on(Pair::linked())?;
    let _serving = {
        // Registration may spawn tasks, so enter the runtime.
        let _inside = runtime.enter();
        pair.two.register(GROUP, Arc::new(Echo))?
    };
    let peer = pair.one.peer(pair.two.node_id());
    // Warm up first, so that flow control windows are open and buffers are allocated.
    runtime.block_on(calls(&peer, lane))?;
    let answered = guarded_work(|| runtime.block_on(calls(&peer, lane)))?;
    ensure(answered == CALLERS * ROUNDS, "calls were not answered")
}

/// Runs all callers. Returns the number of calls whose body was echoed correctly.
async fn calls(peer: &Peer, lane: CallLane) -> Result<usize, Failure> {
    let deadline = Instant::now() + CALL_LIMIT;
    let callers = (0..CALLERS).map(|_| async move {
        let mut answered = 0;
        for _ in 0..ROUNDS {
            let request = Request::new(GROUP, 0, BODY);
            answered += usize::from(peer.call(lane, request, deadline).await? == BODY);
        }
        Ok::<_, Failure>(answered)
    });
    Ok(try_join_all(callers).await?.into_iter().sum())
}

fn ensure(fine: bool, otherwise: &'static str) -> Result<(), Failure> {
    if fine { Ok(()) } else { Err(otherwise.into()) }
}
