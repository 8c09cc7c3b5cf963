//! Sends heartbeats in batches. Each group has its own client for a peer, and one task per peer
//! combines the heartbeats of all those clients into frames.
//!
//! A heartbeat is sent immediately if no frame was sent within the last batching window. Otherwise
//! it waits until that window ends. A heartbeat that a linearizable read is waiting for is sent
//! sooner if the response to the previous frame arrives before the window ends.
//!
//! Each response identifies its heartbeat by frame number and position. This is necessary because
//! openraft measures the leader's lease from the specific heartbeat that was acknowledged.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep_until, timeout_at};

use super::{HEARTBEATS, Heartbeats};
use crate::event::Event;
use crate::frame::Lane;
use crate::limits::CONTROL_BODY_BYTES_MAX;
use crate::link::{CallLane, Peer, Request};
use crate::lock::lock;
use crate::openraft_010::wire::beats::{self, BeatAnswer};
use crate::openraft_010::wire::method;
use crate::raft_common::wire::WireError;
use crate::raft_limits::{HEARTBEAT_FRAMES_MAX, HEARTBEATS_GATHERED_MAX, HEARTBEATS_PER_FRAME_MAX};
use crate::{CallError, GroupId, UnreachableReason};

/// The outcome of one heartbeat.
#[derive(Clone, Debug)]
pub(super) enum Outcome {
    Answered(BeatAnswer),
    /// The call that carried the heartbeat's frame failed.
    Failed(Arc<CallError>),
    /// The response was malformed.
    Unusable,
}

/// A heartbeat waiting to be added to a frame.
#[derive(Debug)]
pub(super) struct Heartbeat {
    pub(super) group: GroupId,
    pub(super) bytes: BytesMut,
    pub(super) deadline: Instant,
    /// Whether a linearizable read is waiting for the response to this heartbeat.
    pub(super) awaited: bool,
    /// The channel on which the outcome is sent to the caller. It is closed if the caller has
    /// stopped waiting.
    pub(super) outcome: oneshot::Sender<Outcome>,
}

/// Creates the queue of heartbeats for one peer.
///
/// At most [`HEARTBEATS_GATHERED_MAX`] heartbeats may wait to be sent. The queue's capacity is
/// lower by one full frame, because the sending task also holds the heartbeats for its next frame.
pub(super) fn queue() -> (mpsc::Sender<Heartbeat>, mpsc::Receiver<Heartbeat>) {
    mpsc::channel(HEARTBEATS_GATHERED_MAX - HEARTBEATS_PER_FRAME_MAX)
}

/// How long the response to a heartbeat may take.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Waits {
    /// The time that a response normally takes at most. It is shorter than the heartbeat interval.
    pub(crate) expected: Duration,
    /// The time after which the heartbeat fails.
    pub(crate) limit: Duration,
}

/// Sends the heartbeats of one group to one peer.
#[derive(Debug)]
pub(crate) struct HeartbeatClient {
    pub(crate) peer: Peer,
    pub(super) group: GroupId,
    pub(super) queue: mpsc::Sender<Heartbeat>,
    /// The time by which the response to the most recent heartbeat was expected.
    pub(super) expires: Option<Instant>,
}

impl HeartbeatClient {
    /// Creates a heartbeat client for `group`. Does no I/O.
    pub(crate) fn new(heartbeats: &Arc<Heartbeats>, peer: &Peer, group: GroupId) -> Self {
        let queue = heartbeats.with_peer(peer.id(), |known| {
            let running = known.queue.as_ref().and_then(mpsc::WeakSender::upgrade);
            running.unwrap_or_else(|| {
                let (sender, receiver) = queue();
                let sent = Arc::new(SentFrames::default());
                known.queue = Some(sender.downgrade());
                known.sent = Arc::downgrade(&sent);
                let sending = send_all(Arc::clone(heartbeats), peer.clone(), receiver, sent);
                peer.local.spawn(sending);
                sender
            })
        });
        Self {
            peer: peer.clone(),
            group,
            queue,
            expires: None,
        }
    }

    /// Sends a heartbeat and waits for the response. Returns `None` if the response is malformed.
    ///
    /// While the peer is down, this fails immediately without queueing anything.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future abandons the heartbeat, but the peer may still respond to it.
    pub(crate) async fn send(
        &mut self,
        bytes: BytesMut,
        Waits { expected, limit }: Waits,
    ) -> Result<Option<Bytes>, CallError> {
        let (peer, group, now) = (&self.peer, self.group, Instant::now());
        let deadline = now + limit;
        if let Some(error) = peer.fails_at_once(group, deadline) {
            return Err(error);
        }
        let size = beats::heartbeat_bytes(group, bytes.len());
        let most = CONTROL_BODY_BYTES_MAX - beats::HEARTBEAT_HEAD_BYTES_MAX;
        if size > most {
            return Err(CallError::TooLarge {
                peer: peer.id(),
                group,
                size,
                limit: most,
            });
        }
        // Periodic heartbeats are further apart, so a heartbeat that comes earlier must be for a
        // read.
        let before = self.expires.replace(now + expected);
        let (outcome, coming) = oneshot::channel();
        let heartbeat = Heartbeat {
            group,
            bytes,
            deadline,
            awaited: before.is_some_and(|expires| now < expires),
            outcome,
        };
        // A closed queue drops the heartbeat, which closes the outcome channel.
        if let Err(TrySendError::Full(_)) = self.queue.try_send(heartbeat) {
            return Err(self.full());
        }
        match timeout_at(deadline, coming).await {
            Ok(Ok(Outcome::Answered(Ok(reply)))) => Ok(Some(reply)),
            Ok(Ok(Outcome::Answered(Err(refusal)))) => Err(CallError::Refused {
                peer: peer.id(),
                group,
                refusal,
            }),
            Ok(Ok(Outcome::Unusable)) => Ok(None),
            Ok(Ok(Outcome::Failed(error))) => Err(for_group(&error, group)),
            // The task has ended. It ends before its clients only when this node shuts down.
            Ok(Err(_)) => Err(peer.unreachable(group, UnreachableReason::ShuttingDown)),
            Err(_) => Err(CallError::Timeout {
                peer: peer.id(),
                group,
                address: peer.address(),
                limit,
            }),
        }
    }

    fn full(&self) -> CallError {
        let (peer, lane) = (self.peer.id(), Lane::Control);
        let events = &self.peer.local.events;
        events.raise(Event::LaneFull { peer, lane });
        let reason = UnreachableReason::LaneFull {
            lane: lane.name(),
            limit: HEARTBEATS_GATHERED_MAX,
            unit: "heartbeats",
        };
        self.peer.unreachable(self.group, reason)
    }
}

/// Returns a copy of `error` that names the group `of`. One frame carries the heartbeats of many
/// groups, so if the frame fails, each group needs a copy of the error with its own group ID.
fn for_group(error: &CallError, of: GroupId) -> CallError {
    let mut error = error.clone();
    match &mut error {
        CallError::Unreachable { group, .. }
        | CallError::Cut { group, .. }
        | CallError::Timeout { group, .. }
        | CallError::Refused { group, .. }
        | CallError::TooLarge { group, .. }
        | CallError::Source { group, .. } => *group = of,
    }
    error
}

async fn send_all(
    heartbeats: Arc<Heartbeats>,
    peer: Peer,
    queue: mpsc::Receiver<Heartbeat>,
    sent: Arc<SentFrames>,
) {
    let call = |body, deadline| {
        let request = Request::new(HEARTBEATS, method::BEATS, body);
        peer.call(CallLane::Control, request, deadline)
    };
    let (window, number) = (heartbeats.window, &heartbeats.next_number);
    send_frames(queue, &sent, window, number, call).await;
}

/// Combines the heartbeats from `queue` into frames, and sends each frame by passing its body and
/// deadline to the function `call`. Returns when all senders of the queue have been dropped.
pub(super) async fn send_frames<F>(
    mut queue: mpsc::Receiver<Heartbeat>,
    sent: &SentFrames,
    window: Duration,
    next_number: &AtomicU64,
    call: impl Fn(Bytes, Instant) -> F,
) where
    F: Future<Output = Result<Bytes, CallError>>,
{
    let (mut gathered, mut calls) = (Vec::new(), FuturesUnordered::new());
    let (mut opens, mut awaited) = (Instant::now(), false);
    loop {
        let room = HEARTBEATS_PER_FRAME_MAX - gathered.len();
        // Heartbeats for reads are batched only while another frame is in flight.
        let at_once = room == 0 || awaited && calls.is_empty();
        let due = async {
            // Skip the timer if the frame is already due, because a timer adds up to a millisecond.
            if !at_once && opens > Instant::now() {
                sleep_until(opens).await;
            }
        };
        tokio::select! {
            biased;
            Some((number, reply)) = calls.next() => sent.take(number, reply),
            () = due, if !gathered.is_empty() && calls.len() < HEARTBEAT_FRAMES_MAX => {
                // Let tasks that are about to send a heartbeat join this frame.
                tokio::task::yield_now().await;
                while gathered.len() < HEARTBEATS_PER_FRAME_MAX && let Ok(next) = queue.try_recv() {
                    gathered.push(next);
                }
                awaited = false;
                gathered.retain(|heartbeat: &Heartbeat| !heartbeat.outcome.is_closed());
                if !gathered.is_empty() {
                    opens = Instant::now() + window;
                    let number = next_number.fetch_add(1, Ordering::Relaxed);
                    let (body, deadline) = sent.send(number, &mut gathered);
                    let reply = call(body, deadline);
                    calls.push(async move { (number, reply.await) });
                }
            }
            count = queue.recv_many(&mut gathered, room), if room > 0 => {
                if count == 0 {
                    return;
                }
                awaited |= gathered.iter().rev().take(count).any(|heartbeat| heartbeat.awaited);
            }
        }
    }
}

/// The heartbeats that have been sent and are waiting for a response, indexed by frame number and
/// position in the frame. Dropping this value notifies the waiting callers that no response will
/// arrive.
#[derive(Debug, Default)]
pub(super) struct SentFrames(Mutex<BTreeMap<u64, SentFrame>>);

#[derive(Debug)]
struct SentFrame {
    waiting: Vec<Option<oneshot::Sender<Outcome>>>,
    /// The latest deadline of any heartbeat in the frame.
    deadline: Instant,
}

impl SentFrames {
    /// Moves as many heartbeats as fit from `gathered` into a new frame with the sequence number
    /// `number`, and records the frame as in flight. Returns the encoded frame and its deadline.
    fn send(&self, number: u64, gathered: &mut Vec<Heartbeat>) -> (Bytes, Instant) {
        let mut body = BytesMut::with_capacity(1_024);
        beats::begin(&mut body, number);
        let mut size = body.len();
        let fits = |heartbeat: &&Heartbeat| {
            size += beats::heartbeat_bytes(heartbeat.group, heartbeat.bytes.len());
            size <= CONTROL_BODY_BYTES_MAX
        };
        let count = gathered.iter().take_while(fits).count();
        let now = Instant::now();
        let (mut waiting, mut deadline) = (Vec::with_capacity(count), now);
        for heartbeat in gathered.drain(..count) {
            beats::put_heartbeat(&mut body, heartbeat.group, &heartbeat.bytes);
            waiting.push(Some(heartbeat.outcome));
            deadline = deadline.max(heartbeat.deadline);
        }
        let mut frames = lock(&self.0);
        // Remove expired frames, whose callers have stopped waiting.
        frames.retain(|_, frame| frame.deadline > now);
        frames.insert(number, SentFrame { waiting, deadline });
        (body.freeze(), deadline)
    }

    /// Delivers the peer's reply to the frame with the sequence number `number`, or the error from
    /// sending that frame, to the callers that are waiting for its heartbeats.
    fn take(&self, number: u64, reply: Result<Bytes, CallError>) {
        let failure = match reply {
            Ok(answers) => match self.settle(number, &answers, &answers) {
                Ok(()) => return,
                Err(_) => Outcome::Unusable,
            },
            Err(error) => Outcome::Failed(Arc::new(error)),
        };
        let frame = lock(&self.0).remove(&number);
        for waiting in frame.into_iter().flat_map(|frame| frame.waiting).flatten() {
            drop(waiting.send(failure.clone()));
        }
    }

    /// Decodes a batch of heartbeat responses and delivers each response to the caller that is
    /// waiting for it.
    ///
    /// `number` identifies the heartbeat frame that the responses belong to. `whole` is the
    /// received message, and `rest` is the part of it that holds the responses. The message is
    /// either the direct reply to the heartbeat frame or a later call with delayed responses.
    pub(super) fn settle(
        &self,
        number: u64,
        whole: &Bytes,
        mut rest: &[u8],
    ) -> Result<(), WireError> {
        let mut frames = lock(&self.0);
        let Some(frame) = frames.get_mut(&number) else {
            // The responses are too late, and the heartbeats have been abandoned.
            return Ok(());
        };
        let mut next = 0;
        while !rest.is_empty() {
            let (place, answer) = beats::take_answer(whole, &mut rest, &mut next)?;
            let waiting = frame.waiting.get_mut(place);
            let waiting =
                waiting.ok_or(WireError::Malformed("a response to an unknown heartbeat"))?;
            if let Some(waiting) = waiting.take() {
                drop(waiting.send(Outcome::Answered(answer)));
            }
        }
        if frame.waiting.iter().all(Option::is_none) {
            frames.remove(&number);
        }
        Ok(())
    }
}
