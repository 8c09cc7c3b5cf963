//! Certificate serial numbers and their text form.

use std::fmt;
use std::str::FromStr;

use thiserror::Error;

/// The serial number of a certificate.
///
/// The text form matches `openssl x509 -serial`: upper-case hexadecimal with two digits per byte.
/// `FromStr` also accepts lower case, and colons between the bytes.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Serial(Vec<u8>);

impl Serial {
    /// The maximum length of a serial number in bytes (RFC 5280, section 4.1.2.2).
    pub const MAX_BYTES: usize = 20;

    /// Creates a serial number from the content bytes of a DER integer.
    ///
    /// The bytes are big-endian, with a leading zero byte if the top bit is set. Leading zeros are
    /// stripped.
    #[doc(hidden)]
    pub fn from_der(content: &[u8]) -> Self {
        let zeros = content.iter().take_while(|byte| **byte == 0).count();
        Self(content[zeros..].to_vec())
    }

    /// Returns the big-endian bytes without leading zeros. The slice is empty for 0.
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }
}

/// The error returned when a string is not a valid [`Serial`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Error)]
#[error("a serial number is 1 to 20 bytes in hexadecimal, such as 4A00C3 or 4a:00:c3")]
#[non_exhaustive]
pub struct InvalidSerial;

impl FromStr for Serial {
    type Err = InvalidSerial;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let digits_max = 2 * Self::MAX_BYTES;
        let digits: Vec<u32> = text
            .chars()
            .filter(|character| *character != ':')
            // Stop early, so that an overlong input costs no more than the longest valid number.
            .take(digits_max + 1)
            .map(|character| character.to_digit(16))
            .collect::<Option<_>>()
            .ok_or(InvalidSerial)?;
        let has_half_byte = digits.len() % 2 == 1;
        if digits.is_empty() || digits.len() > digits_max || has_half_byte {
            return Err(InvalidSerial);
        }

        let bytes: Vec<u8> = digits
            .chunks_exact(2)
            .map(|pair| u8::try_from((pair[0] << 4) | pair[1]))
            .collect::<Result<_, _>>()
            .map_err(|_| InvalidSerial)?;
        Ok(Self::from_der(&bytes))
    }
}

impl fmt::Display for Serial {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0.is_empty() {
            return f.write_str("00");
        }
        for byte in &self.0 {
            write!(f, "{byte:02X}")?;
        }
        Ok(())
    }
}

impl fmt::Debug for Serial {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Serial({self})")
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn text_form_matches_openssl() {
        let serial = Serial::from_der(&[0, 0x8a, 0, 0xc3]);
        assert_eq!(serial.to_string(), "8A00C3");
        assert_eq!("8a:00:c3".parse(), Ok(serial));
        assert_eq!(Serial::from_der(&[0]).to_string(), "00");
    }

    #[test]
    fn malformed_serials_are_refused() {
        for text in ["", ":", "1", "abc", "zz", "0x10", "+1", " 10"] {
            assert_eq!(text.parse::<Serial>(), Err(InvalidSerial), "{text:?}");
        }
        assert!("7F".repeat(20).parse::<Serial>().is_ok());
        assert_eq!("7F".repeat(21).parse::<Serial>(), Err(InvalidSerial));
    }

    proptest! {
        #[test]
        fn serial_round_trips_through_text(bytes in prop::collection::vec(any::<u8>(), 1..=20)) {
            let serial = Serial::from_der(&bytes);
            prop_assert_eq!(serial.to_string().parse(), Ok(serial));
        }
    }
}
