//! The parts of the file format that the writer and the reader share.

use super::limits::{CHUNK_BYTES_MAX, PAYLOAD_BYTES_MAX};

/// The version of the backup format that this release writes and reads.
pub const FORMAT_VERSION: u32 = 1;

pub(super) const MAGIC: &[u8; 16] = b"QUICRAFT-BACKUP\n";

/// The kinds of frame.
pub(super) mod kind {
    pub(in crate::data::backup) const HEADER: u8 = 1;
    pub(in crate::data::backup) const GROUP: u8 = 2;
    pub(in crate::data::backup) const CHUNK: u8 = 3;
    pub(in crate::data::backup) const ENTRY: u8 = 4;
    pub(in crate::data::backup) const END: u8 = 5;
    pub(in crate::data::backup) const FAILURE: u8 = 6;
}

/// Returns the largest payload of a frame of this kind.
pub(super) const fn payload_max(kind: u8) -> usize {
    match kind {
        kind::CHUNK => CHUNK_BYTES_MAX,
        kind::END => 0,
        _ => PAYLOAD_BYTES_MAX,
    }
}

/// Returns the checksum of a frame. `start` holds the frame's kind and length.
pub(super) fn checksum(previous: &[u8; 32], start: [u8; 5], payload: &[u8]) -> [u8; 32] {
    let mut hasher = blake3::Hasher::new();
    hasher.update(previous).update(&start).update(payload);
    hasher.finalize().into()
}
