//! The frames that wait to be written on one stream.
//!
//! Frames that are ready together leave together: the writer takes what is there, lets whoever is
//! about to add a frame run once, and writes all of it at once. This room must not know what the
//! frames are about.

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
use crate::link::lock::lock;
use crate::link::stats::Counters;
use crate::task::yield_once;

/// Frames for which a queue keeps its memory while it is empty.
const KEPT_FRAMES: usize = 1_024;

/// Who gets the chance to join a write.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Join {
    Nobody,
    /// Those that are ready to run. On Control, where a heartbeat waits.
    Ready,
    /// All that will be ready before the worker has nothing left to run, or has polled 61 tasks. A tenth
    /// less processor time a call than for those that are ready, at 256 in flight.
    All,
}

impl Join {
    /// Everybody, if somebody may be about to add a frame.
    pub(crate) const fn all_if(joining: bool) -> Self {
        if joining { Self::All } else { Self::Nobody }
    }
}

/// A frame that waits to be written.
#[derive(Debug)]
pub(crate) struct Queued {
    pub(crate) frame: Frame,
    /// What it keeps until it was written.
    _hold: Option<Hold>,
}

/// What a frame keeps until it was written: its place among the answers, and bytes of a budget.
pub(crate) type Hold = (OwnedSemaphorePermit, Option<Arc<BudgetShare>>);

/// A bound of a send queue that is reached.
#[derive(Debug)]
pub(crate) struct SendQueueFull {
    pub(crate) limit: usize,
    pub(crate) unit: &'static str,
}

/// The frames that wait to be written on one stream, and who writes them.
#[derive(Debug)]
pub(crate) struct SendQueue {
    /// What it takes from those who can be refused: frames, and bytes of their bodies.
    frames_max: usize,
    bytes_max: usize,
    queue: Mutex<Queue>,
}

#[derive(Debug, Default)]
struct Queue {
    frames: VecDeque<Queued>,
    bytes: usize,
    /// The writer, if it waits.
    writer: Option<Waker>,
    closed: bool,
}

impl SendQueue {
    /// An empty queue. An answer is taken past both bounds; see the fields.
    pub(crate) fn new(frames_max: usize, bytes_max: usize) -> Self {
        Self {
            frames_max,
            bytes_max,
            queue: Mutex::default(),
        }
    }

    /// Adds a frame, or says at once that there is no room.
    pub(crate) fn offer(&self, frame: Frame) -> Result<(), SendQueueFull> {
        let full = |limit, unit| Err(SendQueueFull { limit, unit });
        let mut queue = lock(&self.queue);
        if queue.frames.len() >= self.frames_max {
            return full(self.frames_max, "frames");
        }
        if queue.bytes + frame.body.len() > self.bytes_max {
            return full(self.bytes_max, "bytes");
        }
        queue.push(frame, None);
        wake_writer(queue);
        Ok(())
    }

    /// Adds a frame whatever is there already; who does so has a bound of its own.
    pub(crate) fn push(&self, frame: Frame, hold: Option<Hold>) {
        let mut queue = lock(&self.queue);
        queue.push(frame, hold);
        wake_writer(queue);
    }

    /// The same in the task of the writer, which looks for frames behind whoever adds them: it is not
    /// woken for another turn.
    pub(crate) fn put(&self, frame: Frame, hold: Option<Hold>) {
        lock(&self.queue).push(frame, hold);
    }

    /// Ends the writer behind what is there.
    pub(crate) fn close(&self) {
        let mut queue = lock(&self.queue);
        queue.closed = true;
        wake_writer(queue);
    }

    /// Frames that wait, and bytes of their bodies.
    pub(crate) fn waiting(&self) -> (usize, usize) {
        let queue = lock(&self.queue);
        (queue.frames.len(), queue.bytes)
    }

    /// Waits until there is a frame, or the send queue is closed.
    pub(crate) async fn ready(&self) {
        poll_fn(|context| lock(&self.queue).poll_ready(context)).await;
    }

    /// Takes the frames of the next write; `false` when the send queue is closed and empty. `next` is told
    /// how many frames wait, and says for whom to wait, and how many of them leave at most.
    ///
    /// Cancel safe: what was taken is in `batch`.
    async fn gather(
        &self,
        batch: &mut VecDeque<Queued>,
        next: impl Fn(usize) -> (Join, usize),
    ) -> bool {
        let waiting = poll_fn(|context| lock(&self.queue).poll_ready(context)).await;
        let (joining, most) = next(waiting);
        // Whoever is about to add a frame gets the chance to join this write: 1.4 times the calls
        // per second at 256 in flight. It costs a turn of the scheduler, so not where nobody is.
        match joining {
            Join::Nobody => {}
            Join::Ready => yield_once().await,
            Join::All => yield_now().await,
        }
        lock(&self.queue).take(most, batch);
        !batch.is_empty()
    }

    /// Writes what is there and what comes, until the send queue is closed or the stream fails. `depart`
    /// sees the frames of each write before they leave, and may take some away. `next` is told how many
    /// frames wait, and says for whom to wait, and how many of them leave at most.
    ///
    /// Not cancel safe: a dropped write may have written half a frame, so reset the stream then.
    pub(crate) async fn write(
        &self,
        counters: &Counters,
        lane: Lane,
        stream: &mut SendStream,
        next: impl Fn(usize) -> (Join, usize),
        mut depart: impl FnMut(&mut VecDeque<Queued>),
    ) -> Result<(), WriteError> {
        let mut batch = VecDeque::new();
        while self.gather(&mut batch, &next).await {
            depart(&mut batch);
            if !batch.is_empty() {
                let frames = batch.iter().map(|queued| &queued.frame);
                let bytes = write_frames(stream, frames).await?;
                counters.sent(lane, batch.len() as u64, bytes);
            }
            // It is the queue after the next write, so it keeps no more than the queue does.
            batch.clear();
            batch.shrink_to(KEPT_FRAMES);
        }
        Ok(())
    }
}

impl Queue {
    fn push(&mut self, frame: Frame, hold: Option<Hold>) {
        self.bytes += frame.body.len();
        let _hold = hold;
        self.frames.push_back(Queued { frame, _hold });
    }

    /// Frames that wait; none where the send queue is closed.
    fn poll_ready(&mut self, context: &Context<'_>) -> Poll<usize> {
        if self.closed || !self.frames.is_empty() {
            return Poll::Ready(self.frames.len());
        }
        self.writer = Some(context.waker().clone());
        Poll::Pending
    }

    fn take(&mut self, most: usize, batch: &mut VecDeque<Queued>) {
        if batch.is_empty() && self.frames.len() <= most {
            // No frame moves, and whoever adds one does not wait for them.
            std::mem::swap(&mut self.frames, batch);
            self.bytes = 0;
            return;
        }
        let taken = most.min(self.frames.len());
        for queued in self.frames.drain(..taken) {
            self.bytes -= queued.frame.body.len();
            batch.push_back(queued);
        }
    }
}

/// Wakes the writer if it waits: outside the lock, because it may want it.
fn wake_writer(mut queue: MutexGuard<'_, Queue>) {
    let writer = queue.writer.take();
    drop(queue);
    if let Some(writer) = writer {
        writer.wake();
    }
}

/// For the guard of instruction counts: what [`SendQueue::write`] does to frames before the stream.
#[cfg(feature = "fuzzing")]
pub(crate) async fn leaving(frames: Vec<Frame>) -> Vec<bytes::Bytes> {
    let send_queue = SendQueue::new(usize::MAX, usize::MAX);
    for frame in frames {
        send_queue.push(frame, None);
    }
    let mut batch = VecDeque::new();
    let all = |_| (Join::All, usize::MAX);
    send_queue.gather(&mut batch, all).await;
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

        /// What waits.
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
    fn bounds_at_the_limit_and_one_past_it() {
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
        // An answer is never refused.
        send_queue.push(frame(200), None);
        assert_eq!(send_queue.waiting(), (3, 300));
        send_queue.taken();
        assert_eq!(send_queue.waiting(), (0, 0));
    }

    /// The tasks of a bulk transfer are always ready. A frame waits for each of them once, and not until
    /// the worker has nothing left to do.
    #[tokio::test]
    async fn those_that_are_ready_take_one_turn_of_a_busy_worker() {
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

    /// Whoever is about to add a frame when the writer wakes joins its write.
    #[tokio::test]
    async fn frames_that_are_ready_together_leave_together() {
        for join in [Join::Ready, Join::All] {
            leave_together(join).await;
        }
    }

    async fn leave_together(join: Join) {
        let send_queue = Arc::new(SendQueue::for_tests());
        let adding = Arc::clone(&send_queue);
        tokio::spawn(async move {
            adding.offer(frame(1)).unwrap();
            // They run behind the writer, which is awake already.
            for _ in 1..14 {
                let adding = Arc::clone(&adding);
                tokio::spawn(async move { adding.offer(frame(1)).unwrap() });
            }
        });
        let mut batch = VecDeque::new();
        assert!(send_queue.gather(&mut batch, |_| (join, 12)).await);
        assert_eq!(batch.len(), 12, "a write at its bound");
        batch.clear();
        assert!(send_queue.gather(&mut batch, |_| (join, 12)).await);
        assert_eq!(batch.len(), 2, "and the rest");
    }

    #[tokio::test]
    async fn a_closed_outbox_ends_its_writer_behind_the_last_frame() {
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
