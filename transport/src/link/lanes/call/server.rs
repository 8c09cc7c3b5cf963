//! The server side of the Call lane.
//!
//! A stream may carry any number of concurrent calls, and responses are sent in the order in which
//! they become ready. A handler that completes on its first poll runs on the reading task. Any
//! other handler gets its own task, which a `Cancel` frame aborts. If the peer does not read its
//! responses, no more of its calls are read.

use std::collections::{HashMap, VecDeque};
use std::future::{pending, ready};
use std::sync::Arc;

use futures_util::FutureExt;
use quinn::SendStream;
use tokio::sync::OwnedSemaphorePermit;
use tokio::task::{AbortHandle, JoinSet, yield_now};
use tokio::time::{Instant, timeout};

use crate::close::StreamCode;
use crate::frame::{Frame, FrameError, FrameHeader, FrameKind, Lane};
use crate::limits::{
    CALL_ANSWERS_MAX, CALL_SHARED_BYTES_MAX, CALL_WRITE_FRAMES_MAX, CALLS_IN_FLIGHT_MAX,
    HELLO_LIMIT, READ_CHUNK_BYTES_MAX, REPLY_FREE_BYTES_MAX, REPLY_TAKEN_LIMIT,
};
use crate::link::connection::Connection;
use crate::link::io::budget::BudgetShare;
use crate::link::io::deadline::deadline;
use crate::link::io::send_queue::{Hold, Join, Queued, SendQueue};
use crate::link::io::stream::{FrameReadError, FrameReader};
use crate::link::lanes::response::{
    Response, busy, deadline_passed, dispatch, limit_response, response_frame, stop_code, too_large,
};
use crate::task::passed;

/// The number of bytes after which the reader of a stream yields to other tasks.
const YIELD_AFTER_BYTES: u64 = 2 * READ_CHUNK_BYTES_MAX as u64;

/// The way in which a stream ends.
#[derive(Debug)]
enum End {
    /// The caller is gone or has received all its responses.
    Over,
    /// Reset and stop the stream with this code.
    Broken(StreamCode),
    /// Send this refusal after the responses that are ready, then stop the stream.
    Refused(Frame, StreamCode),
}

/// A response that is ready to send.
struct ReadyResponse {
    frame: Frame,
    /// Counts the call towards the limit on incoming calls.
    permit: OwnedSemaphorePermit,
    /// For a large reply, counts its bytes towards the limit on reply bytes in flight.
    share: Option<BudgetShare>,
}

/// A large reply whose receipt the caller has not confirmed yet.
struct UnconfirmedReply {
    _share: Arc<BudgetShare>,
    /// The deadline for the confirmation.
    due: Instant,
}

/// A frame whose header has arrived, but which has not been handled yet.
#[derive(Clone, Copy)]
struct ArrivingFrame {
    header: FrameHeader,
    deadline: Instant,
}

/// Serves the calls of one stream, which begins with the header `first`.
pub(crate) async fn serve(
    link: Arc<Connection>,
    first: FrameHeader,
    mut reader: FrameReader,
    mut send: SendStream,
) {
    let send_queue = SendQueue::new(CALL_ANSWERS_MAX, usize::MAX);
    let stopped = send.stopped();
    let end = {
        // Inline responses are already queued. Wait for more only if handler tasks are running.
        let next = |_| {
            let join = Join::all_if(!link.calls.running.is_empty());
            (join, CALL_WRITE_FRAMES_MAX)
        };
        let is_crowded = || !is_large(&first) && link.has_many_append_streams();
        let keep_all_frames = |_: &mut VecDeque<Queued>| {};
        let writing = send_queue.write(
            link.counters(),
            Lane::Call,
            &mut send,
            next,
            keep_all_frames,
            is_crowded,
        );
        tokio::pin!(writing);

        let mut calls = ServedCalls::new(&link, &send_queue);
        let end = tokio::select! {
            // Handle all calls that have arrived before writing any responses.
            biased;
            end = calls.run(&mut reader) => end,
            _ = &mut writing => End::Over,
            _ = stopped => End::Over,
        };
        drop(calls);

        if let End::Refused(frame, _) = &end {
            send_queue.push(Frame::clone(frame), None);
            send_queue.close();
            // Time out, because a peer that is not reading responses will not read this one either.
            drop(timeout(HELLO_LIMIT, writing).await);
        }
        end
    };

    match end {
        End::Over => {}
        End::Broken(code) => {
            drop(send.reset(code.varint()));
            reader.stop(code);
        }
        End::Refused(_, code) => {
            drop(send.finish());
            reader.stop(code);
        }
    }
}

/// The calls in progress on one stream.
struct ServedCalls<'a> {
    link: &'a Arc<Connection>,
    send_queue: &'a SendQueue,
    tasks: JoinSet<ReadyResponse>,
    /// Calls whose responses are not ready yet.
    running: HashMap<u64, AbortHandle>,
    /// The large replies that still count against the reply budget, by call ID.
    unconfirmed: HashMap<u64, UnconfirmedReply>,
    /// A permit that the read loop has waited for because too many incoming calls were unanswered.
    /// The next incoming call uses this permit.
    permit: Option<OwnedSemaphorePermit>,
    /// The time at which data last arrived.
    arrived: Instant,
    /// The frame that has been partly received, if any.
    begun: Option<ArrivingFrame>,
}

impl<'a> ServedCalls<'a> {
    fn new(link: &'a Arc<Connection>, send_queue: &'a SendQueue) -> Self {
        Self {
            link,
            send_queue,
            tasks: JoinSet::new(),
            running: HashMap::new(),
            unconfirmed: HashMap::new(),
            permit: None,
            arrived: Instant::now(),
            begun: None,
        }
    }

    /// Reads and handles calls until the stream ends or fails.
    async fn run(&mut self, reader: &mut FrameReader) -> End {
        let mut frames = VecDeque::new();
        let mut reading = true;
        // The stream offset at which this loop last yielded.
        let mut yielded_at = 0;
        loop {
            if let Err(end) = self.handle_all(&mut frames) {
                return end;
            }
            if frames.is_empty() {
                self.begun = self.arriving(reader);
                if !reading && self.running.is_empty() {
                    // The writer finishes the stream after the last response.
                    self.send_queue.close();
                    return pending().await;
                }
            }

            if reader.taken() - yielded_at > YIELD_AFTER_BYTES {
                // Yield so that a peer that sends continuously cannot starve the writer or other
                // tasks.
                yielded_at = reader.taken();
                yield_now().await;
            }

            // Enforce the deadline here only for a large call that is still arriving. A complete
            // frame is only waiting for a permit, and its deadline is enforced on the handler.
            let large_call = match self.begun {
                Some(begun) if frames.is_empty() && is_large(&begun.header) => Some(begun),
                _ => None,
            };
            let confirmation_due = self.unconfirmed.values().map(|reply| reply.due).min();
            let permits = &self.link.calls.response_permits;
            tokio::select! {
                biased;
                // A task fails only if it was cancelled.
                Some(done) = self.tasks.join_next() => if let Ok(response) = done {
                    // The call may have been cancelled after its task finished.
                    if self.running.remove(&response.frame.header.id).is_some() {
                        self.send(response.frame, response.permit, response.share);
                    }
                },
                permit = Arc::clone(permits).acquire_owned(), if !frames.is_empty() => {
                    self.permit = permit.ok();
                }
                read = reader.batch(&mut frames), if reading && frames.is_empty() => {
                    self.link.counters().received_all(Lane::Call, frames.iter());
                    self.arrived = Instant::now();
                    match read {
                        Ok(is_open) => reading = is_open,
                        Err(FrameReadError::Stream(_)) => return End::Over,
                        Err(FrameReadError::Frame(error)) => {
                            // Handle the frames that arrived before the invalid one.
                            return match self.handle_all(&mut frames) {
                                Ok(()) => unreadable(&error),
                                Err(end) => end,
                            };
                        }
                    }
                }
                // The caller did not confirm receipt of a large reply in time.
                () = passed(confirmation_due) => return End::Broken(StreamCode::Cancelled),
                // Protocol rule L5: the deadline also applies to receiving the body of a large
                // call.
                () = passed(large_call.map(|call| call.deadline)) => if let Some(call) = large_call {
                    let refusal = response_frame(&call.header, Err(deadline_passed()));
                    return End::Refused(refusal, StreamCode::Cancelled);
                }
            }
        }
    }

    /// Returns the partly received frame, if there is one.
    fn arriving(&self, reader: &FrameReader) -> Option<ArrivingFrame> {
        let header = reader.arriving()?;
        match self.begun {
            Some(begun) if begun.header == *header => Some(begun),
            _ => Some(ArrivingFrame {
                header: *header,
                deadline: deadline(header, self.arrived),
            }),
        }
    }

    /// Handles the received frames in order, removing them from `frames`. If the limit on
    /// unanswered incoming calls is reached, the next call and all frames after it are left in the
    /// queue.
    fn handle_all(&mut self, frames: &mut VecDeque<Frame>) -> Result<(), End> {
        while let Some(frame) = frames.front() {
            let id = frame.header.id;
            match (frame.header.kind, frame.header.lane) {
                (FrameKind::Call, Lane::Call) => {
                    let permit = self.permit.take().or_else(|| {
                        Arc::clone(&self.link.calls.response_permits)
                            .try_acquire_owned()
                            .ok()
                    });
                    let Some(permit) = permit else { return Ok(()) };
                    if let Some(frame) = frames.pop_front() {
                        self.call(frame, permit)?;
                    }
                    continue;
                }
                // A call that has already completed needs no cancelling.
                (FrameKind::Cancel, Lane::Call) => {
                    if let Some(task) = self.running.remove(&id) {
                        task.abort();
                    }
                }
                (FrameKind::Taken, Lane::Call) => drop(self.unconfirmed.remove(&id)),
                _ => return Err(End::Broken(StreamCode::Malformed)),
            }
            frames.pop_front();
        }
        Ok(())
    }

    fn call(&mut self, frame: Frame, permit: OwnedSemaphorePermit) -> Result<(), End> {
        let header = frame.header;
        if self.running.contains_key(&header.id) || self.unconfirmed.contains_key(&header.id) {
            return Err(End::Broken(StreamCode::Malformed));
        }

        let deadline = match self.begun.take() {
            Some(begun) if begun.header == header => begun.deadline,
            _ => deadline(&header, self.arrived),
        };
        if deadline <= self.arrived {
            self.reply(response_frame(&header, Err(deadline_passed())), permit);
        } else if self.link.calls.running.len() >= CALLS_IN_FLIGHT_MAX {
            self.reply(busy(&header, CALLS_IN_FLIGHT_MAX), permit);
        } else {
            match dispatch(self.link, frame, deadline) {
                Response::Ready(frame) => self.reply(frame, permit),
                Response::Later(response) => self.spawn(header.id, response, permit),
            }
        }
        Ok(())
    }

    /// Queues a response that is ready. If a large reply has to wait for room in the reply byte
    /// budget, it waits in a separate task so that other calls are not delayed.
    fn reply(&mut self, frame: Frame, permit: OwnedSemaphorePermit) {
        let frame = limit_to_caller(self.link, frame);
        if !needs_budget(&frame) {
            self.send(frame, permit, None);
            return;
        }

        match self.link.reply_budget.take(frame.body.len()).now_or_never() {
            Some(share) => self.send(frame, permit, Some(share)),
            None => self.spawn(frame.header.id, ready(frame), permit),
        }
    }

    /// Spawns a task that waits for a call's response. If the response is large, the task also
    /// acquires bytes for it from the reply budget.
    fn spawn(
        &mut self,
        id: u64,
        frame: impl Future<Output = Frame> + Send + 'static,
        permit: OwnedSemaphorePermit,
    ) {
        let link = Arc::clone(self.link);
        let running = self.link.calls.running.token();
        let task = async move {
            let _running = running;
            let frame = limit_to_caller(&link, frame.await);
            let share = if needs_budget(&frame) {
                Some(link.reply_budget.take(frame.body.len()).await)
            } else {
                None
            };
            ReadyResponse {
                frame,
                permit,
                share,
            }
        };
        debug_assert!(
            !self.running.contains_key(&id),
            "`call` rejects IDs that are in use"
        );
        self.running.insert(id, self.tasks.spawn(task));
    }

    fn send(&mut self, frame: Frame, permit: OwnedSemaphorePermit, share: Option<BudgetShare>) {
        // The budget is released once the reply has been both written and confirmed.
        let share = share.map(Arc::new);
        if let Some(share) = &share {
            let reply = UnconfirmedReply {
                _share: Arc::clone(share),
                due: Instant::now() + REPLY_TAKEN_LIMIT,
            };
            self.unconfirmed.insert(frame.header.id, reply);
        }

        let hold = Hold {
            _call: permit,
            _bytes: share,
        };
        // No wakeup is needed, because this task polls the writer next.
        self.send_queue.put(frame, Some(hold));
    }
}

/// Returns whether a call is large enough to use a dedicated stream.
const fn is_large(header: &FrameHeader) -> bool {
    header.body_bytes as usize > CALL_SHARED_BYTES_MAX
}

fn needs_budget(frame: &Frame) -> bool {
    frame.body.len() > REPLY_FREE_BYTES_MAX
}

/// Returns how to end a stream after a frame error.
fn unreadable(error: &FrameError) -> End {
    let code = stop_code(error);
    match too_large(error) {
        Some(refusal) => End::Refused(refusal, code),
        None => End::Broken(code),
    }
}

/// Returns the reply unchanged if it is within the caller's size limit, and otherwise returns a
/// `TooLarge` refusal. The caller would end the stream if it received an oversized reply.
fn limit_to_caller(link: &Connection, frame: Frame) -> Frame {
    let limit = link.handshake.frame_bytes_max;
    limit_response(frame, limit, |size| {
        format!("the reply has {size} bytes, but the caller accepts at most {limit}")
    })
}
