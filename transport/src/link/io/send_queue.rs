//! The queue of frames waiting to be written to one stream.
//!
//! Frames are written in batches. When a frame is available, the writer may first yield so that
//! other tasks can queue more frames. It then writes all of the frames together.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, Waker};

use quinn::{SendStream, WriteError};
use tokio::sync::OwnedSemaphorePermit;
use tokio::task::yield_now;

use crate::frame::{Frame, Lane};
use crate::link::io::budget::BudgetShare;
use crate::link::io::stream::write_frames;
use crate::link::io::turns::Turns;
use crate::link::stats::Counters;
use crate::lock::lock;
use crate::task::yield_once;

/// The maximum capacity, in frames, that an empty queue keeps allocated.
const KEPT_FRAMES: usize = 1_024;

/// How long the writer yields before a write. Yielding lets other tasks queue frames that can be
/// sent in the same write.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Join {
    Nobody,
    /// Yield only to the tasks that are already runnable. This is used on the Control lane, where
    /// heartbeats must not wait long.
    Ready,
    /// Yield until the tokio worker is idle or has polled 61 tasks. Under heavy load, this uses
    /// less CPU time per call than `Ready`.
    All,
}

impl Join {
    /// Returns `All` (yield before writing) if `joining` is true, and `Nobody` (do not yield)
    /// otherwise. `joining` indicates that other tasks may be about to queue a frame.
    pub(crate) const fn all_if(joining: bool) -> Self {
        if joining { Self::All } else { Self::Nobody }
    }
}

/// A frame waiting to be written.
#[derive(Debug)]
pub(crate) struct Queued {
    pub(crate) frame: Frame,
    /// Resources held until the frame has been written.
    _hold: Option<Hold>,
}

/// The permits that a queued response holds until it has been written.
#[derive(Debug)]
pub(crate) struct Hold {
    /// Counts the call towards the limit on incoming calls.
    pub(crate) _call: OwnedSemaphorePermit,
    /// For a large reply, counts its bytes towards the limit on reply bytes in flight.
    pub(crate) _bytes: Option<Arc<BudgetShare>>,
}

/// The error returned when a send queue has reached one of its limits.
#[derive(Debug)]
pub(crate) struct SendQueueFull {
    pub(crate) limit: usize,
    pub(crate) unit: &'static str,
}

/// A queue of frames to write to one stream.
#[derive(Debug)]
pub(crate) struct SendQueue {
    /// The maximum number of queued frames. Like `bytes_max`, which limits the total size of their
    /// bodies, it is enforced only by `offer`.
    frames_max: usize,
    bytes_max: usize,
    queue: Mutex<Queue>,
}

#[derive(Debug, Default)]
struct Queue {
    frames: VecDeque<Queued>,
    bytes: usize,
    /// The writer's waker, if it is waiting for frames.
    writer: Option<Waker>,
    closed: bool,
}

impl SendQueue {
    /// Creates an empty queue. The limits apply only to `offer`, so responses are never rejected.
    pub(crate) fn new(frames_max: usize, bytes_max: usize) -> Self {
        Self {
            frames_max,
            bytes_max,
            queue: Mutex::default(),
        }
    }

    /// Adds a frame, or fails immediately if the queue is full.
    pub(crate) fn offer(&self, frame: Frame) -> Result<(), SendQueueFull> {
        let mut queue = lock(&self.queue);
        if queue.frames.len() >= self.frames_max {
            return Err(SendQueueFull {
                limit: self.frames_max,
                unit: "frames",
            });
        }
        if queue.bytes + frame.body.len() > self.bytes_max {
            return Err(SendQueueFull {
                limit: self.bytes_max,
                unit: "bytes",
            });
        }

        queue.push(frame, None);
        wake_writer(queue);
        Ok(())
    }

    /// Adds a frame regardless of the limits. The caller must enforce a limit of its own.
    pub(crate) fn push(&self, frame: Frame, hold: Option<Hold>) {
        let mut queue = lock(&self.queue);
        queue.push(frame, hold);
        wake_writer(queue);
    }

    /// Adds a frame like `push`, but without waking the writer. Call this only from the task that
    /// polls the writer, and poll the writer afterwards.
    pub(crate) fn put(&self, frame: Frame, hold: Option<Hold>) {
        lock(&self.queue).push(frame, hold);
    }

    /// Closes the queue. The writer finishes after writing the remaining frames.
    pub(crate) fn close(&self) {
        let mut queue = lock(&self.queue);
        queue.closed = true;
        wake_writer(queue);
    }

    /// Returns the number of queued frames and the total bytes of their bodies.
    pub(crate) fn waiting(&self) -> (usize, usize) {
        let queue = lock(&self.queue);
        (queue.frames.len(), queue.bytes)
    }

    /// Waits until a frame is queued or the queue is closed.
    pub(crate) async fn ready(&self) {
        poll_fn(|context| lock(&self.queue).poll_ready(context)).await;
    }

    /// Waits for frames, and moves the frames for the next write into `batch`. Returns `false` if
    /// the queue is closed and empty.
    ///
    /// The `next` callback is given the number of queued frames. It returns how long to yield for
    /// more frames, and the maximum number of frames in the batch.
    ///
    /// This method is cancel safe, because any frames removed from the queue are already in
    /// `batch`.
    async fn gather(
        &self,
        batch: &mut VecDeque<Queued>,
        next: impl Fn(usize) -> (Join, usize),
    ) -> bool {
        let waiting = poll_fn(|context| lock(&self.queue).poll_ready(context)).await;
        let (joining, frames_max) = next(waiting);
        // Let other tasks add frames to this write, which raises throughput under load. Yielding
        // has a cost, so skip it if no other task is likely to add one.
        match joining {
            Join::Nobody => {}
            Join::Ready => yield_once().await,
            Join::All => yield_now().await,
        }

        lock(&self.queue).take(frames_max, batch);
        !batch.is_empty()
    }

    /// Writes frames as they are queued, until the queue is closed or the stream fails.
    ///
    /// Before each write, the `next` callback is given the number of queued frames. It returns how
    /// long to yield for more frames, and the maximum number of frames in the batch. The `depart`
    /// callback is given each batch just before it is written, and may remove frames. While
    /// `is_crowded` returns `true`, the stream has a higher priority for half of the time (see
    /// [`Turns`]).
    ///
    /// This method is not cancel safe. A dropped write may have written part of a frame, so the
    /// stream must be reset.
    pub(crate) async fn write(
        &self,
        counters: &Counters,
        lane: Lane,
        stream: &mut SendStream,
        next: impl Fn(usize) -> (Join, usize),
        mut depart: impl FnMut(&mut VecDeque<Queued>),
        is_crowded: impl Fn() -> bool,
    ) -> Result<(), WriteError> {
        let mut batch = VecDeque::new();
        let mut turns = Turns::default();
        loop {
            let has_frames = turns
                .during(stream, &is_crowded, self.gather(&mut batch, &next))
                .await;
            if !has_frames {
                return Ok(());
            }

            depart(&mut batch);
            if !batch.is_empty() {
                let frames = batch.iter().map(|queued| &queued.frame);
                let bytes = write_frames(stream, frames).await?;
                counters.sent(lane, batch.len() as u64, bytes);
            }

            // The next write swaps this buffer with the queue's, so limit its capacity too.
            batch.clear();
            batch.shrink_to(KEPT_FRAMES);
        }
    }
}

impl Queue {
    fn push(&mut self, frame: Frame, hold: Option<Hold>) {
        self.bytes += frame.body.len();
        self.frames.push_back(Queued { frame, _hold: hold });
    }

    /// Polls for the number of queued frames, which is 0 only if the queue is closed.
    fn poll_ready(&mut self, context: &Context<'_>) -> Poll<usize> {
        if self.closed || !self.frames.is_empty() {
            return Poll::Ready(self.frames.len());
        }
        self.writer = Some(context.waker().clone());
        Poll::Pending
    }

    fn take(&mut self, frames_max: usize, batch: &mut VecDeque<Queued>) {
        if batch.is_empty() && self.frames.len() <= frames_max {
            // Swap the buffers, so that no frames are moved while the lock is held.
            std::mem::swap(&mut self.frames, batch);
            self.bytes = 0;
            return;
        }

        let taken = frames_max.min(self.frames.len());
        for queued in self.frames.drain(..taken) {
            self.bytes -= queued.frame.body.len();
            batch.push_back(queued);
        }
        debug_assert!(
            !self.frames.is_empty() || self.bytes == 0,
            "an empty queue counts no bytes"
        );
    }
}

/// Wakes the writer if it is waiting. Releases the lock first, because the writer needs it.
fn wake_writer(mut queue: MutexGuard<'_, Queue>) {
    let writer = queue.writer.take();
    drop(queue);
    if let Some(writer) = writer {
        writer.wake();
    }
}

/// Queues and batches frames as [`SendQueue::write`] does, and returns the encoded chunks instead
/// of writing them to a stream. This is used by the benchmarks that count CPU instructions.
#[cfg(feature = "fuzzing")]
pub(crate) async fn leaving(frames: Vec<Frame>) -> Vec<bytes::Bytes> {
    let send_queue = SendQueue::new(usize::MAX, usize::MAX);
    for frame in frames {
        send_queue.push(frame, None);
    }
    let mut batch = VecDeque::new();
    send_queue
        .gather(&mut batch, |_| (Join::All, usize::MAX))
        .await;
    crate::link::io::stream::gather(batch.iter().map(|queued| &queued.frame))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use bytes::Bytes;
    use futures_util::FutureExt;

    use super::*;
    use crate::frame::FrameKind;

    impl SendQueue {
        pub(in crate::link) fn for_tests() -> Self {
            Self::new(16, 100)
        }

        /// Removes and returns all queued frames.
        pub(in crate::link) fn taken(&self) -> VecDeque<Queued> {
            let mut taken = VecDeque::new();
            lock(&self.queue).take(usize::MAX, &mut taken);
            taken
        }
    }

    fn frame(size: usize) -> Frame {
        let body = Bytes::from(vec![7; size]);
        Frame::new(FrameKind::Call, Lane::Call, 0, 1, body)
    }

    #[test]
    fn offer_enforces_the_frame_and_byte_limits() {
        let send_queue = SendQueue::for_tests();
        for _ in 0..16 {
            send_queue.offer(frame(0)).unwrap();
        }
        let full = send_queue.offer(frame(0)).unwrap_err();
        assert_eq!((full.limit, full.unit), (16, "frames"));
        assert_eq!(send_queue.taken().len(), 16);

        send_queue.offer(frame(60)).unwrap();
        let full = send_queue.offer(frame(41)).unwrap_err();
        assert_eq!((full.limit, full.unit), (100, "bytes"));
        send_queue.offer(frame(40)).unwrap();
        // A response is never rejected.
        send_queue.push(frame(200), None);
        assert_eq!(send_queue.waiting(), (3, 300));
        send_queue.taken();
        assert_eq!(send_queue.waiting(), (0, 0));
    }

    /// With `Join::Ready`, a frame is delayed only until each runnable task has run once. It does
    /// not wait for the worker to go idle, because the tasks of a bulk transfer are always
    /// runnable.
    #[tokio::test]
    async fn join_ready_yields_once_on_a_busy_worker() {
        let polls = Arc::new(AtomicUsize::new(0));
        let polled = Arc::clone(&polls);
        let bulk = tokio::spawn(poll_fn(move |context| {
            polled.fetch_add(1, Ordering::Relaxed);
            context.waker().wake_by_ref();
            Poll::<()>::Pending
        }));
        let writer = tokio::spawn(async move {
            let send_queue = SendQueue::for_tests();
            send_queue.offer(frame(1)).unwrap();
            let before = polls.load(Ordering::Relaxed);
            assert!(
                send_queue
                    .gather(&mut VecDeque::new(), |_| (Join::Ready, 12))
                    .await
            );
            polls.load(Ordering::Relaxed) - before
        });
        assert_eq!(writer.await.unwrap(), 1);
        bulk.abort();
    }

    /// If other tasks are about to queue frames when the writer wakes up, their frames are included
    /// in the same write.
    #[tokio::test]
    async fn frames_queued_together_are_written_together() {
        for join in [Join::Ready, Join::All] {
            leave_together(join).await;
        }
    }

    async fn leave_together(join: Join) {
        let send_queue = Arc::new(SendQueue::for_tests());
        let adding = Arc::clone(&send_queue);
        tokio::spawn(async move {
            adding.offer(frame(1)).unwrap();
            // These tasks run after the writer, which has already been woken.
            for _ in 1..14 {
                let adding = Arc::clone(&adding);
                tokio::spawn(async move { adding.offer(frame(1)).unwrap() });
            }
        });
        let mut batch = VecDeque::new();
        assert!(send_queue.gather(&mut batch, |_| (join, 12)).await);
        assert_eq!(batch.len(), 12, "the first write is a full batch");
        batch.clear();
        assert!(send_queue.gather(&mut batch, |_| (join, 12)).await);
        assert_eq!(batch.len(), 2, "the second write has the rest");
    }

    #[tokio::test]
    async fn closed_queue_ends_the_writer_after_the_last_frame() {
        let send_queue = SendQueue::for_tests();
        let mut batch = VecDeque::new();
        assert!(send_queue.ready().now_or_never().is_none());
        send_queue.offer(frame(1)).unwrap();
        send_queue.close();
        assert!(send_queue.gather(&mut batch, |_| (Join::All, 12)).await);
        batch.clear();
        assert!(!send_queue.gather(&mut batch, |_| (Join::All, 12)).await);
    }

    #[test]
    fn a_burst_does_not_keep_its_memory() {
        let send_queue = SendQueue::for_tests();
        for _ in 0..2 * KEPT_FRAMES {
            send_queue.push(frame(0), None);
        }
        assert_eq!(send_queue.taken().len(), 2 * KEPT_FRAMES);
        assert_eq!(lock(&send_queue.queue).frames.capacity(), 0);
    }
}
