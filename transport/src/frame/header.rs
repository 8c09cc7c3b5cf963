//! The frame header: 32 bytes, fixed layout, network byte order (PROTOCOL.md, F clauses).

use bytes::{BufMut, Bytes, BytesMut};

use crate::{GroupId, TraceContext};

/// Size of the fixed header in bytes.
pub const HEADER_BYTES: usize = 32;

/// Size in bytes of the trace context that follows the header when the trace flag is set.
pub(crate) const TRACE_BYTES: usize = 24;

const FLAG_TRACE: u16 = 0x0001;

/// Protocol rule L1: the QUIC stream priority of the Control stream. quinn sends higher-priority
/// streams first.
///
/// Most other streams keep the default priority of 0 and take turns packet by packet. No stream gets
/// a negative priority, because it would starve whenever log replication saturates a slow path.
pub(crate) const CONTROL_PRIORITY: i32 = 2;

/// Protocol rule L1: the priority of the stream that small calls share, while it is raised.
pub(crate) const SHARED_CALLS_PRIORITY: i32 = 1;

/// A class of traffic on a link. Each lane has its own QUIC streams and its own limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Lane {
    /// The lane for votes, heartbeats, leadership transfers, liveness probes and shutdown notices.
    Control,
    /// The lane for log replication.
    Append,
    /// The lane for forwarded proposals, reads, membership requests and application calls.
    Call,
    /// The lane for snapshot transfers.
    Snapshot,
}

impl Lane {
    /// All lanes, ordered by lane number.
    pub const ALL: [Self; 4] = [Self::Control, Self::Append, Self::Call, Self::Snapshot];

    /// Returns the name used in logs and metrics.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Control => "control",
            Self::Append => "append",
            Self::Call => "call",
            Self::Snapshot => "snapshot",
        }
    }

    /// Returns the lane's index in an array with one element per lane.
    pub(crate) const fn index(self) -> usize {
        self as usize
    }

    fn from_wire(byte: u8) -> Option<Self> {
        Self::ALL.get(usize::from(byte)).copied()
    }
}

/// The type of a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum FrameKind {
    /// A call, a request on an append stream, or the first frame of a snapshot transfer.
    Call,
    /// The response to the call with the same ID.
    Reply,
    /// An error response. `method` holds the refusal code and the body holds a message.
    Refusal,
    /// Reports how much of a snapshot or append stream the receiver has consumed. The header's `id`
    /// field holds the byte offset.
    Progress,
    /// Confirms that the caller has received a large reply. The replying node then stops counting
    /// that reply towards its limit on reply bytes in flight.
    Taken,
    /// A liveness probe. Sent only on the Control lane.
    Ping,
    /// The response to the ping with the same ID.
    Pong,
    /// Announces that the sender is about to shut down and should be treated as down immediately.
    GoingAway,
    /// Announces that the connection is draining and that all calls which the sender started on it
    /// have finished.
    Done,
    /// Reports that the caller has abandoned the call with this ID.
    Cancel,
    /// A leading part of an append request that is too large for one frame. The `Call` frame with
    /// the same ID completes the request.
    Part,
    /// Announces the [age](super::Ages) that the sender has stored. The header's `id` field holds
    /// the age, and the body holds the sender's cluster ID.
    Age,
}

impl FrameKind {
    const fn from_wire(byte: u8) -> Option<Self> {
        match byte {
            1 => Some(Self::Call),
            2 => Some(Self::Reply),
            3 => Some(Self::Refusal),
            4 => Some(Self::Progress),
            5 => Some(Self::Taken),
            6 => Some(Self::Ping),
            7 => Some(Self::Pong),
            8 => Some(Self::GoingAway),
            9 => Some(Self::Done),
            10 => Some(Self::Cancel),
            11 => Some(Self::Part),
            12 => Some(Self::Age),
            _ => None,
        }
    }
}

/// The header of a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct FrameHeader {
    /// The type of the frame.
    pub kind: FrameKind,
    /// The lane that the frame belongs to. All frames on a stream have the same lane.
    pub lane: Lane,
    /// The method number of a call, or the refusal code if the frame is a refusal.
    pub method: u16,
    /// Length of the body in bytes.
    pub body_bytes: u32,
    /// The call ID, chosen by the caller. In a progress frame, this is the byte offset.
    pub id: u64,
    /// The group that the frame is addressed to.
    pub group: GroupId,
    /// The caller's remaining timeout in milliseconds, or 0 if unspecified.
    pub deadline_ms: u32,
    /// The caller's trace context.
    pub trace: Option<TraceContext>,
}

/// An error from decoding a frame.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum FrameError {
    /// The frame kind is unknown.
    #[error("frame kind {0} is not known")]
    UnknownKind(u8),
    /// The lane is unknown.
    #[error("lane {0} is not known")]
    UnknownLane(u8),
    /// The header sets bits that this protocol version does not define.
    #[error("flags {0:#06x} are not known")]
    UnknownFlags(u16),
    /// The body exceeds the size limit. Nothing was allocated for it.
    #[error("a body of {size} bytes is over the limit of {limit}")]
    TooLarge {
        /// The header of the oversized frame, which is needed to send a refusal for the call.
        header: Box<FrameHeader>,
        /// The announced size in bytes.
        size: usize,
        /// The maximum size in bytes.
        limit: usize,
    },
    /// The stream ended inside a frame.
    #[error("the stream ended inside a frame, after {0} bytes of it")]
    Cut(usize),
}

/// A frame, consisting of a header and a body.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Frame {
    /// The frame header.
    pub header: FrameHeader,
    /// The body; its length is `header.body_bytes`.
    pub body: Bytes,
}

impl Frame {
    /// Creates a frame with the given body. The group, deadline and trace context are left unset.
    ///
    /// The header cannot represent a body larger than `u32::MAX` bytes, but every lane's limit is
    /// far below that.
    pub fn new(kind: FrameKind, lane: Lane, method: u16, id: u64, body: Bytes) -> Self {
        let body_bytes = u32::try_from(body.len()).unwrap_or(u32::MAX);
        let header = FrameHeader {
            kind,
            lane,
            method,
            body_bytes,
            id,
            group: GroupId::new(0),
            deadline_ms: 0,
            trace: None,
        };
        Self { header, body }
    }

    /// Creates a frame without a body.
    pub fn bare(kind: FrameKind, lane: Lane, id: u64) -> Self {
        Self::new(kind, lane, 0, id, Bytes::new())
    }

    /// Returns the encoded size of the frame in bytes.
    pub fn encoded_bytes(&self) -> usize {
        self.header.encoded_bytes() + self.body.len()
    }

    /// Sets the group that the frame is addressed to.
    #[must_use]
    pub fn for_group(mut self, group: GroupId) -> Self {
        self.header.group = group;
        self
    }
}

impl FrameHeader {
    /// Returns the encoded size of the header in bytes, including any trace context.
    pub const fn encoded_bytes(&self) -> usize {
        if self.trace.is_some() {
            HEADER_BYTES + TRACE_BYTES
        } else {
            HEADER_BYTES
        }
    }

    /// Appends the header to `buffer`.
    pub fn encode(&self, buffer: &mut BytesMut) {
        let flags = if self.trace.is_some() { FLAG_TRACE } else { 0 };
        let mut fixed = [0; HEADER_BYTES];
        // On the wire, kinds are numbered from 1 and lanes from 0.
        fixed[0] = self.kind as u8 + 1;
        fixed[1] = self.lane as u8;
        fixed[2..4].copy_from_slice(&self.method.to_be_bytes());
        fixed[4..8].copy_from_slice(&self.body_bytes.to_be_bytes());
        fixed[8..16].copy_from_slice(&self.id.to_be_bytes());
        fixed[16..24].copy_from_slice(&self.group.get().to_be_bytes());
        fixed[24..28].copy_from_slice(&self.deadline_ms.to_be_bytes());
        fixed[28..30].copy_from_slice(&flags.to_be_bytes());

        buffer.reserve(self.encoded_bytes());
        // A single write checks the buffer's capacity once rather than once per field.
        buffer.put_slice(&fixed);
        if let Some(trace) = &self.trace {
            buffer.put_slice(&trace.trace_id);
            buffer.put_slice(&trace.span_id);
        }
    }

    /// Decodes the fixed part of a header. The returned flag is `true` if a trace context follows.
    ///
    /// # Errors
    ///
    /// Returns [`FrameError`] if the kind, lane or a flag is unknown to this protocol version.
    pub fn decode(bytes: &[u8; HEADER_BYTES]) -> Result<(Self, bool), FrameError> {
        // Destructure in one pattern so that the compiler reads each field with a single load.
        #[rustfmt::skip]
        let [
            kind, lane, m0, m1, b0, b1, b2, b3,
            i0, i1, i2, i3, i4, i5, i6, i7,
            g0, g1, g2, g3, g4, g5, g6, g7,
            d0, d1, d2, d3, f0, f1, r0, r1,
        ] = *bytes;
        let kind = FrameKind::from_wire(kind).ok_or(FrameError::UnknownKind(kind))?;
        let lane = Lane::from_wire(lane).ok_or(FrameError::UnknownLane(lane))?;

        let flags = u16::from_be_bytes([f0, f1]);
        let reserved = u16::from_be_bytes([r0, r1]);
        if flags & !FLAG_TRACE != 0 {
            return Err(FrameError::UnknownFlags(flags));
        }
        if reserved != 0 {
            return Err(FrameError::UnknownFlags(reserved));
        }

        let header = Self {
            kind,
            lane,
            method: u16::from_be_bytes([m0, m1]),
            body_bytes: u32::from_be_bytes([b0, b1, b2, b3]),
            id: u64::from_be_bytes([i0, i1, i2, i3, i4, i5, i6, i7]),
            group: GroupId::new(u64::from_be_bytes([g0, g1, g2, g3, g4, g5, g6, g7])),
            deadline_ms: u32::from_be_bytes([d0, d1, d2, d3]),
            trace: None,
        };
        Ok((header, flags & FLAG_TRACE != 0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn header() -> FrameHeader {
        FrameHeader {
            kind: FrameKind::Call,
            lane: Lane::Append,
            method: 0x0102,
            body_bytes: 3,
            id: 0x1112_1314_1516_1718,
            group: GroupId::new(0x2122_2324_2526_2728),
            deadline_ms: 0x3132_3334,
            trace: None,
        }
    }

    /// Protocol rule F4: values that this protocol version does not define are rejected, not
    /// ignored.
    #[test]
    fn unknown_bits_are_refused() {
        let mut buffer = BytesMut::new();
        header().encode(&mut buffer);
        let mut bytes = [0; HEADER_BYTES];
        bytes.copy_from_slice(&buffer);
        let with = |at: usize, value: u8| {
            let mut bytes = bytes;
            bytes[at] = value;
            FrameHeader::decode(&bytes)
        };
        assert_eq!(with(0, 0), Err(FrameError::UnknownKind(0)));
        assert_eq!(with(0, 13), Err(FrameError::UnknownKind(13)));
        assert_eq!(with(1, 4), Err(FrameError::UnknownLane(4)));
        assert_eq!(with(29, 2), Err(FrameError::UnknownFlags(2)));
        assert_eq!(with(31, 1), Err(FrameError::UnknownFlags(1)));
    }

    #[test]
    fn frame_kinds_round_trip() {
        for byte in 1..=10 {
            assert_eq!(
                FrameKind::from_wire(byte).map(|kind| kind as u8 + 1),
                Some(byte)
            );
        }
    }
}
