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
use crate::link::io::deadline::{deadline, passed};
use crate::link::io::send_queue::{Join, SendQueue};
use crate::link::io::stream::{FrameReadError, FrameReader};
use crate::link::lanes::answer::{
    Answer, answer, answer_frame, busy, deadline_passed, fitting, stop_code, too_large,
};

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

/// A response that is ready to send. The tuple holds:
///
/// - The response frame.
/// - The permit that counts the call towards the limit on incoming calls.
/// - For a large reply, the permit that counts its bytes towards the limit on reply bytes in
///   flight.
type Answered = (Frame, OwnedSemaphorePermit, Option<BudgetShare>);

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
        let joining = || Join::all_if(!link.calls.running.is_empty());
        let next = |_| (joining(), CALL_WRITE_FRAMES_MAX);
        let is_crowded = || !is_large(&first) && link.has_many_append_streams();
        let writing = send_queue.write(
            link.counters(),
            Lane::Call,
            &mut send,
            next,
            |_| {},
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
    tasks: JoinSet<Answered>,
    /// Calls whose responses are not ready yet.
    running: HashMap<u64, AbortHandle>,
    /// The large replies whose receipt the caller has not confirmed yet, by call ID. Each entry
    /// holds the reply's share of the byte budget and the deadline for the confirmation.
    untaken: HashMap<u64, (Arc<BudgetShare>, Instant)>,
    /// A permit that the read loop has waited for because too many incoming calls were unanswered.
    /// The next incoming call uses this permit.
    permit: Option<OwnedSemaphorePermit>,
    /// The time at which data last arrived.
    arrived: Instant,
    /// The header and deadline of a partly received frame.
    begun: Option<(FrameHeader, Instant)>,
}

impl<'a> ServedCalls<'a> {
    fn new(link: &'a Arc<Connection>, send_queue: &'a SendQueue) -> Self {
        Self {
            link,
            send_queue,
            tasks: JoinSet::new(),
            running: HashMap::new(),
            untaken: HashMap::new(),
            permit: None,
            arrived: Instant::now(),
            begun: None,
        }
    }

    /// Reads and handles calls until the stream ends or fails.
    async fn run(&mut self, reader: &mut FrameReader) -> End {
        let mut frames = VecDeque::new();
        let (mut reading, mut unwritten) = (true, 0);
        loop {
            if let Err(end) = self.take_all(&mut frames) {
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
            if reader.taken() - unwritten > 2 * READ_CHUNK_BYTES_MAX as u64 {
                // Yield so that a peer that sends continuously cannot starve the writer or other
                // tasks.
                unwritten = reader.taken();
                yield_now().await;
            }
            // A complete frame is only waiting for a permit, and its deadline is enforced on the
            // handler.
            let arriving = self.begun.filter(|_| frames.is_empty());
            let late = arriving.filter(|(header, _)| is_large(header));
            let untaken = self.untaken.values().map(|(_, due)| *due).min();
            let permits = &self.link.calls.answers;
            tokio::select! {
                biased;
                // A task fails only if it was cancelled.
                Some(done) = self.tasks.join_next() => if let Ok((frame, permit, share)) = done {
                    // The call may have been cancelled after its task finished.
                    if self.running.remove(&frame.header.id).is_some() {
                        self.send(frame, permit, share);
                    }
                },
                permit = Arc::clone(permits).acquire_owned(), if !frames.is_empty() => {
                    self.permit = permit.ok();
                }
                read = reader.batch(&mut frames), if reading && frames.is_empty() => {
                    self.link.counters().received_all(Lane::Call, frames.iter());
                    self.arrived = Instant::now();
                    match read {
                        Ok(goes_on) => reading = goes_on,
                        Err(FrameReadError::Stream(_)) => return End::Over,
                        Err(FrameReadError::Frame(error)) => {
                            // Handle the frames that arrived before the invalid one.
                            return self.take_all(&mut frames).err().unwrap_or_else(|| unreadable(&error));
                        }
                    }
                }
                // The caller did not confirm receipt of a large reply in time.
                () = passed(untaken) => return End::Broken(StreamCode::Cancelled),
                // Protocol rule L5: the deadline also applies to receiving the body of a large
                // call.
                () = passed(late.map(|(_, deadline)| deadline)) => if let Some((header, _)) = late {
                    let refusal = answer_frame(&header, Err(deadline_passed()));
                    return End::Refused(refusal, StreamCode::Cancelled);
                }
            }
        }
    }

    /// Returns the header and deadline of the partly received frame, if there is one.
    fn arriving(&self, reader: &FrameReader) -> Option<(FrameHeader, Instant)> {
        let header = reader.arriving()?;
        let known = self.begun.filter(|(begun, _)| begun == header);
        known.or_else(|| Some((*header, deadline(header, self.arrived))))
    }

    /// Handles the received frames in order, removing them from `frames`. If the limit on
    /// unanswered incoming calls is reached, the next call and all frames after it are left in the
    /// queue.
    fn take_all(&mut self, frames: &mut VecDeque<Frame>) -> Result<(), End> {
        while let Some(frame) = frames.front() {
            let id = frame.header.id;
            match (frame.header.kind, frame.header.lane) {
                (FrameKind::Call, Lane::Call) => {
                    let permits = Arc::clone(&self.link.calls.answers);
                    let permit = self.permit.take();
                    let permit = permit.or_else(|| permits.try_acquire_owned().ok());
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
                (FrameKind::Taken, Lane::Call) => drop(self.untaken.remove(&id)),
                _ => return Err(End::Broken(StreamCode::Malformed)),
            }
            frames.pop_front();
        }
        Ok(())
    }

    fn call(&mut self, frame: Frame, permit: OwnedSemaphorePermit) -> Result<(), End> {
        let header = frame.header;
        if self.running.contains_key(&header.id) || self.untaken.contains_key(&header.id) {
            return Err(End::Broken(StreamCode::Malformed));
        }
        let begun = self.begun.take().filter(|(begun, _)| *begun == header);
        let deadline = match begun {
            Some((_, deadline)) => deadline,
            None => deadline(&header, self.arrived),
        };
        if deadline <= self.arrived {
            self.reply(answer_frame(&header, Err(deadline_passed())), permit);
        } else if self.link.calls.running.len() >= CALLS_IN_FLIGHT_MAX {
            self.reply(busy(&header, CALLS_IN_FLIGHT_MAX), permit);
        } else {
            match answer(self.link, frame, deadline) {
                Answer::Ready(frame) => self.reply(frame, permit),
                Answer::Later(answer) => self.spawn(header.id, answer, permit),
            }
        }
        Ok(())
    }

    /// Queues a response that is ready. If a large reply has to wait for room in the reply byte
    /// budget, it waits in a separate task so that other calls are not delayed.
    fn reply(&mut self, frame: Frame, permit: OwnedSemaphorePermit) {
        let frame = fitting_caller(self.link, frame);
        if !needs_budget(&frame) {
            return self.send(frame, permit, None);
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
        let (link, running) = (Arc::clone(self.link), self.link.calls.running.token());
        let task = async move {
            let _running = running;
            let frame = fitting_caller(&link, frame.await);
            let share = if needs_budget(&frame) {
                Some(link.reply_budget.take(frame.body.len()).await)
            } else {
                None
            };
            (frame, permit, share)
        };
        self.running.insert(id, self.tasks.spawn(task));
    }

    fn send(&mut self, frame: Frame, permit: OwnedSemaphorePermit, share: Option<BudgetShare>) {
        // The budget is released once the reply has been both written and confirmed.
        let share = share.map(Arc::new);
        if let Some(share) = &share {
            let due = Instant::now() + REPLY_TAKEN_LIMIT;
            let untaken = (Arc::clone(share), due);
            self.untaken.insert(frame.header.id, untaken);
        }
        // No wakeup is needed, because this task polls the writer next.
        self.send_queue.put(frame, Some((permit, share)));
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
fn fitting_caller(link: &Connection, frame: Frame) -> Frame {
    let limit = link.handshake.frame_bytes_max;
    fitting(frame, limit, |size| {
        format!("the reply has {size} bytes, but the caller accepts at most {limit}")
    })
}
