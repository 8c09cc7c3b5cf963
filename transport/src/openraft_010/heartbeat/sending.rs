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
    /// The longest time that a response normally takes. It is shorter than the heartbeat interval.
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
        let queue = heartbeats.with_peer(peer.id(), |state| {
            if let Some(sender) = state.queue.as_ref().and_then(mpsc::WeakSender::upgrade) {
                return sender;
            }

            // No task is sending heartbeats to this peer, so start one.
            let (sender, receiver) = queue();
            let sent = Arc::new(SentFrames::default());
            state.queue = Some(sender.downgrade());
            state.sent = Arc::downgrade(&sent);
            let task = send_all(Arc::clone(heartbeats), peer.clone(), receiver, sent);
            peer.local.spawn(task);
            sender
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
        let peer = &self.peer;
        let group = self.group;
        let now = Instant::now();
        let deadline = now + limit;
        if let Some(error) = peer.fails_at_once(group, deadline) {
            return Err(error);
        }

        let size = beats::heartbeat_bytes(group, bytes.len());
        let size_max = CONTROL_BODY_BYTES_MAX - beats::HEARTBEAT_HEAD_BYTES_MAX;
        if size > size_max {
            return Err(CallError::TooLarge {
                peer: peer.id(),
                group,
                size,
                limit: size_max,
            });
        }

        // Periodic heartbeats are more than `expected` apart, so a heartbeat that follows the
        // previous one sooner must be for a read.
        let is_for_read = self.expires.is_some_and(|expires| now < expires);
        self.expires = Some(now + expected);

        let (outcome_sender, outcome_receiver) = oneshot::channel();
        let heartbeat = Heartbeat {
            group,
            bytes,
            deadline,
            awaited: is_for_read,
            outcome: outcome_sender,
        };
        // A closed queue drops the heartbeat, which closes the outcome channel.
        if let Err(TrySendError::Full(_)) = self.queue.try_send(heartbeat) {
            return Err(self.report_full_queue());
        }

        match timeout_at(deadline, outcome_receiver).await {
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

    /// Raises the event for a full queue, and returns the error for the heartbeat that did not fit.
    fn report_full_queue(&self) -> CallError {
        let lane = Lane::Control;
        self.peer.local.events.raise(Event::LaneFull {
            peer: self.peer.id(),
            lane,
        });
        let reason = UnreachableReason::LaneFull {
            lane: lane.name(),
            limit: HEARTBEATS_GATHERED_MAX,
            unit: "heartbeats",
        };
        self.peer.unreachable(self.group, reason)
    }
}

/// Returns a copy of `error` that names `own_group`. One frame carries the heartbeats of many groups,
/// so if the frame fails, each group needs a copy of the error with its own group ID.
fn for_group(error: &CallError, own_group: GroupId) -> CallError {
    let mut error = error.clone();
    match &mut error {
        CallError::Unreachable { group, .. }
        | CallError::Cut { group, .. }
        | CallError::Timeout { group, .. }
        | CallError::Refused { group, .. }
        | CallError::TooLarge { group, .. }
        | CallError::Source { group, .. } => *group = own_group,
    }
    error
}

async fn send_all(
    heartbeats: Arc<Heartbeats>,
    peer: Peer,
    queue: mpsc::Receiver<Heartbeat>,
    sent: Arc<SentFrames>,
) {
    send_frames(
        queue,
        &sent,
        heartbeats.window,
        &heartbeats.next_number,
        |body, deadline| {
            let request = Request::new(HEARTBEATS, method::BEATS, body);
            peer.call(CallLane::Control, request, deadline)
        },
    )
    .await;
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
    let mut gathered: Vec<Heartbeat> = Vec::new();
    let mut calls = FuturesUnordered::new();
    let mut window_end = Instant::now();
    let mut is_read_waiting = false;

    loop {
        debug_assert!(
            gathered.len() <= HEARTBEATS_PER_FRAME_MAX,
            "the gathered heartbeats exceed one frame"
        );
        let free_slots = HEARTBEATS_PER_FRAME_MAX - gathered.len();
        // Heartbeats for reads are batched only while another frame is in flight.
        let is_read_urgent = is_read_waiting && calls.is_empty();
        let is_urgent = free_slots == 0 || is_read_urgent;
        let can_send = !gathered.is_empty() && calls.len() < HEARTBEAT_FRAMES_MAX;
        let frame_due = async {
            // Skip the timer if the frame is already due, because a timer adds up to a millisecond.
            if !is_urgent && window_end > Instant::now() {
                sleep_until(window_end).await;
            }
        };

        tokio::select! {
            biased;
            Some((number, reply)) = calls.next() => sent.handle_reply(number, reply),
            () = frame_due, if can_send => {
                // Let tasks that are about to send a heartbeat join this frame.
                tokio::task::yield_now().await;
                while gathered.len() < HEARTBEATS_PER_FRAME_MAX && let Ok(next) = queue.try_recv() {
                    gathered.push(next);
                }
                is_read_waiting = false;

                gathered.retain(|heartbeat| !heartbeat.outcome.is_closed());
                if !gathered.is_empty() {
                    window_end = Instant::now() + window;
                    let number = next_number.fetch_add(1, Ordering::Relaxed);
                    let (body, deadline) = sent.start_frame(number, &mut gathered);
                    let reply = call(body, deadline);
                    calls.push(async move { (number, reply.await) });
                }
            }
            count = queue.recv_many(&mut gathered, free_slots), if free_slots > 0 => {
                if count == 0 {
                    return;
                }
                let received = &gathered[gathered.len() - count..];
                if received.iter().any(|heartbeat| heartbeat.awaited) {
                    is_read_waiting = true;
                }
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
    /// The caller of each heartbeat in the frame, or `None` once it has received its response.
    waiting: Vec<Option<oneshot::Sender<Outcome>>>,
    /// The latest deadline of any heartbeat in the frame.
    deadline: Instant,
}

impl SentFrames {
    /// Moves as many heartbeats as fit from `gathered` into a new frame with the sequence number
    /// `number`, and records the frame as in flight. Returns the encoded frame and its deadline.
    fn start_frame(&self, number: u64, gathered: &mut Vec<Heartbeat>) -> (Bytes, Instant) {
        let mut body = BytesMut::with_capacity(1_024);
        beats::begin(&mut body, number);
        let count = count_fitting(gathered, body.len());
        debug_assert!(count > 0, "a client has queued an oversized heartbeat");

        let now = Instant::now();
        let mut waiting = Vec::with_capacity(count);
        let mut deadline = now;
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
    fn handle_reply(&self, number: u64, reply: Result<Bytes, CallError>) {
        let failure = match reply {
            // A direct reply has no frame number, so all of its body holds responses.
            Ok(body) => match self.settle(number, &body, &body) {
                Ok(()) => return,
                Err(_) => Outcome::Unusable,
            },
            Err(error) => Outcome::Failed(Arc::new(error)),
        };

        let Some(frame) = lock(&self.0).remove(&number) else {
            return;
        };
        let unanswered = frame.waiting.into_iter().flatten();
        for waiting in unanswered {
            drop(waiting.send(failure.clone()));
        }
    }

    /// Decodes a batch of heartbeat responses and delivers each response to the caller that is
    /// waiting for it.
    ///
    /// `number` identifies the heartbeat frame that the responses belong to. `rest` is the part of
    /// `message` that holds the responses. The message is either the direct reply to the heartbeat
    /// frame or a later call with delayed responses.
    pub(super) fn settle(
        &self,
        number: u64,
        message: &Bytes,
        mut rest: &[u8],
    ) -> Result<(), WireError> {
        let mut frames = lock(&self.0);
        let Some(frame) = frames.get_mut(&number) else {
            // The responses are too late, and the heartbeats have been abandoned.
            return Ok(());
        };

        let mut next_index = 0;
        while !rest.is_empty() {
            let (index, response) = beats::take_answer(message, &mut rest, &mut next_index)?;
            let Some(slot) = frame.waiting.get_mut(index) else {
                return Err(WireError::Malformed("a response to an unknown heartbeat"));
            };
            if let Some(waiting) = slot.take() {
                drop(waiting.send(Outcome::Answered(response)));
            }
        }

        if frame.waiting.iter().all(Option::is_none) {
            frames.remove(&number);
        }
        Ok(())
    }
}

/// Returns how many of the first `heartbeats` fit in a frame that already has `size` bytes.
fn count_fitting(heartbeats: &[Heartbeat], mut size: usize) -> usize {
    for (index, heartbeat) in heartbeats.iter().enumerate() {
        size += beats::heartbeat_bytes(heartbeat.group, heartbeat.bytes.len());
        if size > CONTROL_BODY_BYTES_MAX {
            return index;
        }
    }
    heartbeats.len()
}
