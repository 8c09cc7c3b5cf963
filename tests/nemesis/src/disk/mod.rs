//! A simulated disk that can lose unsynced writes. It stores the log, the vote and the snapshot of
//! one group on one node.
//!
//! The disk has no thread of its own and runs on tokio's clock.
//!
//! - [`Power`]: the power supply of one incarnation. It can fail at any crash point, and it also
//!   controls disk latency.
//! - [`Disk`]: openraft's storage. [`Disk::powered`] returns the disk as it is after a restart.

mod journal;
mod log;
mod power;

use std::collections::VecDeque;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use openraft::RaftTypeConfig;
use openraft::storage::IOFlushed;
use openraft::type_config::alias::{EntryOf, LogIdOf, SnapshotMetaOf, VoteOf};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep_until};

use self::journal::{Journal, Write};
pub use self::power::{Power, SyncTime};

/// The disk of one group on one node. Clones share the same disk within one incarnation.
#[derive(Debug, Clone)]
#[must_use]
pub struct Disk<C: RaftTypeConfig<Entry: Clone>> {
    number: u64,
    state: Arc<Mutex<State<C>>>,
    power: Power,
}

#[derive(Debug)]
struct State<C: RaftTypeConfig<Entry: Clone>> {
    journal: Journal<C>,
    syncs: VecDeque<Sync<C>>,
    /// Whether the task that completes syncs in order is running.
    syncing: bool,
}

impl<C: RaftTypeConfig<Entry: Clone>> Default for State<C> {
    fn default() -> Self {
        Self {
            journal: Journal::default(),
            syncs: VecDeque::new(),
            syncing: false,
        }
    }
}

/// A sync in progress.
struct Sync<C: RaftTypeConfig> {
    due: Instant,
    number: u64,
    notify: Notify<C>,
}

impl<C: RaftTypeConfig> std::fmt::Debug for Sync<C> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "sync {} at {:?}", self.number, self.due)
    }
}

/// The recipient of the notification that a sync has completed.
enum Notify<C: RaftTypeConfig> {
    Raft(IOFlushed<C>),
    Waiter(oneshot::Sender<()>),
}

/// The state of a disk as the observer sees it.
#[derive(Debug)]
pub struct DiskView<C: RaftTypeConfig> {
    /// The vote.
    pub vote: Option<VoteOf<C>>,
    /// The vote that would survive a power failure now.
    pub synced_vote: Option<VoteOf<C>>,
    /// The committed log ID, which openraft saves before it applies the entries.
    pub committed: Option<LogIdOf<C>>,
    /// The last purged log ID.
    pub purged: Option<LogIdOf<C>>,
    /// The metadata of the current snapshot.
    pub snapshot: Option<SnapshotMetaOf<C>>,
    /// The first index at which the log changed, and all entries from that index on.
    pub changed: Option<(u64, Vec<EntryOf<C>>)>,
}

impl<C: RaftTypeConfig<Entry: Clone>> Disk<C> {
    /// Creates an empty disk.
    pub fn new(power: Power) -> Self {
        Self::numbered(0, power)
    }

    /// Creates an empty disk with a number that distinguishes it from the node's earlier disks.
    pub fn numbered(number: u64, power: Power) -> Self {
        Self {
            number,
            state: Arc::default(),
            power,
        }
    }

    /// Returns this disk for the next incarnation, keeping the first `keep` unsynced writes.
    pub fn powered(&self, power: Power, keep: usize) -> Self {
        // Use a new state, because leftover tasks of the previous incarnation still hold the old
        // one.
        let mut former = self.state();
        former.journal.lose(keep);
        let journal = std::mem::take(&mut former.journal);
        drop(former);
        Self {
            number: self.number,
            state: Arc::new(Mutex::new(State {
                journal,
                ..State::default()
            })),
            power,
        }
    }

    /// Converts the disk's entries to the types of another application release. Call this at
    /// startup, when no writes are pending.
    pub fn reread<B>(self, read: impl Fn(&EntryOf<C>) -> EntryOf<B>) -> Disk<B>
    where
        B: RaftTypeConfig<
                Entry: Clone,
                LeaderId = C::LeaderId,
                Vote = C::Vote,
                NodeId = C::NodeId,
                Node = C::Node,
            >,
    {
        let journal = self.state().journal.reread(read);
        Disk {
            number: self.number,
            state: Arc::new(Mutex::new(State {
                journal,
                ..State::default()
            })),
            power: self.power,
        }
    }

    /// Returns the disk's number, which stays the same across restarts.
    pub const fn number(&self) -> u64 {
        self.number
    }

    /// Returns the number of writes that a power loss could discard now.
    pub fn unsynced(&self) -> usize {
        self.state().journal.unsynced()
    }

    /// Returns the current snapshot, whether or not it has been synced.
    pub fn snapshot(&self) -> Option<(SnapshotMetaOf<C>, Bytes)> {
        self.state().journal.live.snapshot.clone()
    }

    /// Returns the current state, including the part of the log that changed since the last call.
    pub fn view(&self) -> DiskView<C> {
        let mut state = self.state();
        let journal = &mut state.journal;
        let changed = journal.changed_from.take();
        let live = &journal.live;
        let snapshot = live.snapshot.as_ref().map(|(meta, _)| meta.clone());
        // openraft can append after an installed snapshot before it purges the entries that the
        // snapshot replaces. Until then the log has a gap, and entries before the gap are never
        // read.
        let replaced = snapshot.as_ref().and_then(|meta| meta.last_log_id.clone());
        let replaced = replaced.filter(|id| {
            let purged = live.purged.as_ref().map(|purged| purged.index);
            Some(id.index) > purged && !live.entries.contains_key(&id.index)
        });
        let purged = replaced.or_else(|| live.purged.clone());
        // The changed entries may have been purged since.
        let first = purged.as_ref().map_or(0, |id| id.index + 1);
        DiskView {
            vote: live.vote.clone(),
            synced_vote: journal.kept.vote.clone(),
            committed: live.committed.clone(),
            purged,
            snapshot,
            changed: changed.map(|from| {
                let from = from.max(first);
                let entries = live.entries.range(from..).map(|(_, e)| e.clone());
                (from, entries.collect())
            }),
        }
    }

    /// Returns the power supply of this incarnation.
    pub const fn power(&self) -> &Power {
        &self.power
    }

    /// Writes a snapshot and waits until it is synced.
    ///
    /// # Errors
    ///
    /// If the power is off.
    pub async fn save_snapshot(&self, meta: SnapshotMetaOf<C>, bytes: Bytes) -> io::Result<()> {
        self.write_and_sync(Write::Snapshot(meta, bytes)).await
    }

    /// Passes a crash point on behalf of the state machine that uses this disk.
    ///
    /// # Errors
    ///
    /// If the power is off.
    pub(crate) async fn point(&self) -> io::Result<()> {
        self.power.point().await
    }

    async fn write(&self, write: Write<C>) -> io::Result<()> {
        self.power.point().await?;
        self.state().journal.write(write);
        self.power.point().await
    }

    async fn write_and_sync(&self, write: Write<C>) -> io::Result<()> {
        self.power.point().await?;
        let number = self.state().journal.write(write);
        self.power.point().await?;
        let (notify, synced) = oneshot::channel();
        self.sync(number, Notify::Waiter(notify));
        synced.await.map_err(|_| power::off())?;
        self.power.point().await
    }

    /// Starts a sync of all writes up to `number`.
    fn sync(&self, number: u64, notify: Notify<C>) {
        let took = self.power.sync_time();
        let mut state = self.state();
        let earliest = state.syncs.back().map(|sync| sync.due);
        let due = (Instant::now() + took).max(earliest.unwrap_or_else(Instant::now));
        state.syncs.push_back(Sync {
            due,
            number,
            notify,
        });
        if !std::mem::replace(&mut state.syncing, true) {
            drop(state);
            tokio::spawn(self.clone().end_syncs());
        }
    }

    /// Completes each pending sync at its due time, until none is left.
    async fn end_syncs(self) {
        loop {
            let due = {
                let mut state = self.state();
                match state.syncs.front() {
                    Some(sync) => sync.due,
                    None => {
                        state.syncing = false;
                        return;
                    }
                }
            };
            // Sleeping on an expired deadline would still wait for the end of the current
            // millisecond.
            if due > Instant::now() {
                sleep_until(due).await;
            }
            let powered = self.power.point().await;
            let ended = {
                let mut state = self.state();
                let ended = state.syncs.pop_front();
                if let (Ok(()), Some(sync)) = (&powered, &ended) {
                    state.journal.sync(sync.number);
                }
                ended
            };
            match ended.map(|sync| sync.notify) {
                Some(Notify::Raft(callback)) => callback.io_completed(powered),
                Some(Notify::Waiter(notify)) if powered.is_ok() => drop(notify.send(())),
                Some(Notify::Waiter(_)) | None => {}
            }
        }
    }

    fn state(&self) -> MutexGuard<'_, State<C>> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
