//! Lets an append stream follow the leader's own log, so that it asks openraft for another request
//! only when that request cannot delay a commit.
//!
//! openraft creates a commit update (a request without entries) if it is asked for a request while
//! only the commit index has changed. The response to the frame before that update must then be
//! withheld (see [`super::in_flight`]), so the frame's entries would take up to two round trips to
//! commit. While uncommitted entries are the last thing in flight, the stream therefore waits for
//! more entries, or for their commit, before it asks.
//!
//! The stream also ends when it has fallen behind the start of the log (see [`OwnLog::has_purged`]).
//! A stream that cannot follow the log is slower, but just as safe.

use std::any::Any;
use std::collections::HashMap;
use std::sync::{Arc, Mutex, Weak};

use openraft::async_runtime::WatchReceiver as _;
use openraft::metrics::RaftDataMetrics;
use openraft::type_config::alias::WatchReceiverOf;
use openraft::{LogIdOptionExt as _, RaftTypeConfig};

use crate::GroupId;
use crate::link::lock;

type Metrics<C> = WatchReceiverOf<C, RaftDataMetrics<C>>;

/// Follows the start, the end and the commit index of one local Raft's log.
pub(crate) struct OwnLog<C: RaftTypeConfig>(pub(super) Metrics<C>);

impl<C: RaftTypeConfig> OwnLog<C> {
    /// Returns whether the entry at `index` has been purged.
    ///
    /// openraft never purges an entry that a stream still needs. But if a follower's log goes back,
    /// openraft switches to a snapshot without stopping the stream. That stream would then send empty
    /// requests for as long as the follower accepts them, instead of the entries after the snapshot.
    pub(super) fn has_purged(&self, index: u64) -> bool {
        self.0.borrow_watched().purged.index() >= Some(index)
    }

    /// Waits until the entry at `index` is committed or followed by another entry, or until the Raft
    /// has stopped.
    ///
    /// This method is cancel safe.
    pub(super) async fn moved_past(&mut self, index: u64) {
        let has_moved = |metrics: &RaftDataMetrics<C>| {
            metrics.last_log.index() > Some(index) || metrics.local_committed.index() >= Some(index)
        };
        while !has_moved(&self.0.borrow_watched()) {
            if self.0.changed().await.is_err() {
                return;
            }
        }
    }
}

/// The logs of the groups that one transport serves.
///
/// A group's network factory is created before its Raft, so the factory's clients look the log up
/// here. The table has one entry for each group with a [`Listing`].
#[derive(Debug, Default)]
pub(crate) struct OwnLogs(Mutex<HashMap<GroupId, Weak<Listing>>>);

impl OwnLogs {
    /// Lists `metrics` as the log of `group`, until the result is dropped or another log replaces it.
    pub(crate) fn list<C: RaftTypeConfig>(
        self: &Arc<Self>,
        group: GroupId,
        metrics: Metrics<C>,
    ) -> Arc<Listing> {
        let listing = Arc::new(Listing {
            logs: Arc::clone(self),
            group,
            metrics: Box::new(metrics),
        });
        lock(&self.0).insert(group, Arc::downgrade(&listing));
        listing
    }

    /// Returns the log of `group`, or `None` if the group is not served with this type config.
    pub(crate) fn get<C: RaftTypeConfig>(&self, group: GroupId) -> Option<OwnLog<C>> {
        let listing = lock(&self.0).get(&group)?.upgrade()?;
        listing.metrics.downcast_ref().cloned().map(OwnLog)
    }
}

/// Keeps a log listed in [`OwnLogs`].
#[derive(Debug)]
pub(crate) struct Listing {
    logs: Arc<OwnLogs>,
    group: GroupId,
    /// The type is erased, because the groups of a transport can have different type configs.
    metrics: Box<dyn Any + Send + Sync>,
}

impl Drop for Listing {
    fn drop(&mut self) {
        let mut logs = lock(&self.logs.0);
        // The group may have been opened again in the meantime.
        if logs.get(&self.group).map(Weak::strong_count) == Some(0) {
            logs.remove(&self.group);
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use openraft::async_runtime::watch::WatchSender as _;
    use openraft::type_config::TypeConfigExt as _;

    use super::*;
    use crate::openraft_010::testing::{GROUP, TestConfig, log_id};

    fn metrics(last: u64, committed: u64) -> RaftDataMetrics<TestConfig> {
        RaftDataMetrics {
            last_log: Some(log_id(3, 1, last)),
            local_committed: Some(log_id(3, 1, committed)),
            ..RaftDataMetrics::default()
        }
    }

    #[test]
    fn log_moves_past_an_entry_when_it_is_committed_or_followed() {
        let (sender, receiver) = TestConfig::watch_channel(metrics(5, 3));
        let mut log = OwnLog::<TestConfig>(receiver);
        for (last, committed, has_moved) in [(5, 4, false), (5, 5, true), (6, 4, true)] {
            sender.send(metrics(last, committed)).unwrap();
            assert_eq!(log.moved_past(5).now_or_never().is_some(), has_moved);
        }
        assert!(log.moved_past(6).now_or_never().is_none());
        drop(sender);
        assert!(log.moved_past(6).now_or_never().is_some());
    }

    #[test]
    fn reopened_group_stays_listed_when_its_old_service_ends() {
        let logs = Arc::new(OwnLogs::default());
        let list = || logs.list::<TestConfig>(GROUP, TestConfig::watch_channel(metrics(0, 0)).1);
        let (old, new) = (list(), list());
        drop(old);
        assert!(logs.get::<TestConfig>(GROUP).is_some());
        drop(new);
        assert!(lock(&logs.0).is_empty());
    }
}
