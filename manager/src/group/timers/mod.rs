//! Applies [adaptive timing](crate::timing) to one group. This file answers questions about the
//! group's timing, and `task` sends its heartbeats and starts its elections.

mod task;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use openraft::async_runtime::WatchReceiver as _;
use openraft::storage::RaftStateMachine;
use openraft::type_config::alias::{LogIdOf, VoteOf};
use openraft::vote::{RaftLeaderId as _, RaftVote as _};
use openraft::{Config, RaftTypeConfig, ServerState};
use quicraft_transport::openraft_010::RaftGuard;
use quicraft_transport::{GroupId, NodeId, Refusal};
use tokio::time::Instant;

pub(super) use task::run;

use super::LocalRaft;
use crate::forward::{MemberError, encoded};
use crate::lock::lock;
use crate::raft_config::TimingWarning;
use crate::timing::{HEARTBEAT_INTERVAL, Probes, Signals, Tenure};
use crate::{RequestError, shard_hash, watch};

/// The timing state of a group that uses adaptive timing.
pub(super) struct Timers {
    group: GroupId,
    probes: Arc<Probes>,
    signals: Arc<Signals>,
    /// The application's openraft config, whose timeouts apply towards nodes with fixed timing.
    fixed: Config,
    /// Whether this node is the leader but cannot commit.
    resigned: AtomicBool,
    /// Whether the probes confirm this node's leader, or all of its followers if it leads.
    confirmed: AtomicBool,
    /// When this leader last woke up. `None` while it sleeps.
    awake_since: Mutex<Option<Instant>>,
    /// When this leader was first seen to be transferring its leadership.
    transferring_since: Mutex<Option<Instant>>,
}

impl Timers {
    pub(super) fn new(group: GroupId, probes: Arc<Probes>, fixed: Config) -> Self {
        Self {
            group,
            probes,
            signals: Arc::new(Signals::new()),
            fixed,
            resigned: AtomicBool::new(false),
            confirmed: AtomicBool::new(false),
            awake_since: Mutex::new(Some(Instant::now())),
            transferring_since: Mutex::default(),
        }
    }

    /// Returns how long a member may go without acknowledging a message before it is presumed dead.
    pub(super) fn silence(&self) -> Duration {
        HEARTBEAT_INTERVAL + self.probes.longest_timeout()
    }

    /// Returns the time since the leader last heard from `follower`, given the age of the follower's
    /// last acknowledgement. A sleeping group gets no acknowledgements, so probes count instead
    /// until its first heartbeats after waking have had time to return.
    pub(super) fn since_heard(&self, follower: u64, since_acked: Duration) -> Duration {
        let awake_since = *lock(&self.awake_since);
        if awake_since.is_some_and(|since| since.elapsed() > self.silence()) {
            return since_acked;
        }
        let confirmed = self.probes.since_confirmed(follower, self.group);
        confirmed.map_or(since_acked, |since| since.min(since_acked))
    }

    fn tenure(&self, leader: u64, vote: u64) -> Tenure {
        let fixed_timeout = Duration::from_millis(self.fixed.election_timeout_max);
        let view = self.probes.view(leader, self.group);
        Tenure::of(&view, vote, self.signals.last_heard(), fixed_timeout)
    }

    fn is_resigned(&self) -> bool {
        self.resigned.load(Ordering::Relaxed)
    }
}

/// Returns a hash of `vote` that is the same on every node.
fn hash<C: RaftTypeConfig>(vote: &VoteOf<C>) -> u64 {
    // A vote that cannot be encoded cannot be sent either, so it elects no leader.
    encoded(vote).map_or(0, |bytes| shard_hash(&bytes))
}

impl<C: RaftTypeConfig, SM: RaftStateMachine<C>> LocalRaft<C, SM> {
    /// Returns whether the group has a working leader: either this node leads and reaches a quorum,
    /// or its leader is known to be alive. Returns `None` with fixed timing.
    pub(crate) fn has_leader(&self) -> Option<bool> {
        self.timers.as_ref()?;
        let vote = self.server_now.borrow_watched().vote.clone();
        Some(self.is_leader_working(&vote) == Some(true))
    }

    /// Returns whether this node leads the group and has stopped its heartbeats.
    pub(crate) fn is_asleep(&self) -> bool {
        let timers = self.timers.as_ref();
        timers.is_some_and(|timers| lock(&timers.awake_since).is_none())
    }

    /// Implements [`GroupOperations::until_disturbed`](crate::GroupOperations::until_disturbed).
    pub(super) fn until_disturbed(&self) -> Option<BoxFuture<'static, ()>> {
        let timers = self.timers.as_ref()?;
        // Subscribe first, so that a change during the checks is not missed.
        let (mut metrics, disturbed) = (self.metrics(), timers.signals.disturbed());
        drop(metrics.borrow_and_update());
        // A follower cannot see that it is behind, but its leader would still send heartbeats.
        let is_quiet = timers.signals.last_heard().elapsed() > timers.silence();
        let is_confirmed = timers.confirmed.load(Ordering::SeqCst);
        let rests = is_quiet && is_confirmed && watch::sample(self).is_at_rest(self.origin.me());
        let disturbed = async move {
            tokio::select! {
                _ = metrics.changed() => {}
                () = disturbed => {}
            }
        };
        rests.then(|| disturbed.boxed())
    }

    /// Returns whether the group uses adaptive timing and has had no proposal or read on this node.
    pub(crate) fn is_unused(&self) -> bool {
        let timers = self.timers.as_ref();
        timers.is_some_and(|timers| timers.signals.last_request().is_none())
    }

    /// Records a proposal or a read, which wakes the group.
    pub(super) fn record_request(&self) {
        if let Some(timers) = &self.timers {
            timers.signals.record_request();
        }
    }

    /// Records that this leader has begun to transfer its leadership.
    pub(super) fn record_transfer(&self) {
        if let Some(timers) = &self.timers {
            lock(&timers.transferring_since).get_or_insert_with(Instant::now);
            timers.signals.wake();
        }
    }

    /// Lets this node start elections again, if the application's config allows it.
    pub(crate) fn resume_elections(&self) {
        match &self.timers {
            Some(timers) => timers.signals.wake(),
            None => self.runtime_config().elect(self.config().enable_elect),
        }
    }

    /// Refuses a write that this leader could not commit. With fixed timing, openraft does so when
    /// its lease has expired.
    pub(super) fn check_quorum(&self) -> Result<(), MemberError> {
        let Some(timers) = self.timers.as_ref().filter(|timers| timers.is_resigned()) else {
            return Ok(());
        };
        let text = match *lock(&timers.transferring_since) {
            Some(_) => "it has begun to transfer leadership, but no other node has taken over yet",
            None => "it is the leader, but a majority of the voters does not respond",
        };
        Err(MemberError::NotNow(text.to_owned()))
    }

    /// Adds the likely cause to a timeout, if the group's fixed timeouts are too short for the path
    /// to one of its voters.
    pub(super) fn explain(&self, mut error: RequestError) -> RequestError {
        let (RequestError::NoLeader { last: text, .. }
        | RequestError::Unknown { reason: text, .. }) = &mut error
        else {
            return error;
        };
        let mut warnings = self.other_voters().filter_map(|voter| {
            let peer = self.origin.handle.peer(NodeId::new(voter).ok()?);
            TimingWarning::of(voter, self.config(), peer.rtt()?)
        });
        if let Some(warning) = warnings.next() {
            *text = format!("{text}; {warning}, or use adaptive timing");
        }
        error
    }
}

impl<C: RaftTypeConfig, SM: RaftStateMachine<C>> RaftGuard<C> for LocalRaft<C, SM> {
    fn leader(&self, vote: &VoteOf<C>) -> Result<(), Refusal> {
        self.restrictions.leader(vote)?;
        if let Some(timers) = &self.timers {
            timers.signals.record_message();
        }
        Ok(())
    }

    fn candidate(&self, last_log_id: Option<&LogIdOf<C>>) -> Result<(), Refusal> {
        self.restrictions.candidate(last_log_id)
    }

    fn is_leader_working(&self, vote: &VoteOf<C>) -> Option<bool> {
        let timers = self.timers.as_ref().filter(|_| vote.is_committed())?;
        let leader = vote.leader_id().node_id();
        if leader == self.node_id() {
            // A leader that has removed itself from the group keeps its vote.
            let is_member = self.server_now.borrow_watched().state != ServerState::Learner;
            return Some(is_member && !timers.is_resigned());
        }
        let tenure = timers.tenure(self.ids.number(leader), hash::<C>(vote));
        Some(tenure.holds_at(Instant::now()))
    }
}
