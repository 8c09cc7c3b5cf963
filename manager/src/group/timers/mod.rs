//! Applies [adaptive timing](crate::observation::timing) to one group. [`Timers`] holds the group's timing
//! state, and `task` sends its heartbeats and starts its elections.

mod task;

use std::mem;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::BoxFuture;
use openraft::async_runtime::WatchReceiver as _;
use openraft::storage::RaftStateMachine;
use openraft::type_config::alias::VoteOf;
use openraft::{Config, Raft, RaftTypeConfig};
use quicraft_transport::GroupId;
use quicraft_transport::internal::lock;
use tokio::sync::Notify;
use tokio::time::Instant;

pub(super) use task::run;

use crate::data::shard_hash::shard_hash;
use crate::observation::timing::{HEARTBEAT_INTERVAL, Probes, Signals, Tenure, without_timers};
use crate::requests::forward::{MemberError, encoded};

/// The timing state of one group. It is empty with fixed timing, which uses openraft's timers.
pub(super) struct Timers(Option<Arc<AdaptiveTimers>>);

impl Timers {
    /// Creates the timing state. With `probes`, the timing is adaptive, and openraft's own timers
    /// are switched off in `settings`.
    pub(super) fn new(group: GroupId, probes: Option<Arc<Probes>>, settings: &mut Config) -> Self {
        let Some(probes) = probes else {
            return Self(None);
        };
        let fixed = mem::replace(settings, without_timers(settings));
        Self(Some(Arc::new(AdaptiveTimers::new(group, probes, fixed))))
    }

    /// Returns the state of adaptive timing, or `None` with fixed timing.
    pub(super) const fn adaptive(&self) -> Option<&Arc<AdaptiveTimers>> {
        self.0.as_ref()
    }

    /// Returns whether the group uses [adaptive timing](crate::Timing::Adaptive).
    pub(super) const fn is_adaptive(&self) -> bool {
        self.0.is_some()
    }

    /// Returns the time since the leader last heard from `follower`, given the age of the follower's
    /// last acknowledgement. A sleeping group gets no acknowledgements, so probes count instead
    /// until its first heartbeats after waking have had time to return.
    pub(super) fn since_heard(&self, follower: u64, since_acked: Duration) -> Duration {
        let Some(timers) = self.adaptive() else {
            return since_acked;
        };
        let awake_since = *lock(&timers.awake_since);
        if awake_since.is_some_and(|since| since.elapsed() > timers.silence()) {
            return since_acked;
        }
        let confirmed = timers.probes.since_confirmed(follower, timers.group);
        match confirmed {
            Some(since_confirmed) => since_confirmed.min(since_acked),
            None => since_acked,
        }
    }

    /// Returns whether this node leads the group and has stopped its heartbeats.
    pub(super) fn is_asleep(&self) -> bool {
        self.adaptive()
            .is_some_and(|timers| lock(&timers.awake_since).is_none())
    }

    /// Implements [`GroupOperations::until_disturbed`](crate::GroupOperations::until_disturbed).
    /// `is_at_rest` checks that the group has no problem and no work left.
    pub(super) fn until_disturbed<C: RaftTypeConfig, SM: RaftStateMachine<C>>(
        &self,
        raft: &Raft<C, SM>,
        is_at_rest: impl FnOnce() -> bool,
    ) -> Option<BoxFuture<'static, ()>> {
        let timers = self.adaptive()?;
        // Subscribe first, so that a change during the checks is not missed.
        let mut metrics = raft.metrics();
        let disturbed = timers.signals.disturbed();
        drop(metrics.borrow_and_update());

        // A follower cannot tell directly whether it is behind. Require its leader to be silent,
        // because the leader keeps sending heartbeats to a follower that is behind.
        let is_quiet = timers.signals.last_heard().elapsed() > timers.silence();
        let is_confirmed = timers.confirmed.load(Ordering::SeqCst);
        if !(is_quiet && is_confirmed && is_at_rest()) {
            return None;
        }

        Some(Box::pin(async move {
            tokio::select! {
                _ = metrics.changed() => {}
                () = disturbed => {}
            }
        }))
    }

    /// Returns whether the group uses adaptive timing and has had no proposal or read on this node.
    pub(super) fn is_unused(&self) -> bool {
        self.adaptive()
            .is_some_and(|timers| timers.signals.last_request().is_none())
    }

    /// Records a proposal or a read, which wakes the group.
    pub(super) fn record_request(&self) {
        if let Some(timers) = self.adaptive() {
            timers.signals.record_request();
        }
    }

    /// Records a message from the group's leader.
    pub(super) fn record_message(&self) {
        if let Some(timers) = self.adaptive() {
            timers.signals.record_message();
        }
    }

    /// Records that this leader has begun to transfer its leadership.
    pub(super) fn record_transfer(&self) {
        if let Some(timers) = self.adaptive() {
            lock(&timers.transferring_since).get_or_insert_with(Instant::now);
            timers.signals.wake();
        }
    }

    /// Refuses a write that this leader could not commit. With fixed timing, openraft does so when
    /// its lease has expired.
    pub(super) fn check_quorum(&self) -> Result<(), MemberError> {
        let timers = match self.adaptive() {
            Some(timers) if timers.is_resigned() => timers,
            _ => return Ok(()),
        };
        let text = match *lock(&timers.transferring_since) {
            Some(_) => "it has begun to transfer leadership, but no other node has taken over yet",
            None => "it is the leader, but a majority of the voters does not respond",
        };
        Err(MemberError::NotNow(text.to_owned()))
    }
}

/// The timing state of a group that uses adaptive timing.
pub(super) struct AdaptiveTimers {
    group: GroupId,
    probes: Arc<Probes>,
    signals: Arc<Signals>,
    /// The application's openraft config, whose timeouts are used for peers that have fixed timing.
    fixed: Config,
    /// Whether this node is the leader but cannot commit.
    resigned: AtomicBool,
    /// Notified whenever `resigned` changes.
    pub(super) resignation: Notify,
    /// Whether the probes confirm this node's leader, or all of its followers if it leads.
    confirmed: AtomicBool,
    /// When this leader last woke up. `None` while it sleeps.
    awake_since: Mutex<Option<Instant>>,
    /// When this leader was first seen to be transferring its leadership.
    transferring_since: Mutex<Option<Instant>>,
}

impl AdaptiveTimers {
    fn new(group: GroupId, probes: Arc<Probes>, fixed: Config) -> Self {
        Self {
            group,
            probes,
            signals: Arc::new(Signals::new()),
            fixed,
            resigned: AtomicBool::new(false),
            resignation: Notify::new(),
            confirmed: AtomicBool::new(false),
            awake_since: Mutex::new(Some(Instant::now())),
            transferring_since: Mutex::default(),
        }
    }

    /// Returns how long a member may go without acknowledging a message before it is presumed dead.
    pub(super) fn silence(&self) -> Duration {
        HEARTBEAT_INTERVAL + self.probes.longest_timeout()
    }

    /// Returns whether `leader`, which was elected with `vote`, is known to be alive.
    pub(super) fn is_alive<C: RaftTypeConfig>(&self, leader: u64, vote: &VoteOf<C>) -> bool {
        let tenure = self.tenure(leader, hash::<C>(vote));
        tenure.holds_at(Instant::now())
    }

    /// Returns whether `node` has responded to a probe within its failure timeout.
    pub(super) fn is_node_alive(&self, node: u64) -> bool {
        self.probes.view(node, self.group).alive
    }

    /// Returns whether `node` is so much slower than the other nodes that it should not lead.
    pub(super) fn is_slow(&self, node: u64) -> bool {
        self.probes.is_slow(node)
    }

    fn tenure(&self, leader: u64, vote: u64) -> Tenure {
        let fixed_timeout = Duration::from_millis(self.fixed.election_timeout_max);
        let view = self.probes.view(leader, self.group);
        Tenure::of(&view, vote, self.signals.last_heard(), fixed_timeout)
    }

    /// Makes the group's task take its next step now.
    pub(super) fn wake(&self) {
        self.signals.wake();
    }

    /// Returns whether this node is the leader but cannot commit.
    pub(super) fn is_resigned(&self) -> bool {
        self.resigned.load(Ordering::Relaxed)
    }
}

/// Returns a hash of `vote` that is the same on every node.
fn hash<C: RaftTypeConfig>(vote: &VoteOf<C>) -> u64 {
    // A vote that cannot be encoded cannot be sent either, so it elects no leader.
    encoded(vote).map_or(0, |bytes| shard_hash(&bytes))
}
