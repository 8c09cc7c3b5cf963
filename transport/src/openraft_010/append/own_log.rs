//! Lets an append stream follow the leader's own log, so that it knows
//! [when to ask openraft for a request](super::pacing), and whether it has fallen behind the start
//! of the log. It also holds the state that the streams of a group share.

use std::any::Any;
use std::collections::{BTreeMap, HashMap};
use std::fmt;
use std::future::pending;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use openraft::async_runtime::WatchReceiver as _;
use openraft::metrics::RaftDataMetrics;
use openraft::type_config::alias::WatchReceiverOf;
use openraft::{LogIdOptionExt as _, RaftTypeConfig};
use tokio::sync::watch;
use tokio::time::Instant;

use super::traffic::Traffic;
use crate::GroupId;
use crate::lock::lock;

type Metrics<C> = WatchReceiverOf<C, RaftDataMetrics<C>>;

/// The indexes of a log's last entry and of its last committed entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct LogEnd {
    pub(super) last: Option<u64>,
    pub(super) committed: Option<u64>,
}

/// A request to announce the commits of all entries up to `index` within the time `within`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Expedited {
    pub(super) index: Option<u64>,
    pub(super) within: Duration,
}

/// The state that the append streams of one group share. Followers are identified by node ID.
#[derive(Debug, Default)]
struct Followers {
    /// The commit index that each follower has learned from its last heartbeat.
    announced: BTreeMap<u64, u64>,
    /// The last entry that was sent to each follower whose later entries are being held back.
    held_back: BTreeMap<u64, u64>,
    expedited_at: Option<Instant>,
}

/// Shows that a follower's entries are being held back, until it is dropped.
pub(super) struct HeldBack {
    followers: Arc<Mutex<Followers>>,
    follower: u64,
}

impl Drop for HeldBack {
    fn drop(&mut self) {
        lock(&self.followers).held_back.remove(&self.follower);
    }
}

/// Follows the start, the end and the commit index of one local Raft's log.
#[derive(Clone)]
pub(crate) struct OwnLog<C: RaftTypeConfig> {
    logs: Arc<OwnLogs>,
    group: GroupId,
    metrics: Metrics<C>,
    expedited: watch::Receiver<Expedited>,
    followers: Arc<Mutex<Followers>>,
    are_writes_batched: bool,
}

impl<C: RaftTypeConfig> OwnLog<C> {
    /// Returns whether the entry at `index` has been purged.
    ///
    /// openraft never purges an entry that a stream still needs. But if a follower loses entries,
    /// openraft switches to a snapshot without stopping the stream. That stream would then send
    /// empty requests for as long as the follower accepts them, instead of the entries after the
    /// snapshot.
    pub(super) fn has_purged(&self, index: u64) -> bool {
        let last_purged = self.metrics.borrow_watched().purged.index();
        last_purged.is_some_and(|last_purged| index <= last_purged)
    }

    /// Returns whether the Raft leads its group. The result lags slightly behind an election.
    pub(super) fn is_leading(&self) -> bool {
        self.metrics.borrow_watched().replication.is_some()
    }

    /// Returns whether the application passes its writes to openraft in batches.
    pub(super) const fn are_writes_batched(&self) -> bool {
        self.are_writes_batched
    }

    pub(super) fn end(&self) -> LogEnd {
        let metrics = self.metrics.borrow_watched();
        LogEnd {
            last: metrics.last_log.index(),
            committed: metrics.local_committed.index(),
        }
    }

    /// Returns whether a heartbeat has told `follower` that the entry at `index` is committed.
    pub(super) fn has_announced(&self, follower: u64, index: u64) -> bool {
        lock(&self.followers)
            .announced
            .get(&follower)
            .is_some_and(|&announced| announced >= index)
    }

    pub(super) fn expedited(&self) -> Expedited {
        *self.expedited.borrow()
    }

    /// Returns whether commits were expedited so recently that no work may be deferred.
    pub(super) fn was_expedited_recently(&self) -> bool {
        let expedited_at = lock(&self.followers).expedited_at;
        expedited_at.is_some_and(|at| at.elapsed() < lock(&self.logs.traffic).prompt_period())
    }

    /// Records that uncommitted entries are being sent.
    pub(super) fn record_write(&self) {
        lock(&self.logs.traffic).record_write(self.group);
    }

    /// Records that `follower` has acknowledged the entry at `index`, and returns whether it is now
    /// [spare](super::deferral). Call this before openraft learns of the acknowledgement.
    pub(super) fn record_acknowledged(&self, follower: u64, index: Option<u64>) -> bool {
        let was_committed = index <= self.end().committed;
        let mut traffic = lock(&self.logs.traffic);
        if !was_committed {
            traffic.record_commit(self.group, follower, Instant::now());
        }
        was_committed && traffic.preferred() != Some(follower)
    }

    /// Returns the end of the current tick, or `None` unless this node leads many busy groups.
    pub(super) fn busy_tick_end(&self) -> Option<Instant> {
        lock(&self.logs.traffic).busy_tick_end(Instant::now())
    }

    /// Records that `follower` is not being sent the entries after the index `sent`.
    pub(super) fn hold_back(&self, follower: u64, sent: Option<u64>) -> HeldBack {
        let held_back = sent.map(|sent| (follower, sent));
        lock(&self.followers).held_back.extend(held_back);
        HeldBack {
            followers: Arc::clone(&self.followers),
            follower,
        }
    }

    /// Waits until the request to expedite commits may have changed. Returns `false` if the Raft is
    /// no longer served.
    ///
    /// This method is cancel safe.
    pub(super) async fn expedited_changed(&mut self) -> bool {
        self.expedited.changed().await.is_ok()
    }

    /// Waits until the log's metrics or the request to expedite commits may have changed. Returns
    /// `false` if the Raft has stopped or is no longer served.
    ///
    /// This method is cancel safe.
    pub(super) async fn changed(&mut self) -> bool {
        tokio::select! {
            biased;
            changed = self.metrics.changed() => changed.is_ok(),
            changed = self.expedited.changed() => changed.is_ok(),
        }
    }
}

/// The logs of the groups that one transport serves.
///
/// A group's network factory is created before its Raft, so the factory's clients look the log up
/// here. The table has one entry for each group with a [`Listing`].
#[derive(Debug, Default)]
pub(crate) struct OwnLogs {
    listings: Mutex<HashMap<GroupId, Weak<Listing>>>,
    traffic: Mutex<Traffic>,
}

impl OwnLogs {
    /// Registers `metrics` as the log of `group`, until the returned `Listing` is dropped or
    /// another log is registered for the group.
    pub(crate) fn list<C: RaftTypeConfig>(
        self: &Arc<Self>,
        group: GroupId,
        metrics: Metrics<C>,
        stopped: Stopped,
    ) -> Arc<Listing> {
        let listing = Arc::new(Listing {
            logs: Arc::clone(self),
            group,
            metrics: Box::new(metrics),
            stopped,
            expedited: watch::Sender::default(),
            followers: Arc::default(),
            are_writes_batched: AtomicBool::new(false),
        });
        lock(&self.listings).insert(group, Arc::downgrade(&listing));
        listing
    }

    /// Returns the listing of `group`, or `None` if the group is not served.
    pub(crate) fn listing(&self, group: GroupId) -> Option<Arc<Listing>> {
        lock(&self.listings).get(&group)?.upgrade()
    }

    /// Returns the log of `group`, or `None` if the group is not served with this type config.
    pub(crate) fn get<C: RaftTypeConfig>(&self, group: GroupId) -> Option<OwnLog<C>> {
        let listing = self.listing(group)?;
        Some(OwnLog {
            logs: Arc::clone(&listing.logs),
            group,
            metrics: listing.metrics::<C>()?.clone(),
            expedited: listing.expedited.subscribe(),
            followers: Arc::clone(&listing.followers),
            are_writes_batched: listing.are_writes_batched.load(Ordering::Relaxed),
        })
    }

    /// Returns a watch on the `Raft` that now serves `group`, or `None` if the group is not served.
    pub(crate) fn stopped(&self, group: GroupId) -> Option<Stopped> {
        Some(self.listing(group)?.stopped.clone())
    }

    /// Records that `follower` has accepted a heartbeat of `group` with the commit index `index`.
    pub(crate) fn record_announced(&self, group: GroupId, follower: u64, index: u64) {
        if let Some(listing) = self.listing(group) {
            lock(&listing.followers).announced.insert(follower, index);
        }
    }

    /// Returns the index of the last entry that `follower` has been sent, if the later entries of
    /// `group` are being held back on purpose.
    pub(crate) fn held_back_after(&self, group: GroupId, follower: u64) -> Option<u64> {
        let listing = self.listing(group)?;
        lock(&listing.followers).held_back.get(&follower).copied()
    }

    /// Makes the node count as busy, whatever its load.
    pub(crate) fn assume_busy(&self) {
        lock(&self.traffic).assume_busy(Instant::now());
    }
}

/// Creates futures that complete when one `Raft` has stopped.
///
/// The futures end a stopped leader's append streams. Otherwise openraft would keep reading
/// responses until each stream ends, and would hold on to the log during that time.
#[derive(Clone)]
pub(crate) struct Stopped(Arc<dyn Fn() -> BoxFuture<'static, ()> + Send + Sync>);

impl Stopped {
    /// Detects that a `Raft` has stopped when its `metrics` channel closes. Pass metrics that
    /// rarely change, because each change wakes the waiting futures.
    pub(crate) fn when_closed<C: RaftTypeConfig, T: Send + Sync + 'static>(
        metrics: WatchReceiverOf<C, T>,
    ) -> Self {
        Self(Arc::new(move || {
            let mut metrics = metrics.clone();
            async move { while metrics.changed().await.is_ok() {} }.boxed()
        }))
    }

    pub(crate) fn never() -> Self {
        Self(Arc::new(|| pending().boxed()))
    }

    /// Returns a future that completes when the `Raft` stops.
    ///
    /// If the `Raft` has already stopped, the future never completes. The caller then belongs to
    /// the group's next `Raft`, which is not served yet. Completing immediately would end each of
    /// its append streams, so it would keep opening new ones.
    pub(crate) fn wait(&self) -> BoxFuture<'static, ()> {
        let mut stopped = (self.0)();
        match (&mut stopped).now_or_never() {
            Some(()) => pending().boxed(),
            None => stopped,
        }
    }
}

impl fmt::Debug for Stopped {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Stopped")
    }
}

/// Keeps a log listed in [`OwnLogs`].
#[derive(Debug)]
pub(crate) struct Listing {
    logs: Arc<OwnLogs>,
    group: GroupId,
    /// The type is erased, because the groups of a transport can have different type configs.
    metrics: Box<dyn Any + Send + Sync>,
    stopped: Stopped,
    expedited: watch::Sender<Expedited>,
    followers: Arc<Mutex<Followers>>,
    are_writes_batched: AtomicBool,
}

impl Listing {
    fn metrics<C: RaftTypeConfig>(&self) -> Option<&Metrics<C>> {
        self.metrics.downcast_ref()
    }

    /// Sets [`OwnLog::are_writes_batched`] for the append streams that start from now on.
    pub(crate) fn set_writes_batched(&self) {
        self.are_writes_batched.store(true, Ordering::Relaxed);
    }

    /// Makes the append streams announce the commit of every entry that is now in the log within
    /// the time `within`. They also [defer](super::deferral) nothing for a while.
    pub(crate) fn expedite<C: RaftTypeConfig>(&self, within: Duration) {
        lock(&self.followers).expedited_at = Some(Instant::now());
        let index = self
            .metrics::<C>()
            .and_then(|metrics| metrics.borrow_watched().last_log.index());
        let requested = Expedited { index, within };
        self.expedited.send_if_modified(|current| {
            let is_modified = *current != requested;
            *current = requested;
            is_modified
        });
    }
}

impl Drop for Listing {
    fn drop(&mut self) {
        let mut logs = lock(&self.logs.listings);
        // The group may have been opened again in the meantime.
        if let Some(listing) = logs.get(&self.group)
            && listing.strong_count() == 0
        {
            logs.remove(&self.group);
        }
    }
}

#[cfg(test)]
mod tests {
    use openraft::type_config::TypeConfigExt as _;

    use super::*;
    use crate::openraft_010::testing::{GROUP, TestConfig};

    #[test]
    fn reopened_group_stays_listed_when_its_old_service_ends() {
        let logs = Arc::new(OwnLogs::default());
        let metrics = || TestConfig::watch_channel(RaftDataMetrics::default()).1;
        let list = || logs.list::<TestConfig>(GROUP, metrics(), Stopped::never());
        let (old, new) = (list(), list());
        drop(old);
        assert!(logs.get::<TestConfig>(GROUP).is_some());
        drop(new);
        assert!(lock(&logs.listings).is_empty());
    }
}
