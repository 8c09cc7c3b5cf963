//! Tracks unanswered append frames and how quickly the peer responds.
//!
//! A response must not confirm a read that began after its request was sent. openraft matches
//! responses by log ID alone, so it takes the response to a frame of entries as also acknowledging
//! a later commit update, and uses that update's timestamp.
//!
//! In that case, only the response to the commit update is passed to openraft. The earlier response
//! is passed on too if its entries are still uncommitted and the update followed within one
//! heartbeat interval, because no other node can become leader in that time.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use openraft::RaftTypeConfig;
use openraft::raft::AppendEntriesRequest;
use openraft::type_config::alias::LogIdOf;
use tokio::time::Instant;

use crate::link::lock;
use crate::openraft_010::limits::APPEND_QUICK_MAX;
use crate::openraft_010::wire::AppendFrame;

/// The log range of a sent frame, against which its response is validated.
pub(super) struct SentFrame<C: RaftTypeConfig> {
    pub(super) prev: Option<LogIdOf<C>>,
    pub(super) last: Option<LogIdOf<C>>,
    /// Whether this is the last frame of its request, so that its acknowledgement goes to openraft.
    pub(super) closes: bool,
    sent_at: Instant,
    /// The latest commit update made since this frame was sent whose `prev_log_id` equals `last`.
    announced: Option<Announced>,
}

/// A commit update, which is a request from openraft that has no entries.
#[derive(Clone, Copy)]
struct Announced {
    at: Instant,
    /// Whether the commit covers the entries of the preceding frame.
    commits_frame: bool,
}

impl<C: RaftTypeConfig> SentFrame<C> {
    pub(super) fn has_entries(&self) -> bool {
        self.prev != self.last
    }

    /// Returns whether this frame's response must be withheld from openraft in favour of a later
    /// request's response.
    ///
    /// openraft matches responses by log ID alone. This response would therefore also acknowledge a
    /// later commit update, and confirm every read that began before that update. If the entries
    /// are still uncommitted, the response is passed on anyway, unless its timestamp would be more
    /// than `postdated_max` too late.
    pub(super) fn is_superseded(&self, postdated_max: Duration) -> bool {
        self.announced.is_some_and(|announced| {
            announced.commits_frame || announced.at > self.sent_at + postdated_max
        })
    }
}

/// The frames in flight, oldest first. The queue is bounded by the session's window, plus one frame
/// that is waiting for a slot. The lock is never held across an await.
pub(super) struct InFlight<C: RaftTypeConfig>(Mutex<Frames<C>>);

struct Frames<C: RaftTypeConfig> {
    frames: VecDeque<SentFrame<C>>,
    /// Whether a frame with entries has ever been acknowledged within [`APPEND_QUICK_MAX`].
    quick: bool,
}

impl<C: RaftTypeConfig> InFlight<C> {
    pub(super) const fn new() -> Self {
        Self(Mutex::new(Frames {
            frames: VecDeque::new(),
            quick: false,
        }))
    }

    /// Records a request that openraft has just created, if it is a commit update.
    pub(super) fn note_made(&self, request: &AppendEntriesRequest<C>) {
        if !request.entries.is_empty() {
            return;
        }
        let (at, mut this) = (Instant::now(), self.lock());
        let same_end = |frame: &&mut SentFrame<C>| frame.last == request.prev_log_id;
        for frame in this.frames.iter_mut().rev().take_while(same_end) {
            let commits_frame = request.leader_commit >= frame.last;
            frame.announced = Some(Announced { at, commits_frame });
        }
    }

    pub(super) fn push(&self, frame: &AppendFrame<C>) {
        let sent = SentFrame {
            prev: frame.prev.clone(),
            last: frame.last.clone(),
            closes: frame.closes,
            sent_at: Instant::now(),
            announced: None,
        };
        self.lock().frames.push_back(sent);
    }

    /// Removes the most recently pushed frame, after sending it failed.
    pub(super) fn forget_last(&self) {
        drop(self.lock().frames.pop_back());
    }

    /// Removes and returns the oldest frame, whose response has just arrived.
    pub(super) fn pop(&self) -> Option<SentFrame<C>> {
        let mut this = self.lock();
        let sent = this.frames.pop_front()?;
        this.quick |= sent.has_entries() && sent.sent_at.elapsed() <= APPEND_QUICK_MAX;
        Some(sent)
    }

    /// Returns the index of the first entry in the oldest unanswered frame, if that frame has
    /// entries.
    pub(super) fn next_entry(&self) -> Option<u64> {
        let this = self.lock();
        let sent = this.frames.front().filter(|sent| sent.has_entries())?;
        Some(sent.prev.as_ref().map_or(0, |prev| prev.index() + 1))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.lock().frames.is_empty()
    }

    /// Returns whether the peer is nearby and has a fast disk, so that any slow response is due to
    /// load.
    pub(super) fn is_quick(&self) -> bool {
        self.lock().quick
    }

    fn lock(&self) -> MutexGuard<'_, Frames<C>> {
        lock(&self.0)
    }
}
