//! The request that a caller sends to a peer.

use bytes::Bytes;

use crate::frame::{Frame, FrameKind, Lane};
use crate::{GroupId, TraceContext};

/// The ID of a frame until its lane assigns the real one.
pub(crate) const UNASSIGNED_ID: u64 = 0;

/// An outgoing request with an opaque body.
#[derive(Clone, Debug)]
#[non_exhaustive]
#[must_use]
pub struct Request {
    /// The group that the request is addressed to.
    pub group: GroupId,
    /// The method number, whose meaning is defined by the group's service.
    pub method: u16,
    /// The request body.
    pub body: Bytes,
    /// The caller's trace context, if any.
    pub trace: Option<TraceContext>,
}

impl Request {
    /// Creates a request without a trace context.
    pub const fn new(group: GroupId, method: u16, body: Bytes) -> Self {
        Self {
            group,
            method,
            body,
            trace: None,
        }
    }

    /// Attaches a trace context to the request.
    pub const fn traced(mut self, trace: TraceContext) -> Self {
        self.trace = Some(trace);
        self
    }

    /// Converts the request into a frame for `lane`.
    #[inline]
    pub(crate) fn into_frame(self, lane: Lane, id: u64) -> Frame {
        let frame = Frame::new(FrameKind::Call, lane, self.method, id, self.body);
        let mut frame = frame.for_group(self.group);
        frame.header.trace = self.trace;
        frame
    }
}
