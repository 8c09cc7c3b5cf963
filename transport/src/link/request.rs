//! One call, as its caller makes it.

use bytes::Bytes;

use crate::frame::{Frame, FrameKind, Lane};
use crate::{GroupId, TraceContext};

/// One call in bytes.
#[derive(Clone, Debug)]
#[non_exhaustive]
#[must_use]
pub struct Request {
    /// The group that it is for.
    pub group: GroupId,
    /// The method of the group's service.
    pub method: u16,
    /// The body.
    pub body: Bytes,
    /// The caller's trace, if there is one.
    pub trace: Option<TraceContext>,
}

impl Request {
    /// A request without a trace.
    pub const fn new(group: GroupId, method: u16, body: Bytes) -> Self {
        Self {
            group,
            method,
            body,
            trace: None,
        }
    }

    /// The same request as a part of a trace.
    pub const fn traced(mut self, trace: TraceContext) -> Self {
        self.trace = Some(trace);
        self
    }

    /// The frame that carries it on a lane.
    #[inline]
    pub(crate) fn into_frame(self, lane: Lane, id: u64) -> Frame {
        let frame = Frame::new(FrameKind::Call, lane, self.method, id, self.body);
        let mut frame = frame.for_group(self.group);
        frame.header.trace = self.trace;
        frame
    }
}
