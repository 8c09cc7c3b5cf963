//! Encodes application values of any size, such as the state of a state machine.

mod known;
mod owner;
mod unread;
mod unwritten;

use std::marker::PhantomData;
use std::{fmt, io};

use bytes::Bytes;
use rmp_serde::config::BytesMode;
use serde::Serialize;
use serde::de::DeserializeOwned;

pub use self::unwritten::decode_written;
use super::digest::{digest, has_digest};
use super::{ignored, named};
use crate::large_buffer::LargeBuffer;
use crate::raft_common::codec::CodecError;
use crate::raft_limits::SERIALIZE_DEPTH_MAX;

/// A value of any size that has been encoded as MessagePack with field names, but not verified yet.
///
/// Verification takes several times as long as encoding. It is a separate step so that it can run
/// after the caller has released its lock on the value.
pub struct LargeValue<T> {
    bytes: LargeBuffer,
    digest: u64,
    value: PhantomData<fn() -> T>,
}

impl<T> fmt::Debug for LargeValue<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "LargeValue({} bytes)", self.bytes.len())
    }
}

impl<T: Serialize + DeserializeOwned> LargeValue<T> {
    /// Encodes `value`.
    ///
    /// # Errors
    ///
    /// Returns [`CodecError::Encode`] if serialization fails, and [`CodecError::TooDeep`] if it
    /// could overflow the stack.
    pub fn encode(value: &T) -> Result<Self, CodecError> {
        let digest = digest(value, SERIALIZE_DEPTH_MAX).map_err(named::with_depth_limit)?;
        Ok(Self {
            bytes: encode(value)?,
            digest,
            value: PhantomData,
        })
    }

    /// Returns the bytes, which must not be relied on until they are [verified](Self::verify). This
    /// function is public only so that Quicraft's other crates can use it.
    pub fn unverified(&self) -> &[u8] {
        &self.bytes
    }

    /// Checks that the bytes decode to the original value, and returns them.
    ///
    /// # Errors
    ///
    /// Returns [`CodecError::Misread`] if they do not. For example, `Some(None)` decodes as `None`.
    /// Returns [`CodecError::TooDeep`] if the value is nested more than 136 levels deep.
    pub fn verify(self) -> Result<Bytes, CodecError> {
        self.verify_with(Self::decode)
    }

    /// Works like [`Self::verify`], but also refuses to lose a field that `T` reads and never writes,
    /// unless `may_ignore` returns `true` for the field's name. This function is public only so that
    /// Quicraft's other crates can use it.
    #[doc(hidden)]
    pub fn verify_all(self, may_ignore: fn(&str) -> bool) -> Result<Bytes, CodecError> {
        let mut all_written = Ok(());
        let bytes = self.verify_with(|bytes| {
            let (value, unread) = unread::decode(bytes)?;
            all_written = unwritten::check(&value, unread, may_ignore);
            Ok(value)
        })?;
        all_written.map(|()| bytes)
    }

    /// Works like [`Self::verify`] for a value that will be decoded by `decode`. This function is
    /// public only so that Quicraft's other crates can use it.
    #[doc(hidden)]
    pub fn verify_with(
        self,
        decode: impl FnOnce(&[u8]) -> Result<T, CodecError>,
    ) -> Result<Bytes, CodecError> {
        let reason = match decode(&self.bytes) {
            Ok(value) if has_digest(&value, self.digest) => {
                return Ok(self.bytes.into_vec().into());
            }
            Ok(_) => "it decodes to a different value".to_owned(),
            Err(error) if named::is_too_deep(&error) => return Err(named::TOO_DEEP),
            Err(error) => error.in_full(),
        };
        let reason = format!("{reason}; use a type that round-trips through serde_json");
        Err(CodecError::Misread { reason })
    }

    /// Decodes the result of [`LargeValue::verify`].
    ///
    /// # Errors
    ///
    /// Returns [`CodecError::Decode`] if `bytes` is not a valid encoding of `T`.
    pub fn decode(bytes: &[u8]) -> Result<T, CodecError> {
        named::decode(bytes)
    }

    /// Decodes like [`LargeValue::decode`], but refuses to lose data in a field that `T` does not
    /// have, unless `may_ignore` returns `true` for the field's name. A field that is zero,
    /// `false`, `None` or empty has no data.
    ///
    /// The check encodes the value again. If the result differs from `bytes`, the check needs memory
    /// for that result.
    ///
    /// # Errors
    ///
    /// Returns [`CodecError::IgnoredField`] if data would be lost, and otherwise the errors of
    /// [`LargeValue::decode`].
    pub fn decode_all(bytes: &[u8], may_ignore: fn(&str) -> bool) -> Result<T, CodecError> {
        let value = Self::decode(bytes)?;
        if !encodes_to(&value, bytes) {
            ignored::check(bytes, &encode(&value)?, may_ignore)?;
        }
        Ok(value)
    }
}

fn encode<T: Serialize>(value: &T) -> Result<LargeBuffer, CodecError> {
    let mut bytes = LargeBuffer::default();
    named::write(value, BytesMode::Normal, &mut bytes)?;
    Ok(bytes)
}

/// Returns whether `value` encodes to exactly `bytes`. It stops at the first difference.
fn encodes_to<T: Serialize>(value: &T, bytes: &[u8]) -> bool {
    let mut expected = Expected(bytes);
    named::write(value, BytesMode::Normal, &mut expected).is_ok() && expected.0.is_empty()
}

/// A writer that stores nothing, and fails unless it receives these bytes.
struct Expected<'a>(&'a [u8]);

impl io::Write for Expected<'_> {
    #[inline]
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.write_all(bytes)?;
        Ok(bytes.len())
    }

    #[inline]
    fn write_all(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.0 = self
            .0
            .strip_prefix(bytes)
            .ok_or(io::ErrorKind::InvalidData)?;
        Ok(())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft_limits::CODEC_INPUT_BYTES_MAX;

    #[test]
    fn value_above_the_limit_for_messages_round_trips() {
        let value = "x".repeat(CODEC_INPUT_BYTES_MAX + 1);
        let bytes = LargeValue::encode(&value).unwrap().verify().unwrap();
        assert!(LargeValue::<String>::decode(&bytes).unwrap() == value);
    }

    #[test]
    fn value_that_decodes_differently_is_refused() {
        let verified = LargeValue::encode(&Some(None::<u8>)).unwrap().verify();
        assert!(matches!(verified, Err(CodecError::Misread { .. })));
    }
}
