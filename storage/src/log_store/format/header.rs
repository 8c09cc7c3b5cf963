//! The segment header, which identifies the file, its format version and the preceding segments.

use bytes::{Buf as _, BufMut as _};

use super::{CHECKSUM_BYTES, checksum};

/// The size of a header in bytes.
pub(crate) const HEADER_BYTES: usize = 36;
/// The format version that this release writes, which is also the newest that it reads.
pub(crate) const VERSION: u32 = 1;
const MAGIC: [u8; 8] = *b"QUICRLOG";

/// The decoded header of a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Header {
    /// The segment number, which matches the file name. Numbers start at 1.
    pub(crate) number: u32,
    /// The number of the oldest segment that is still needed. Earlier segments may or may not
    /// exist.
    pub(crate) oldest: u32,
    /// The offset at which the previous segment's records end. Any bytes after it are ignored.
    pub(crate) previous_end: u32,
    /// The end offset of the records that were written and synced together with this header.
    pub(crate) opening_end: u32,
    /// A random value that seeds the checksums of the segment's records.
    pub(crate) salt: u32,
}

/// The reason why a header could not be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NoHeader {
    /// The header has a newer format version than this release can read. Holds that version.
    Newer(u32),
    Damaged,
}

impl Header {
    pub(crate) fn bytes(&self) -> Vec<u8> {
        let mut bytes = MAGIC.to_vec();
        bytes.put_u32_le(VERSION);
        bytes.put_u32_le(self.number);
        bytes.put_u32_le(self.oldest);
        bytes.put_u32_le(self.previous_end);
        bytes.put_u32_le(self.opening_end);
        bytes.put_u32_le(self.salt);
        bytes.put_u32_le(checksum(&bytes));
        bytes
    }

    /// Decodes the header at the start of `bytes`.
    pub(crate) fn read(bytes: &[u8]) -> Result<Self, NoHeader> {
        let bytes = bytes.get(..HEADER_BYTES).ok_or(NoHeader::Damaged)?;
        let mut fields = bytes.strip_prefix(&MAGIC).ok_or(NoHeader::Damaged)?;
        // Check the version first, because a newer format may put the checksum elsewhere.
        let version = fields.get_u32_le();
        if version > VERSION {
            return Err(NoHeader::Newer(version));
        }
        let header = Self {
            number: fields.get_u32_le(),
            oldest: fields.get_u32_le(),
            previous_end: fields.get_u32_le(),
            opening_end: fields.get_u32_le(),
            salt: fields.get_u32_le(),
        };
        let stored_checksum = fields.get_u32_le();
        let is_intact = stored_checksum == checksum(&bytes[..HEADER_BYTES - CHECKSUM_BYTES]);
        if version == VERSION && is_intact {
            Ok(header)
        } else {
            Err(NoHeader::Damaged)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEADER: Header = Header {
        number: 3,
        oldest: 2,
        previous_end: 700,
        opening_end: 90,
        salt: 0xdead_beef,
    };

    #[test]
    fn header_round_trips_and_detects_corruption() {
        let bytes = HEADER.bytes();
        assert_eq!(Header::read(&bytes), Ok(HEADER));
        for place in 0..HEADER_BYTES {
            let mut changed = bytes.clone();
            changed[place] ^= 1;
            assert!(Header::read(&changed).is_err(), "{place}");
            assert_eq!(Header::read(&bytes[..place]), Err(NoHeader::Damaged));
        }
    }

    #[test]
    fn newer_version_is_reported() {
        let mut bytes = HEADER.bytes();
        bytes[8] = 2;
        assert_eq!(Header::read(&bytes), Err(NoHeader::Newer(2)));
    }
}
