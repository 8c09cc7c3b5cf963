//! The outgoing calls of one stream: frames waiting to be written and callers waiting for
//! responses.

use crate::frame::{Frame, FrameKind, Lane};
use crate::link::io::pending_calls::PendingCalls;
use crate::link::io::send_queue::SendQueue;

/// The failure reason for calls that were in flight when their link ended.
pub(crate) const LINK_ENDED: &str = "the link has ended";

/// The send queue and the pending calls of one stream.
#[derive(Debug)]
pub(crate) struct CallQueue {
    pub(crate) send_queue: SendQueue,
    pub(crate) pending: PendingCalls,
}

impl CallQueue {
    /// Creates an empty queue with the given limits.
    pub(crate) fn new(frames_max: usize, bytes_max: usize) -> Self {
        Self {
            send_queue: SendQueue::new(frames_max, bytes_max),
            pending: PendingCalls::default(),
        }
    }

    /// Queues a connection-level notice such as `Done`. If the queue is full, the notice is
    /// dropped. The peer then learns of the change through a timeout, or when the connection
    /// closes.
    pub(crate) fn send_notice(&self, kind: FrameKind) {
        drop(self.send_queue.offer(Frame::bare(kind, Lane::Control, 0)));
    }
}
