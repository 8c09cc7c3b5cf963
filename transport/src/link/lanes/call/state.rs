//! The per-connection state of the Call lane: call counts and the pool of idle streams.
//!
//! Large calls may use only part of the lane's byte budget, because a call holds its share of the
//! budget until its response arrives.

use std::sync::{Arc, Mutex};

use quinn::SendStream;
use tokio::sync::Semaphore;
use tokio_util::task::TaskTracker;

use crate::close::StreamCode;
use crate::limits::{
    CALL_ANSWERS_MAX, CALL_QUEUE_BYTES_MAX, CALL_QUEUE_FRAMES_MAX, CALL_STREAMS_IDLE_MAX,
    LARGE_CALLS_BYTES_MAX,
};
use crate::link::io::budget::Budget;
use crate::link::io::call_queue::CallQueue;
use crate::link::io::call_slots::CallSlots;
use crate::link::io::stream::{FrameReader, WriteStream};
use crate::lock::lock;

/// A stream that carries one call at a time. If dropped during a call, it is reset and stopped.
#[derive(Debug)]
pub(crate) struct CallStream {
    pub(crate) send: WriteStream,
    pub(crate) reader: FrameReader,
    pub(crate) next_id: u64,
}

impl CallStream {
    pub(crate) const fn new(stream: SendStream, reader: FrameReader) -> Self {
        Self {
            send: WriteStream {
                stream,
                finish_on_drop: true,
            },
            reader,
            next_id: 1,
        }
    }
}

impl Drop for CallStream {
    fn drop(&mut self) {
        if !self.send.finish_on_drop {
            self.reader.stop(StreamCode::Cancelled);
        }
    }
}

/// The Call lane's state for one connection, in both directions.
#[derive(Debug)]
pub(crate) struct Calls {
    pub(crate) slots: Arc<CallSlots>,
    pub(crate) shared: CallQueue,
    pub(crate) idle: Mutex<Vec<CallStream>>,
    /// Limits the bytes of large outgoing calls in flight, so that they cannot use up the Call
    /// lane's whole byte budget.
    pub(crate) large_budget: Budget,
    /// Tracks the incoming calls whose handlers are running, or whose large replies are waiting for
    /// room in the reply byte budget.
    pub(crate) running: TaskTracker,
    /// Permits for incoming calls, each held until the response has been written.
    pub(crate) response_permits: Arc<Semaphore>,
}

impl Calls {
    pub(crate) fn new() -> Self {
        Self {
            slots: CallSlots::new(),
            shared: CallQueue::new(CALL_QUEUE_FRAMES_MAX, CALL_QUEUE_BYTES_MAX),
            idle: Mutex::default(),
            large_budget: Budget::new(LARGE_CALLS_BYTES_MAX),
            running: TaskTracker::new(),
            response_permits: Arc::new(Semaphore::new(CALL_ANSWERS_MAX)),
        }
    }

    pub(crate) fn give_back(&self, stream: CallStream) {
        let mut idle = lock(&self.idle);
        if idle.len() < CALL_STREAMS_IDLE_MAX {
            idle.push(stream);
        }
        // If the pool is full, dropping the stream finishes it, and the peer then closes its side.
    }
}
