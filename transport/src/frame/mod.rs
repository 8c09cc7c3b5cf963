//! Encoding and decoding of frames and handshake messages.
//!
//! This module performs no I/O and treats bodies as opaque bytes. Input from a peer never causes a
//! panic, and every length is checked before memory is allocated for it.

mod assembler;
mod handshake;
mod header;
mod versions;

#[cfg(test)]
mod golden;

pub use assembler::FrameAssembler;
pub use handshake::{
    Ages, Confirm, HandshakeError, HandshakeMessage, Hello, Introduction, LastMet, Welcome,
};
pub(crate) use handshake::{HANDSHAKE_PREFIX_BYTES, handshake_length};
pub(crate) use header::{CONTROL_PRIORITY, SHARED_CALLS_PRIORITY};
pub use header::{Frame, FrameError, FrameHeader, FrameKind, HEADER_BYTES, Lane};
pub(crate) use versions::has_ages;
pub use versions::{PROTOCOL_VERSION, RAFT_WIRE_VERSION, Versions, raft_wire_of};
