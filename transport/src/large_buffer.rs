//! Allocates large, short-lived buffers so that their memory returns to the operating system.
//!
//! glibc gives a large allocation its own memory mapping, and unmaps it when it is freed. But after
//! freeing such an allocation of up to 32 MiB, glibc serves that size from its heap instead, and
//! retains up to twice that much free memory for each thread. A large buffer therefore gets a
//! capacity above 32 MiB. The pages that it does not use take no memory.

use std::io::{self, Write};
use std::ops::Deref;

/// The size above which a buffer counts as large.
const LARGE_BYTES: usize = 4 << 20;

/// The smallest capacity of a large buffer.
const MAPPED_BYTES: usize = 33 << 20;

/// Returns the capacity to allocate for a buffer of `size` bytes.
const fn capacity_for(size: usize) -> usize {
    if size > LARGE_BYTES && size < MAPPED_BYTES {
        MAPPED_BYTES
    } else {
        size
    }
}

/// Returns `size` zero bytes.
pub fn zeroed(size: usize) -> Vec<u8> {
    let mut bytes = vec![0; capacity_for(size)];
    bytes.truncate(size);
    bytes
}

/// A buffer that grows as it is written.
#[derive(Debug, Default)]
pub struct LargeBuffer(Vec<u8>);

impl LargeBuffer {
    /// Returns the bytes that have been written.
    pub fn into_vec(self) -> Vec<u8> {
        self.0
    }

    #[cold]
    fn grow(&mut self, additional: usize) {
        let needed = self.0.len() + additional;
        let size = needed.max(2 * self.0.capacity());
        if size <= LARGE_BYTES || self.0.capacity() >= MAPPED_BYTES {
            self.0.reserve(additional);
            return;
        }

        // Copy into a new buffer, because a reallocation might extend the old buffer in place
        // instead of giving it its own mapping.
        let mut mapped = Vec::with_capacity(capacity_for(size));
        mapped.extend_from_slice(&self.0);
        self.0 = mapped;
    }
}

impl Deref for LargeBuffer {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.0
    }
}

impl Write for LargeBuffer {
    #[inline]
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.write_all(bytes)?;
        Ok(bytes.len())
    }

    #[inline]
    fn write_all(&mut self, bytes: &[u8]) -> io::Result<()> {
        if self.0.capacity() - self.0.len() < bytes.len() {
            self.grow(bytes.len());
        }
        self.0.extend_from_slice(bytes);
        Ok(())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn growing_buffer_keeps_its_bytes_and_skips_the_sizes_that_glibc_would_keep() {
        let mut buffer = LargeBuffer::default();
        let chunk = (0..=250).collect::<Vec<u8>>().repeat(999);
        while buffer.len() <= MAPPED_BYTES {
            buffer.write_all(&chunk).unwrap();
            assert!(!(LARGE_BYTES + 1..MAPPED_BYTES).contains(&buffer.0.capacity()));
        }
        assert!(buffer.chunks(chunk.len()).all(|written| written == chunk));
    }

    #[test]
    fn only_a_large_zeroed_buffer_has_spare_capacity() {
        assert_eq!(zeroed(LARGE_BYTES).capacity(), LARGE_BYTES);
        let large = zeroed(LARGE_BYTES + 1);
        assert_eq!(
            (large.len(), large.capacity()),
            (LARGE_BYTES + 1, MAPPED_BYTES)
        );
    }
}
