//! The byte format of the segments and the watermark. This module performs no I/O.

mod header;
mod position;
mod record;
mod scan;

pub(super) use self::{
    header::{HEADER_BYTES, Header, NoHeader, VERSION},
    position::{POSITION_BYTES, Position},
    record::{Damage, HEAD_BYTES, Kind, Record},
    scan::{Ended, scan},
};

use crc32fast::Hasher;

/// The size of a stored checksum in bytes.
const CHECKSUM_BYTES: usize = 4;

/// Returns the CRC-32 of `bytes`.
///
/// A CRC is enough because the checksum only has to detect corruption, not forgery. It is also much
/// faster than BLAKE3 for records of a few hundred bytes.
fn checksum(bytes: &[u8]) -> u32 {
    seeded_checksum(0, bytes)
}

/// Returns the CRC-32 of `bytes`, starting from `seed`.
fn seeded_checksum(seed: u32, bytes: &[u8]) -> u32 {
    let mut hasher = Hasher::new_with_initial(seed);
    hasher.update(bytes);
    hasher.finalize()
}

/// Converts an offset or length to the `u32` that is stored on disk. The value always fits, because
/// a segment never grows beyond `u32::MAX` bytes.
pub(super) fn to_u32(value: usize) -> u32 {
    u32::try_from(value).unwrap_or(u32::MAX)
}

/// Converts a stored offset or length to `usize`, which has at least 32 bits on every platform that
/// openraft supports.
pub(super) fn to_usize(value: u32) -> usize {
    usize::try_from(value).unwrap_or(usize::MAX)
}
