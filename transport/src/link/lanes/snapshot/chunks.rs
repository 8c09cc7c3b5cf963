//! A pool of chunk buffers for a transfer. A buffer is reused once the peer has acknowledged its
//! contents, because allocating one per chunk would take about a twelfth of a transfer's CPU time.

use std::collections::VecDeque;

use bytes::{Bytes, BytesMut};

/// A pool of the chunks that have been written to a stream, oldest first, kept so that their
/// buffers can be reused. The pool never holds more chunks than were in flight at the same time.
#[derive(Debug, Default)]
pub(crate) struct Chunks(VecDeque<Bytes>);

impl Chunks {
    /// Returns a buffer with a capacity of at least `bytes`. A reused buffer still has its old
    /// contents.
    pub(crate) fn room(&mut self, bytes: usize) -> BytesMut {
        match self.0.pop_front().map(Bytes::try_into_mut) {
            Some(Ok(acknowledged)) if acknowledged.capacity() >= bytes => return acknowledged,
            Some(Err(in_flight)) => self.0.push_front(in_flight),
            _ => {}
        }
        BytesMut::with_capacity(bytes)
    }

    /// Records that `chunk` is in flight, so that its buffer can be reused later.
    pub(crate) fn sent(&mut self, chunk: &Bytes) {
        self.0.push_back(chunk.clone());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buffer_is_reused_once_no_other_reference_remains() {
        let mut chunks = Chunks::default();
        let mut next = |bytes: usize| {
            let mut room = chunks.room(bytes);
            assert!(room.capacity() >= bytes);
            room.resize(bytes, 7);
            let chunk = room.freeze();
            chunks.sent(&chunk);
            chunk
        };
        let (first, second) = (next(1_000), next(1_000));
        let place = first.as_ptr();
        assert_ne!(second.as_ptr(), place);
        drop(first);
        assert_eq!(next(900).as_ptr(), place);
        // The second chunk is still in flight, so neither it nor later buffers are reused.
        assert_ne!(next(900).as_ptr(), second.as_ptr());
        drop(second);
        assert_eq!(next(2_000).len(), 2_000);
    }
}
