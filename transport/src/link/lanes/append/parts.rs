//! Append requests that are too large for one frame (protocol rule L13).
//!
//! Such a request is sent as small `Part` frames, and ends with a `Call` frame. The request
//! acquires the lane's budget for only a few parts at a time (a [turn](Turns)), and each part
//! releases its share once the peer has read it. Other groups therefore never wait for the whole
//! request. A second budget limits the requests that the peer has to hold in memory.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

use crate::limits::FRAME_BODY_BYTES_MAX;
use crate::link::io::budget::BudgetShare;
use crate::lock::lock;
use crate::{Refusal, RefusalCode};

/// Returns the time, in addition to `stall_limit`, that a peer gets to decode and store a request of
/// `size` bytes. The peer cannot report progress during that work.
pub(super) fn extra_time(size: usize, stall_limit: Duration) -> Duration {
    let frames = u32::try_from(size / FRAME_BODY_BYTES_MAX).unwrap_or(u32::MAX);
    stall_limit.saturating_mul(frames)
}

/// How long the size of the latest competing request is used as the size of a turn.
const TURN_MEMORY: Duration = Duration::from_secs(5);

/// Decides how many parts a large request sends in one turn. A request gets one turn each time that
/// it reaches the front of the queue for the lane's budget.
///
/// The queue serves requests in order, whatever their size. Sending one part per turn would delay
/// small requests the least. However, the large request would then get a tiny share of the link
/// when it competes with requests of several megabytes. A turn is therefore as large as the
/// requests that it competes with.
#[derive(Debug, Default)]
pub(crate) struct Turns {
    /// The latest turn of a request that was sent in one frame, but is larger than a part.
    latest: Mutex<Option<Turn>>,
}

#[derive(Clone, Copy, Debug)]
struct Turn {
    bytes: usize,
    at: Instant,
}

impl Turns {
    /// Records that a request of `bytes` bytes has had its turn.
    pub(super) fn record(&self, bytes: usize) {
        let at = Instant::now();
        *lock(&self.latest) = Some(Turn { bytes, at });
    }

    /// Returns the number of parts in the next turn of a request that has `bytes_left` bytes left.
    pub(super) fn parts(&self, part_bytes: usize, bytes_left: usize) -> usize {
        let bytes = match *lock(&self.latest) {
            Some(turn) if turn.at.elapsed() < TURN_MEMORY => turn.bytes.min(FRAME_BODY_BYTES_MAX),
            _ => part_bytes,
        };
        bytes.min(bytes_left).div_ceil(part_bytes)
    }
}

/// A part's shares of its stream's budget and of the lane's budget.
type Shares = [Option<BudgetShare>; 2];

/// The budgets that the sender holds for one large request.
#[derive(Debug)]
pub(super) struct SentParts {
    pub(super) size: usize,
    /// The request's share of the link's budget for large requests.
    _share: BudgetShare,
    unread: Mutex<Unread>,
}

#[derive(Debug, Default)]
struct Unread {
    parts: VecDeque<UnreadPart>,
    has_last: bool,
}

#[derive(Debug)]
struct UnreadPart {
    /// The offset in the stream at which the part ends.
    end: u64,
    _shares: Shares,
}

impl SentParts {
    pub(super) fn new(size: usize, share: BudgetShare) -> Self {
        Self {
            size,
            _share: share,
            unread: Mutex::default(),
        }
    }

    /// Holds `shares` until the peer has read the stream up to the offset `end`.
    pub(super) fn push(&self, end: u64, shares: Shares, is_last: bool) {
        let mut unread = lock(&self.unread);
        debug_assert!(!unread.has_last, "no part follows the last one");
        debug_assert!(
            unread.parts.back().is_none_or(|part| part.end < end),
            "parts are ordered by offset"
        );
        unread.parts.push_back(UnreadPart {
            end,
            _shares: shares,
        });
        unread.has_last = is_last;
    }

    /// Releases the parts up to the offset `taken`. Returns whether that included the last part.
    pub(super) fn release(&self, taken: u64) -> bool {
        let mut unread = lock(&self.unread);
        let count = unread.parts.partition_point(|part| part.end <= taken);
        unread.parts.drain(..count);
        let is_request_read = unread.has_last && unread.parts.is_empty();
        count > 0 && is_request_read
    }
}

/// The parts of one request that have arrived. Memory is allocated only as the parts arrive.
#[derive(Debug, Default)]
pub(super) struct ReceivedParts {
    body: BytesMut,
    permit: Option<OwnedSemaphorePermit>,
}

impl ReceivedParts {
    /// Returns whether any part has arrived.
    pub(super) const fn has_begun(&self) -> bool {
        self.permit.is_some()
    }

    /// Appends `part`, and counts it in `limit`, which all streams of the link share.
    pub(super) fn push(&mut self, part: &[u8], limit: &Arc<Semaphore>) -> Result<(), Refusal> {
        let bytes = u32::try_from(part.len()).unwrap_or(u32::MAX);
        // A correct peer exceeds the limit only if it has just abandoned another stream. Refuse
        // with `Busy`, so that the peer may retry.
        let Ok(permit) = Arc::clone(limit).try_acquire_many_owned(bytes) else {
            let text = "the large requests on this link exceed replicated_entry_bytes_max";
            return Err(Refusal::new(RefusalCode::Busy, text));
        };

        match &mut self.permit {
            Some(held) => held.merge(permit),
            None => self.permit = Some(permit),
        }
        self.body.extend_from_slice(part);
        Ok(())
    }

    /// Returns the request, and the permit to hold until it has been answered.
    pub(super) fn finish(self) -> (Bytes, Option<OwnedSemaphorePermit>) {
        (self.body.freeze(), self.permit)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::link::io::budget::Budget;

    #[test]
    fn sent_parts_return_their_budget_as_the_peer_reads_them() {
        let (budget, whole) = (Budget::new(100), Budget::new(100));
        let parts = SentParts::new(30, whole.try_take(30).unwrap());
        let push = |end, is_last| {
            parts.push(end, [5, 5].map(|bytes| budget.try_take(bytes)), is_last);
        };
        push(10, false);
        assert_eq!((parts.release(9), budget.left()), (false, 90));
        assert_eq!((parts.release(10), budget.left()), (false, 100));
        push(20, false);
        push(30, true);
        assert_eq!((parts.release(29), budget.left()), (false, 90));
        assert_eq!((parts.release(30), budget.left()), (true, 100));
        assert_eq!((parts.release(31), whole.left()), (false, 70));
    }

    #[tokio::test(start_paused = true)]
    async fn turn_is_as_large_as_the_recent_requests_of_other_groups() {
        let turns = Turns::default();
        assert_eq!(turns.parts(10, 1_000), 1);
        turns.record(95);
        assert_eq!(turns.parts(10, 1_000), 10);
        assert_eq!(turns.parts(10, 21), 3);
        tokio::time::advance(TURN_MEMORY).await;
        assert_eq!(turns.parts(10, 1_000), 1);
    }

    #[test]
    fn streams_share_the_limit_until_their_requests_are_answered() {
        let limit = Arc::new(Semaphore::new(10));
        let [mut first, mut second] = [(); 2].map(|()| ReceivedParts::default());
        first.push(b"abc", &limit).unwrap();
        second.push(b"1234", &limit).unwrap();
        first.push(b"def", &limit).unwrap();
        let (body, permit) = first.finish();
        assert_eq!(body, "abcdef");
        let refusal = second.push(b"5", &limit).unwrap_err();
        assert_eq!(refusal.code, RefusalCode::Busy);
        drop(permit);
        second.push(b"567890", &limit).unwrap();
    }
}
