//! Records which copies use a group's snapshots, and so need the log entries that follow them.
//!
//! A copy is a transfer to a follower, a backup, or a request from a replica that has lost its files.
//! All of them read a snapshot through [`Snapshots`](crate::Snapshots).

mod size;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::Duration;

use futures_util::future::OptionFuture;
use quicraft_transport::internal::lock;
use quicraft_transport::{GroupId, NodeId};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until};

use self::size::StateSize;

/// The cost of copying one group's state, and the copies that are in progress, from
/// [`Machine::copies`](crate::Machine::copies). May be cloned to obtain another handle to the same
/// group.
#[derive(Clone, Debug, Default)]
pub struct Copies(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    size: Mutex<StateSize>,
    readers: AtomicU64,
    holds: Mutex<BTreeMap<Holder, Hold>>,
    released: Notify,
}

/// A user of a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Holder {
    /// The task that writes a snapshot for a copy.
    Writer,
    /// The copy for which a snapshot has been written, until it begins to read.
    FirstReader,
    /// An open reader, by its number.
    Reader(u64),
    /// A follower, until it has installed the snapshot.
    Follower(NodeId),
}

#[derive(Clone, Copy, Debug)]
struct Hold {
    /// The index of the first entry after the snapshot.
    next_index: u64,
    /// The highest number of bytes that the holder has read.
    furthest: u64,
    /// The time at which a copy that is not running is given up.
    expires: Option<Instant>,
}

impl Hold {
    fn is_valid(&self) -> bool {
        self.expires.is_none_or(|expiry| Instant::now() < expiry)
    }
}

impl Copies {
    /// Returns the number of bytes that a copy is expected to have. That is the size of the files of a
    /// [durable](crate::Durable) state, and the size of the latest snapshot of any other state.
    #[doc(hidden)]
    pub fn state_bytes(&self) -> u64 {
        self.size().bytes
    }

    /// Returns whether this node has refused to write its latest copy of a durable state, because the
    /// disk [lacked the space](crate::DiskWatch::missing_for_copies).
    #[doc(hidden)]
    pub fn is_refused(&self) -> bool {
        self.size().is_refused
    }

    /// Returns whether a copy is running or may resume. Replacing the snapshot does not harm a running
    /// copy, but makes it start again after an interruption.
    #[doc(hidden)]
    pub fn is_active(&self) -> bool {
        let any_hold = |_: Holder, _: &Hold| true;
        self.first_needed(any_hold).is_some()
    }

    /// Returns the size in bytes that the log may reach before a new snapshot is due. That is
    /// `usual`, or the larger of `usual` and `held` while a copy [is active](Self::is_active), so
    /// that the copy can resume.
    #[doc(hidden)]
    pub fn log_limit(&self, usual: u64, held: u64) -> u64 {
        if self.is_active() {
            usual.max(held)
        } else {
            usual
        }
    }

    /// Returns whether a snapshot for a copy is being written, or has not been read yet.
    #[doc(hidden)]
    pub fn is_preparing(&self) -> bool {
        self.first_needed(|holder, _| matches!(holder, Holder::Writer | Holder::FirstReader))
            .is_some()
    }

    /// Returns the first log index that a running copy needs after its snapshot.
    #[doc(hidden)]
    pub fn needed_by_running(&self) -> Option<u64> {
        self.first_needed(|_, hold| hold.expires.is_none())
    }

    /// Returns the first log index that an interrupted copy needs if it resumes.
    #[doc(hidden)]
    pub fn needed_by_interrupted(&self) -> Option<u64> {
        self.first_needed(|_, hold| hold.expires.is_some())
    }

    /// Returns the lowest `next_index` among the valid holds that `is_relevant` accepts.
    fn first_needed(&self, is_relevant: impl Fn(Holder, &Hold) -> bool) -> Option<u64> {
        lock(&self.0.holds)
            .iter()
            .filter(|&(&holder, hold)| hold.is_valid() && is_relevant(holder, hold))
            .map(|(_, hold)| hold.next_index)
            .min()
    }

    pub(crate) fn size(&self) -> MutexGuard<'_, StateSize> {
        lock(&self.0.size)
    }

    pub(crate) fn new_reader(&self) -> Holder {
        Holder::Reader(self.0.readers.fetch_add(1, Ordering::Relaxed))
    }

    /// Records that `holder` needs the snapshot that ends before `next_index`, but has read none of it.
    pub(crate) fn hold(&self, holder: Holder, next_index: u64) {
        let bytes_read = 0;
        self.advance(holder, next_index, bytes_read);
    }

    /// Records that `holder` has read `bytes` bytes of the snapshot that ends before `next_index`.
    /// Only new progress counts, so that a copy which keeps failing is given up.
    pub(crate) fn advance(&self, holder: Holder, next_index: u64, bytes: u64) {
        let mut holds = lock(&self.0.holds);
        let is_progress = match holds.get(&holder) {
            Some(known) => known.next_index != next_index || known.furthest < bytes,
            None => true,
        };
        if is_progress {
            let hold = Hold {
                next_index,
                furthest: bytes,
                expires: None,
            };
            holds.insert(holder, hold);
        }
    }

    /// Records that `holder` is not running, but may continue within `patience`.
    pub(crate) fn pause(&self, holder: Holder, patience: Duration) {
        if let Some(hold) = lock(&self.0.holds).get_mut(&holder) {
            if hold.expires.is_none() {
                hold.expires = Some(Instant::now() + patience);
            }
            self.0.released.notify_waiters();
        }
    }

    pub(crate) fn release(&self, holder: Holder) {
        if lock(&self.0.holds).remove(&holder).is_some() {
            self.0.released.notify_waiters();
        }
    }

    /// Waits until no copy is [active](Self::is_active).
    pub(crate) async fn ended(&self) {
        loop {
            let released = self.0.released.notified();
            let expiries: Vec<Option<Instant>> = lock(&self.0.holds)
                .values()
                .filter(|hold| hold.is_valid())
                .map(|hold| hold.expires)
                .collect();
            if expiries.is_empty() {
                return;
            }

            // A running copy has no expiry. If all copies are running, only a release ends the wait.
            let last_expiry = expiries.into_iter().flatten().max();
            let expired = OptionFuture::from(last_expiry.map(sleep_until));
            tokio::select! {
                biased;
                () = released => {}
                Some(()) = expired => {}
            }
        }
    }
}

/// The [`Copies`] of the groups on one disk.
#[derive(Debug, Default)]
pub(crate) struct AllCopies(Mutex<BTreeMap<GroupId, Weak<Shared>>>);

impl AllCopies {
    /// Returns new `Copies` for `group`, which are listed until they are dropped or replaced.
    pub(crate) fn add(&self, group: GroupId) -> Copies {
        let copies = Copies::default();
        lock(&self.0).insert(group, Arc::downgrade(&copies.0));
        copies
    }

    pub(crate) fn remove(&self, group: GroupId) {
        lock(&self.0).remove(&group);
    }

    /// Calls `visit` for each group, and forgets the groups that have been dropped.
    pub(crate) fn for_each(&self, visit: &mut dyn FnMut(GroupId, Copies)) {
        lock(&self.0).retain(|&group, shared| {
            let Some(shared) = shared.upgrade() else {
                return false;
            };
            visit(group, Copies(shared));
            true
        });
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::{sleep, timeout};

    use super::*;

    const MINUTE: Duration = Duration::from_secs(60);

    fn follower() -> Holder {
        Holder::Follower(NodeId::new(2).unwrap())
    }

    #[tokio::test(start_paused = true)]
    async fn copy_is_held_for_as_long_as_it_makes_progress() {
        let copies = Copies::default();
        for bytes in 1..100 {
            copies.advance(follower(), 7, bytes);
            assert!(timeout(60 * MINUTE, copies.ended()).await.is_err());
            assert_eq!(copies.needed_by_running(), Some(7));
            copies.pause(follower(), 2 * MINUTE);
            sleep(MINUTE).await;
            let needed = (copies.needed_by_running(), copies.needed_by_interrupted());
            assert_eq!(needed, (None, Some(7)));
        }
        copies.release(follower());
        assert!(!copies.is_active());
    }

    #[tokio::test(start_paused = true)]
    async fn copy_that_keeps_failing_at_the_same_byte_is_given_up() {
        let (copies, began) = (Copies::default(), Instant::now());
        for _ in 0..5 {
            copies.advance(follower(), 7, 100);
            copies.pause(follower(), 10 * MINUTE);
            sleep(MINUTE).await;
        }
        copies.ended().await;
        assert_eq!(began.elapsed(), 10 * MINUTE);
    }
}
