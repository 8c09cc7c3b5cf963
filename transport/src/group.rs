//! Group IDs, and the trace context that a call can carry.

use std::fmt;

/// The ID of a Raft group or of an application service.
///
/// The two highest values are reserved: `u64::MAX - 1` carries the batched heartbeats of all
/// groups, and `u64::MAX` belongs to the manager. Registering a service under an ID that is already
/// in use fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct GroupId(u64);

impl GroupId {
    /// Creates a group ID from a number.
    pub const fn new(id: u64) -> Self {
        Self(id)
    }

    /// Returns the ID as a number.
    pub const fn get(self) -> u64 {
        self.0
    }
}

impl fmt::Display for GroupId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl From<u64> for GroupId {
    fn from(id: u64) -> Self {
        Self(id)
    }
}

/// The caller's trace context, as defined by W3C Trace Context.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct TraceContext {
    /// The ID of the trace.
    pub trace_id: [u8; 16],
    /// The ID of the caller's span within the trace.
    pub span_id: [u8; 8],
}

impl TraceContext {
    /// Creates a trace context from a trace ID and a span ID.
    pub const fn new(trace_id: [u8; 16], span_id: [u8; 8]) -> Self {
        Self { trace_id, span_id }
    }
}
