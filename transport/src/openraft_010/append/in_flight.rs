//! Tracks the append frames that are waiting for a response, and how quickly the peer responds.
//!
//! A response must not confirm a read that began after the request was sent. openraft can break
//! this rule, because it matches responses to requests by log ID alone. Suppose that a frame with
//! entries is followed by a commit update, which is a request without entries. Both end at the same
//! log ID, so openraft attributes the first response to the commit update and uses the later send
//! time.
//!
//! In that case, only the response to the commit update is passed to openraft. There is one
//! exception. The first response is also passed on if its entries are still uncommitted and the
//! commit update followed within one heartbeat interval. That is safe, because no other node can
//! become leader in so short a time.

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

/// Describes an append frame that has been sent. When the response arrives, it is validated against
/// the log range recorded here.
pub(super) struct SentFrame<C: RaftTypeConfig> {
    pub(super) prev: Option<LogIdOf<C>>,
    pub(super) last: Option<LogIdOf<C>>,
    /// Whether this is the last of the frames into which an openraft request was split. Only the
    /// acknowledgement of the last frame is passed to openraft.
    pub(super) closes: bool,
    sent_at: Instant,
    /// The latest commit update (a request without entries) to which openraft could wrongly
    /// attribute this frame's response. Such an update was created after this frame was sent, and
    /// ends at the same log ID.
    announced: Option<Announced>,
}

/// A commit update, which is a request from openraft that has no entries.
#[derive(Clone, Copy)]
struct Announced {
    at: Instant,
    /// Whether this update shows that all entries of the frame in flight are already committed.
    commits_frame: bool,
}

impl<C: RaftTypeConfig> SentFrame<C> {
    pub(super) fn has_entries(&self) -> bool {
        self.prev != self.last
    }

    /// Returns whether the response to this frame must be withheld from openraft, which then waits
    /// for the response to a later request.
    ///
    /// openraft matches responses to requests by log ID alone. Suppose that it has created a commit
    /// update (a request without entries) since this frame was sent, and that both end at the same
    /// log ID. openraft would treat this response as the response to that update. It would then
    /// wrongly confirm every linearizable read that began before the update.
    ///
    /// There is one exception, so that commits are not delayed. The response is passed on if the
    /// frame's entries are not yet committed and the update was created at most `postdated_max`
    /// after the frame was sent.
    pub(super) fn is_superseded(&self, postdated_max: Duration) -> bool {
        self.announced.is_some_and(|announced| {
            announced.commits_frame || announced.at > self.sent_at + postdated_max
        })
    }
}

/// The append frames that are waiting for a response, oldest first.
///
/// The queue holds at most as many frames as the append stream allows in flight, plus one frame
/// that is waiting to be sent. The lock is never held across an await.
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

    /// Records a commit update (a request without entries) on each frame in flight that ends at the
    /// same log ID, for use by `is_superseded`. Does nothing if `request` has entries.
    ///
    /// Call this as soon as openraft has created the request.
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

    /// Removes the most recently added frame. Call this if that frame could not be sent.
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

    /// Returns the log index of the first entry in the oldest frame that is waiting for a response.
    /// Returns `None` if there is no such frame or the frame has no entries.
    pub(super) fn next_entry(&self) -> Option<u64> {
        let this = self.lock();
        let sent = this.frames.front().filter(|sent| sent.has_entries())?;
        Some(sent.prev.as_ref().map_or(0, |prev| prev.index() + 1))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.lock().frames.is_empty()
    }

    /// Returns whether the peer has ever acknowledged entries within [`APPEND_QUICK_MAX`]. Such a
    /// peer is nearby and has a fast disk, so any slow response from it is due to load.
    pub(super) fn is_quick(&self) -> bool {
        self.lock().quick
    }

    fn lock(&self) -> MutexGuard<'_, Frames<C>> {
        lock(&self.0)
    }
}
