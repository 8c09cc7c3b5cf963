//! A stub for `VarInt`, the only quinn type that the transport's pure modules use, for close codes.

/// A QUIC variable-length integer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VarInt(u32);

impl VarInt {
    /// Wraps `number`.
    pub const fn from_u32(number: u32) -> Self {
        Self(number)
    }

    /// Returns the integer's value.
    pub const fn into_inner(self) -> u64 {
        self.0 as u64
    }
}
