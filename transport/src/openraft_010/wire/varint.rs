//! LEB128 variable-length integers, as used in heartbeat frames.
//!
//! Each byte holds seven bits, least significant first, and the top bit is set in all but the last
//! byte. Overlong encodings are rejected, so equal messages have equal bytes.

use bytes::{BufMut, BytesMut};

use crate::raft_common::wire::WireError;

/// Maximum size in bytes of an encoded integer.
pub(crate) const VARINT_BYTES_MAX: usize = 10;

/// Appends `number` as a varint.
pub(crate) fn put(into: &mut BytesMut, mut number: u64) {
    while number >= 0x80 {
        into.put_u8((number & 0x7f) as u8 | 0x80);
        number >>= 7;
    }
    into.put_u8((number & 0x7f) as u8);
}

/// Returns the encoded size of `number` in bytes.
pub(crate) const fn length(number: u64) -> usize {
    // Zero also takes one byte.
    let significant_bits = u64::BITS - (number | 1).leading_zeros();
    (significant_bits as usize).div_ceil(7)
}

/// Reads a varint from the front of `bytes`.
pub(crate) fn take(bytes: &mut &[u8]) -> Result<u64, WireError> {
    let mut number = 0_u64;
    for (index, byte) in bytes.iter().enumerate().take(VARINT_BYTES_MAX) {
        let bits = u64::from(byte & 0x7f);
        let shift = 7 * index;
        let shifted = bits << shift;
        let has_lost_bits = (shifted >> shift) != bits;
        if has_lost_bits {
            return Err(WireError::Malformed("varint exceeds 64 bits"));
        }
        number |= shifted;

        let is_last = byte & 0x80 == 0;
        if is_last {
            if *byte == 0 && index > 0 {
                return Err(WireError::Malformed("overlong varint"));
            }
            *bytes = &bytes[index + 1..];
            return Ok(number);
        }
    }
    Err(WireError::Malformed("truncated varint"))
}

/// Reads a varint from the front of `bytes`, and fails if it does not fit in `T`.
pub(crate) fn take_as<T: TryFrom<u64>>(bytes: &mut &[u8]) -> Result<T, WireError> {
    T::try_from(take(bytes)?).map_err(|_| WireError::Malformed("varint out of range"))
}

/// Reads a length-prefixed byte slice from the front of `bytes`.
pub(crate) fn take_part<'a>(bytes: &mut &'a [u8]) -> Result<&'a [u8], WireError> {
    let length: usize = take_as(bytes)?;
    let (part, rest) = bytes
        .split_at_checked(length)
        .ok_or(WireError::Malformed("truncated length-prefixed field"))?;
    *bytes = rest;
    Ok(part)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn varints_of_every_length_round_trip() {
        for bits in 0..=64 {
            let number = u64::MAX.checked_shr(64 - bits).unwrap_or(0);
            let mut bytes = BytesMut::new();
            put(&mut bytes, number);
            assert_eq!(bytes.len(), length(number), "{bits} bits");
            assert!(bytes.len() <= VARINT_BYTES_MAX);
            for end in 0..bytes.len() {
                assert!(take(&mut &bytes[..end]).is_err());
            }
            bytes.put_u8(7);
            let mut rest = &bytes[..];
            assert_eq!(take(&mut rest).unwrap(), number);
            assert_eq!(rest, [7]);
        }
    }

    #[test]
    fn overlong_and_out_of_range_varints_are_rejected() {
        let nine = [0xff; 9];
        for (bytes, fine) in [
            (vec![0], true),
            (vec![0x80, 0], false),
            (vec![0xff, 0], false),
            ([&nine[..], &[1]].concat(), true),
            ([&nine[..], &[2]].concat(), false),
            ([&nine[..], &[0x80, 0]].concat(), false),
        ] {
            assert_eq!(take(&mut &bytes[..]).is_ok(), fine, "{bytes:02x?}");
        }
        assert!(take_as::<u8>(&mut &[0xff, 1][..]).is_ok());
        assert!(take_as::<u8>(&mut &[0x80, 2][..]).is_err());
        assert!(take_part(&mut &[2, 9][..]).is_err());
        assert_eq!(take_part(&mut &[1, 9][..]).unwrap(), [9]);
    }
}
