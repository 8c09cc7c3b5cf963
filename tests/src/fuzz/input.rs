//! Reads choices from fuzzer input, so that any truncated or mutated input is still a valid
//! sequence of events.

/// The unread part of an input.
#[derive(Debug)]
pub(super) struct Input<'a>(&'a [u8]);

impl<'a> Input<'a> {
    pub(super) const fn new(bytes: &'a [u8]) -> Self {
        Self(bytes)
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the next byte, or 0 once the input is exhausted.
    pub(super) fn byte(&mut self) -> u8 {
        let Some((&first, rest)) = self.0.split_first() else {
            return 0;
        };
        self.0 = rest;
        first
    }

    /// Returns the next byte modulo `count`.
    pub(super) fn below(&mut self, count: u8) -> u8 {
        self.byte() % count
    }

    pub(super) fn chance(&mut self) -> bool {
        self.byte() & 1 == 1
    }

    /// Returns a counter as a peer might send it: usually small, but sometimes close to `u64::MAX`,
    /// which only a hostile peer would send.
    pub(super) fn count(&mut self) -> u64 {
        match self.byte() {
            small @ 0..0xf0 => u64::from(small & 15),
            large => u64::MAX - u64::from(large & 15),
        }
    }

    /// Returns a dial generation in the range that a handshake message can carry.
    pub(super) fn generation(&mut self) -> u64 {
        self.count() & !(1 << 63)
    }
}
