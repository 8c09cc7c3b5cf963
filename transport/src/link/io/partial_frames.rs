//! Limits the bytes buffered for incomplete frames across all streams of a link.
//!
//! Bytes that have been read from a stream no longer count against the link's flow control window.
//! Without a separate limit, a peer could leave a large incomplete frame on every stream.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::sync::Notify;

use crate::limits::UNFINISHED_BYTES_MAX;

/// The total bytes of incomplete frames on one link.
#[derive(Debug, Default)]
pub(crate) struct PartialFrames {
    bytes: AtomicUsize,
    exceeded: Notify,
}

impl PartialFrames {
    /// Waits until the link has buffered more bytes of incomplete frames than a correct peer can
    /// have in flight.
    ///
    /// This method is cancel safe.
    pub(crate) async fn too_much(&self) {
        self.exceeded.notified().await;
    }
}

/// Tracks the bytes that one stream has buffered for an incomplete frame. The bytes count towards
/// the link's total until this value is dropped.
#[derive(Debug)]
pub(crate) struct PartialFrame {
    link: Arc<PartialFrames>,
    bytes: usize,
}

impl PartialFrame {
    /// Creates a tracker for a stream of the given link, starting with no buffered bytes.
    pub(crate) fn new(link: &Arc<PartialFrames>) -> Self {
        Self {
            link: Arc::clone(link),
            bytes: 0,
        }
    }

    /// Sets the number of bytes that this stream has buffered for an incomplete frame.
    pub(crate) fn set(&mut self, bytes: usize) {
        // Fast path: nearly all frames arrive complete.
        if bytes == self.bytes {
            return;
        }

        // Wrapping arithmetic lets one addition handle decreases as well.
        let change = bytes.wrapping_sub(self.bytes);
        let before = self.link.bytes.fetch_add(change, Ordering::Relaxed);
        self.bytes = bytes;
        // Protocol rule L9: a correct peer has less than this in flight across all lanes.
        if before.wrapping_add(change) > UNFINISHED_BYTES_MAX {
            self.link.exceeded.notify_one();
        }
    }
}

impl Drop for PartialFrame {
    fn drop(&mut self) {
        self.set(0);
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn streams_share_one_limit_and_release_their_bytes_on_drop() {
        let link = Arc::new(PartialFrames::default());
        let mut first = PartialFrame::new(&link);
        let mut second = PartialFrame::new(&link);
        first.set(UNFINISHED_BYTES_MAX);
        first.set(UNFINISHED_BYTES_MAX - 5);
        second.set(5);
        assert!(link.too_much().now_or_never().is_none(), "at the limit");
        drop(first);
        second.set(UNFINISHED_BYTES_MAX);
        assert!(
            link.too_much().now_or_never().is_none(),
            "the first stream was released"
        );
        second.set(UNFINISHED_BYTES_MAX + 1);
        assert!(link.too_much().now_or_never().is_some(), "above the limit");
        drop(second);
        assert_eq!(link.bytes.load(Ordering::Relaxed), 0);
    }
}
