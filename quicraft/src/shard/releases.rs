//! Carries the cluster's release switch into the log of each shard.
//!
//! The leader of a shard commits a marker soon after the switch. A proposal or a read does not wait
//! for that: a command names the active release itself, and a read commits the marker first.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use quicraft_manager::{
    Group, GroupOperations as _, Proposed, RaftManager, RequestError, RequestOptions,
};
use tokio::time::{Instant, sleep};

use super::entry::{Command, Format, Types};
use super::limits::TIMEOUT;
use super::state::ShardMachine;

/// How often a replica that lacks the marker checks whether it has become the leader.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// The number of outlines that a node remembers for each set of shards. Commands with further
/// outlines are checked every time.
const OUTLINES_MAX: usize = 4_096;

/// The release and the entry format that the cluster has switched to. A proposer passes them on to
/// a shard.
#[derive(Clone, Copy, Debug)]
pub(super) struct Active {
    pub(super) release: u64,
    pub(super) format: Format,
}

impl Active {
    /// The value for an entry that does not depend on any switch.
    pub(super) const NONE: Self = Self {
        release: 0,
        format: Format::Paced,
    };

    fn of(manager: &RaftManager) -> Self {
        // The release is read first, so that the protocol version is at least as recent.
        Self {
            release: manager.active_release().min(manager.transport().release()),
            format: Format::of(manager.active_protocol()),
        }
    }
}

/// A cache of the cluster's active release and entry format, which every request needs.
#[derive(Debug, Default)]
pub(super) struct ActiveRelease {
    /// Whether this node's own release and format are active. They then stay active for as long as
    /// the node runs.
    is_own: AtomicBool,
    /// The outlines of the commands that the [older nodes](super::older_nodes) are known to
    /// understand, for each set of shards.
    outlines: Mutex<BTreeMap<String, BTreeSet<u64>>>,
}

impl ActiveRelease {
    /// Returns whether the active release is known to understand the commands with this `outline`.
    pub(super) fn understands(&self, family: &str, outline: u64) -> bool {
        let outlines = self.outlines.lock().unwrap_or_else(PoisonError::into_inner);
        let known = outlines.get(family);
        known.is_some_and(|known| known.contains(&outline))
    }

    /// Records that the active release understands the commands with this `outline`.
    pub(super) fn record_understood(&self, family: &str, outline: u64) {
        let mut outlines = self.outlines.lock().unwrap_or_else(PoisonError::into_inner);
        let known = outlines.entry(family.to_owned()).or_default();
        if known.len() < OUTLINES_MAX {
            known.insert(outline);
        }
    }

    pub(super) fn get(&self, manager: &RaftManager) -> Active {
        let own_release = manager.transport().release();
        if self.is_own.load(Ordering::Relaxed) {
            return Active {
                release: own_release,
                format: Format::Checked,
            };
        }

        let active = Active::of(manager);
        if active.release == own_release && active.format == Format::Checked {
            self.is_own.store(true, Ordering::Relaxed);
        }
        active
    }
}

/// Commits an entry without a command. It makes the shard switch to `active` unless it has already
/// done so, fires the timers that are due, and responds with a fencing token.
pub(super) async fn commit_marker(
    group: &Group<Types, ShardMachine>,
    active: Active,
    deadline: Instant,
) -> Result<Proposed<Types>, RequestError> {
    let options = RequestOptions::until(deadline).idempotent();
    let marker = Command::marker(active.release, active.format);
    group.propose(marker, options).await
}

/// Commits a marker for each active release that is newer than the `applied` one, if this node leads
/// the shard.
pub(super) async fn commit_markers(
    group: &Group<Types, ShardMachine>,
    manager: &RaftManager,
    applied: &AtomicU64,
) {
    let me = manager.transport().node_id().get();
    let mut active_release = manager.watch_active_release();
    let is_newer = |release: &u64| *release > applied.load(Ordering::Acquire);
    while active_release.wait_for(is_newer).await.is_ok() {
        if group.status().leader == Some(me) {
            let active = Active::of(manager);
            let deadline = Instant::now() + TIMEOUT;
            // Boxed, because an idle shard would otherwise hold this large future.
            drop(Box::pin(commit_marker(group, active, deadline)).await);
        }
        sleep(RETRY_PAUSE).await;
    }
}
