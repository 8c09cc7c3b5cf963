//! Re-exports what only Quicraft's own crates and tests need. Nothing here is part of the public API,
//! and any release may change it.

pub use crate::address::{Resolver, canonical};
pub use crate::incarnation::StoppedIncarnation;
pub use crate::lock::lock;
#[cfg(feature = "openraft-010")]
pub use crate::openraft_010::dispatcher::{RaftGuard, RaftService};
#[cfg(feature = "openraft-010")]
pub use crate::openraft_010::lean::mpsc::{LeanMpsc, QueueReceiver, QueueSender, WeakQueueSender};
#[cfg(feature = "openraft-010")]
pub use crate::openraft_010::lean::watch::{LeanWatch, ValueReceiver, ValueRef, ValueSender};
#[cfg(feature = "openraft-010")]
pub use crate::openraft_010::membership::StandardMembership;
#[cfg(feature = "openraft-010")]
pub use crate::openraft_010::node_state::{assume_busy, held_back_after};
#[cfg(any(feature = "openraft-010", feature = "openraft-09-network"))]
pub use crate::raft_common::codec::{Codec, RaftCodec};
#[cfg(any(feature = "openraft-010", feature = "openraft-09-network"))]
pub use crate::raft_common::host_value::{
    Captured, LargeValue, ValueEncoder, ValueForm, Verbatim, check_decoded, decode_entry_value,
    decode_own, decode_value, decode_written, encode_stored_entry, encode_value, fingerprint,
    had_fingerprint, outline, portable_digest, sharing, written_form,
};

pub mod admission {
    pub use crate::admission::{
        AdmissionRefusal, Candidate, ConnectionId, LocalFacts, PeerFacts, PeerRecord, ProbeOutcome,
        Rank, Screened, Standing, Verdict, screen,
    };
}

pub mod batch {
    pub use crate::batch::{Collect, collect, note_work};
}

pub mod chance {
    pub use crate::chance::*;
}

pub mod connection_state {
    pub use crate::connection_state::{
        Adoption, Backoff, ConnectionAction, ConnectionEvent, ConnectionSettings, ConnectionState,
        ConnectionStateMachine, DialEnd, DialError, Ending,
    };
}

pub mod descriptors {
    pub use crate::descriptors::{is_exhausted, reserved, set_aside, with_reserve};
}

pub mod folder_lock {
    pub use crate::folder_lock::{FolderLock, INCARNATION};
}

pub mod frame {
    pub use crate::frame::{
        Ages, Confirm, Frame, FrameAssembler, FrameError, FrameHeader, FrameKind, HEADER_BYTES,
        HandshakeError, HandshakeMessage, Hello, Introduction, Lane, LastMet, PROTOCOL_VERSION,
        RAFT_WIRE_VERSION, Versions, Welcome, raft_wire_of,
    };
}

#[cfg(feature = "fuzzing")]
pub mod fuzzing {
    pub use crate::fuzzing::*;
}

pub mod large_buffer {
    pub use crate::large_buffer::{LargeBuffer, zeroed};
}

pub mod limits {
    pub use crate::limits::{
        ADDRESSES_MAX, AGE_INTERVAL, ANCESTORS_MAX, CALL_ANSWERS_MAX, CALL_SHARED_BYTES_MAX,
        CALL_STREAMS_IDLE_MAX, CALLS_IN_FLIGHT_MAX, CONTROL_BODY_BYTES_MAX,
        CONTROL_QUEUE_FRAMES_MAX, DRAIN_LIMIT, DRAINING_MAX, ENTRY_BYTES_MAX, FORGEABLE_RETRY,
        FRAME_BODY_BYTES_MAX, GROUP_CALLS_MAX, HANDSHAKE_LIMIT, HANDSHAKES_HARD_MAX,
        HANDSHAKES_PER_SOURCE_MAX, HANDSHAKES_RESERVED, HANDSHAKES_SOFT_MAX, HELLOS_PENDING_MAX,
        HELLOS_PER_NODE_MAX, LINK_WINDOW_BYTES_MAX, PROBE_INTERVAL, REFUSAL_TEXT_BYTES_MAX,
        REPLY_BUDGET_BYTES, REPLY_FREE_BYTES_MAX, REPLY_TAKEN_LIMIT, RETRY_AFTER,
        SESSION_REQUESTS_MAX, SNAPSHOT_CHUNK_BYTES, SNAPSHOT_STREAMS_MAX, STREAMS_MAX, WAIT_MAX,
    };
}

pub mod raft_limits {
    pub use crate::raft_limits::{
        APPEND_COMMIT_DELAY_MAX, APPEND_COMMIT_WINDOW, APPEND_LOAD_REQUESTS, APPEND_PROMPT_PERIOD,
        APPEND_TICK, CODEC_INPUT_BYTES_MAX, PARTIAL_SNAPSHOT_AGE_MAX,
    };
}

pub mod redacted {
    pub use crate::redacted::escape;
}

pub mod task {
    pub use crate::task::{
        Blocking, OwnedTask, TaskOwner, detach, message_of, passed, run_blocking_work_inline,
        spawn_blocking, spawn_blocking_on, spawn_check, yield_once,
    };
}
