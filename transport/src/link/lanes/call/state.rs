//! The per-connection state of the Call lane: call counts and the pool of idle streams.
//!
//! One group may use at most three quarters of the calls that the other groups leave free, so that
//! groups whose calls hang cannot fill the lane. To avoid a lock, groups are hashed into buckets, and
//! groups in the same bucket share the limit. Large calls may use only part of the lane's byte
//! budget, because a call holds its share of the budget until its response arrives.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use quinn::SendStream;
use tokio::sync::Semaphore;
use tokio_util::task::TaskTracker;

use crate::GroupId;
use crate::close::StreamCode;
use crate::limits::{
    CALL_ANSWERS_MAX, CALL_QUEUE_BYTES_MAX, CALL_QUEUE_FRAMES_MAX, CALL_STREAMS_IDLE_MAX,
    CALLS_IN_FLIGHT_MAX, GROUP_CALLS_MAX, LARGE_CALLS_BYTES_MAX,
};
use crate::link::io::budget::Budget;
use crate::link::io::call_queue::CallQueue;
use crate::link::io::stream::{FrameReader, WriteStream};
use crate::link::lock::lock;

/// The number of buckets for per-group call counts. They take 2 KiB per link.
const GROUP_BUCKETS: usize = 256;

/// A stream that carries one call at a time. If dropped during a call, it is reset and stopped.
#[derive(Debug)]
pub(crate) struct CallStream {
    pub(crate) send: WriteStream,
    pub(crate) reader: FrameReader,
    pub(crate) next_id: u64,
}

impl CallStream {
    pub(crate) const fn new(stream: SendStream, reader: FrameReader) -> Self {
        let whole = true;
        Self {
            send: WriteStream { stream, whole },
            reader,
            next_id: 1,
        }
    }
}

impl Drop for CallStream {
    fn drop(&mut self) {
        if !self.send.whole {
            self.reader.stop(StreamCode::Cancelled);
        }
    }
}

/// The Call lane's state for one connection, in both directions.
#[derive(Debug)]
pub(crate) struct Calls {
    pub(crate) in_flight: AtomicUsize,
    /// The counters that enforce the per-group limit on outgoing calls in flight. Each group is
    /// hashed to one counter, because a map with an entry per group would need a lock for every
    /// call.
    of_groups: [AtomicUsize; GROUP_BUCKETS],
    pub(crate) shared: CallQueue,
    pub(crate) idle: Mutex<Vec<CallStream>>,
    /// Limits the bytes of large outgoing calls in flight, so that they cannot use up the Call
    /// lane's whole byte budget.
    pub(crate) large_budget: Budget,
    /// Tracks the incoming calls whose handlers are running, or whose large replies are waiting for
    /// room in the reply byte budget.
    pub(crate) running: TaskTracker,
    /// Permits for incoming calls, each held until the response has been written.
    pub(crate) answers: Arc<Semaphore>,
}

impl Calls {
    pub(crate) fn new() -> Self {
        Self {
            in_flight: AtomicUsize::new(0),
            of_groups: [const { AtomicUsize::new(0) }; GROUP_BUCKETS],
            shared: CallQueue::new(CALL_QUEUE_FRAMES_MAX, CALL_QUEUE_BYTES_MAX),
            idle: Mutex::default(),
            large_budget: Budget::new(LARGE_CALLS_BYTES_MAX),
            running: TaskTracker::new(),
            answers: Arc::new(Semaphore::new(CALL_ANSWERS_MAX)),
        }
    }

    /// Returns the counter of outgoing calls in flight for a group. Groups that hash to the same
    /// bucket share one counter.
    pub(crate) fn of_group(&self, group: GroupId) -> &AtomicUsize {
        // Any 144 consecutive IDs get different buckets.
        let [bucket, ..] = group
            .get()
            .wrapping_mul(0x9E37_79B9_7F4A_7C15)
            .to_be_bytes();
        &self.of_groups[usize::from(bucket)]
    }

    /// Returns the limit for the counter `of_group`, while the caller's call is already counted in
    /// `in_flight`.
    pub(crate) fn group_limit(&self, of_group: &AtomicUsize) -> usize {
        let own = of_group.load(Ordering::Relaxed) + 1;
        let others = self.in_flight.load(Ordering::Relaxed).saturating_sub(own);
        let free = CALLS_IN_FLIGHT_MAX.saturating_sub(others);
        (free * GROUP_CALLS_MAX).div_ceil(CALLS_IN_FLIGHT_MAX)
    }

    pub(crate) fn give_back(&self, stream: CallStream) {
        let mut idle = lock(&self.idle);
        if idle.len() < CALL_STREAMS_IDLE_MAX {
            idle.push(stream);
        }
        // If the pool is full, dropping the stream finishes it, and the peer then closes its side.
    }
}

/// A guard that increments a counter and decrements it on drop.
#[derive(Debug)]
pub(crate) struct Counted<'a>(&'a AtomicUsize);

impl<'a> Counted<'a> {
    /// Increments `count`, or returns `None` if it has already reached `most`.
    pub(crate) fn new(count: &'a AtomicUsize, most: usize) -> Option<Self> {
        let before = count.fetch_add(1, Ordering::AcqRel);
        let counted = Self(count);
        (before < most).then_some(counted)
    }
}

impl Drop for Counted<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::AcqRel);
    }
}
