//! A position in the log, in the form in which the watermark file stores it.

use bytes::{Buf as _, BufMut as _};

use super::{CHECKSUM_BYTES, checksum};

/// The size of an encoded position in bytes.
pub(crate) const POSITION_BYTES: usize = 12;

/// An offset in a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Position {
    pub(crate) segment: u32,
    pub(crate) offset: u32,
}

impl Position {
    /// The start of the first segment, which every log has reached.
    pub(crate) const START: Self = Self {
        segment: 1,
        offset: 0,
    };

    pub(crate) fn bytes(self) -> [u8; POSITION_BYTES] {
        let mut bytes = [0; POSITION_BYTES];
        let (fields, mut trailer) = bytes.split_at_mut(POSITION_BYTES - CHECKSUM_BYTES);
        let mut rest = &mut *fields;
        rest.put_u32_le(self.segment);
        rest.put_u32_le(self.offset);
        trailer.put_u32_le(checksum(fields));
        bytes
    }

    /// Decodes a position, or returns `None` if its checksum is wrong.
    pub(crate) fn read(bytes: [u8; POSITION_BYTES]) -> Option<Self> {
        let mut fields = bytes.as_slice();
        let position = Self {
            segment: fields.get_u32_le(),
            offset: fields.get_u32_le(),
        };
        // Encoding the position again computes the checksum that `bytes` must have.
        if position.bytes() != bytes {
            return None;
        }
        Some(position)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const POSITION: Position = Position {
        segment: 3,
        offset: 700,
    };

    /// Later releases must be able to read these exact bytes.
    #[test]
    fn position_encoding_is_stable() {
        let bytes = [3, 0, 0, 0, 188, 2, 0, 0, 198, 253, 141, 191];
        assert_eq!(POSITION.bytes(), bytes);
        assert_eq!(Position::read(bytes), Some(POSITION));
    }

    #[test]
    fn changed_or_zeroed_bytes_are_not_a_position() {
        assert_eq!(Position::read([0; POSITION_BYTES]), None);
        for place in 0..POSITION_BYTES {
            let mut changed = POSITION.bytes();
            changed[place] ^= 1;
            assert_eq!(Position::read(changed), None, "{place}");
        }
    }
}
