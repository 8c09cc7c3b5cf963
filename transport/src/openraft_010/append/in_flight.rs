//! Tracks the append frames that are waiting for a response.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use openraft::RaftTypeConfig;
use openraft::type_config::alias::LogIdOf;

use crate::lock::lock;
use crate::openraft_010::wire::AppendFrame;

/// Describes an append frame that has been sent. When the response arrives, it is validated against
/// the log range recorded here.
pub(super) struct SentFrame<C: RaftTypeConfig> {
    pub(super) prev: Option<LogIdOf<C>>,
    pub(super) last: Option<LogIdOf<C>>,
    /// Whether this is the last of the frames into which an openraft request was split. Only the
    /// acknowledgement of the last frame is passed to openraft.
    pub(super) closes: bool,
}

impl<C: RaftTypeConfig> SentFrame<C> {
    pub(super) fn has_entries(&self) -> bool {
        self.prev != self.last
    }
}

/// The append frames that are waiting for a response, oldest first.
///
/// The queue holds at most as many frames as the append stream allows in flight, plus one frame
/// that is waiting to be sent. The lock is never held across an await.
pub(super) struct InFlight<C: RaftTypeConfig>(Mutex<Frames<C>>);

struct Frames<C: RaftTypeConfig> {
    frames: VecDeque<SentFrame<C>>,
    /// How long commit updates may be delayed, according to the peer's latest response.
    commit_delay: Duration,
    /// Whether the peer was a spare follower at its last acknowledgement.
    is_spare: bool,
}

impl<C: RaftTypeConfig> InFlight<C> {
    pub(super) const fn new() -> Self {
        Self(Mutex::new(Frames {
            frames: VecDeque::new(),
            commit_delay: Duration::ZERO,
            is_spare: false,
        }))
    }

    pub(super) fn push(&self, frame: &AppendFrame<C>) {
        let sent = SentFrame {
            prev: frame.prev.clone(),
            last: frame.last.clone(),
            closes: frame.closes,
        };
        self.lock().frames.push_back(sent);
    }

    /// Removes the most recently added frame. Call this if that frame could not be sent.
    pub(super) fn forget_last(&self) {
        drop(self.lock().frames.pop_back());
    }

    /// Removes and returns the oldest frame, whose response has just arrived.
    pub(super) fn pop(&self) -> Option<SentFrame<C>> {
        self.lock().frames.pop_front()
    }

    /// Records how long a response allows commit updates to be delayed.
    pub(super) fn set_commit_delay(&self, delay: Duration) {
        self.lock().commit_delay = delay;
    }

    pub(super) fn set_spare(&self, is_spare: bool) {
        self.lock().is_spare = is_spare;
    }

    /// Returns whether the peer is a [spare](super::deferral) follower.
    pub(super) fn is_spare(&self) -> bool {
        self.lock().is_spare
    }

    /// Returns the log index of the first entry in the oldest frame that is waiting for a response.
    /// Returns `None` if there is no such frame or the frame has no entries.
    pub(super) fn next_entry(&self) -> Option<u64> {
        let state = self.lock();
        let sent = state.frames.front().filter(|sent| sent.has_entries())?;
        match &sent.prev {
            Some(prev) => Some(prev.index() + 1),
            // The frame starts at the beginning of the log.
            None => Some(0),
        }
    }

    /// Returns how long the peer currently allows commit updates to be delayed.
    pub(super) fn commit_delay(&self) -> Duration {
        self.lock().commit_delay
    }

    /// Returns the log index of the last entry in the newest frame that is waiting for a response.
    /// Returns `None` if there is no such frame or the frame has no entries.
    pub(super) fn last_entry(&self) -> Option<u64> {
        let state = self.lock();
        let sent = state.frames.back().filter(|sent| sent.has_entries())?;
        sent.last.as_ref().map(|last| last.index())
    }

    pub(super) fn is_empty(&self) -> bool {
        self.lock().frames.is_empty()
    }

    fn lock(&self) -> MutexGuard<'_, Frames<C>> {
        lock(&self.0)
    }
}
