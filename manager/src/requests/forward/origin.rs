//! Limits the requests that this node makes to a group, and builds the errors for those requests.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use quicraft_transport::internal::connection_state::Backoff;
use quicraft_transport::internal::lock;
use quicraft_transport::{GroupId, LinkState, NodeId, TransportHandle};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, TryAcquireError};
use tokio::time::{Instant, timeout_at};

use super::MemberError;
use super::group_queue::GroupQueue;
use super::leader_queue::LeaderQueues;
use super::meter::CommandMeter;
use crate::data::config::{RETRY_MAX, RETRY_MIN, RaftManagerConfig};
use crate::data::health::{CONTRADICTED, Reason, nodes};
use crate::{GroupName, NodeAt, OperationError, RequestError};

/// Returns `true` if `node` is the local node or is currently connected to the local node.
pub(crate) fn reaches(handle: &TransportHandle, node: u64) -> bool {
    NodeId::new(node).is_ok_and(|id| id == handle.node_id() || handle.peer(id).is_linked())
}

/// Describes why `node` does not respond, including any refusal of this node.
pub(crate) fn link_problem(transport: &TransportHandle, node: u64) -> String {
    match NodeId::new(node).map(|node| transport.peer(node).status().state) {
        Ok(LinkState::Down(cause) | LinkState::Parked(cause)) => cause,
        _ => "it does not respond".to_owned(),
    }
}

/// The maximum number of unreachable peers that one error names. This covers a group of five.
const PEERS_NAMED_MAX: usize = 4;

/// The problems in the node's latest health report, for the errors of its requests. Clones share the
/// same problems.
#[derive(Clone, Debug, Default)]
pub(crate) struct Concerns {
    reasons: Arc<Mutex<Vec<Reason>>>,
    /// Whether most of the node's members belong to another cluster. Every request reads this.
    is_outnumbered: Arc<AtomicBool>,
    /// The requests that wait for members to join, after a restore or a recovery.
    withheld: Arc<Withheld>,
}

/// A kind of request that a leader serves.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Access {
    Reads,
    Writes,
}

#[derive(Debug, Default)]
struct Withheld {
    reads: AtomicBool,
    writes: AtomicBool,
    /// The name of the meta group, which serves all requests.
    meta: OnceLock<GroupName>,
}

impl Withheld {
    const fn flag(&self, access: Access) -> &AtomicBool {
        match access {
            Access::Reads => &self.reads,
            Access::Writes => &self.writes,
        }
    }
}

/// The reason why a node that [awaits its members](Concerns::await_members) does not serve.
pub(crate) const AWAITS_MEMBERS: &str = "it has been restored or recovered as a new cluster, and \
    waits for most members to join it; see docs/runbook/not-ready.md";

impl Concerns {
    pub(crate) fn set(&self, reasons: Vec<Reason>) {
        *lock(&self.reasons) = reasons;
    }

    /// Sets whether all groups refuse requests, because most members belong to another cluster.
    pub(crate) fn set_outnumbered(&self, is_outnumbered: bool) {
        self.is_outnumbered.store(is_outnumbered, Ordering::Relaxed);
    }

    /// Makes the groups that this node leads refuse requests, except for the group `meta`.
    pub(crate) fn await_members(&self, meta: &GroupName) {
        self.withheld.meta.get_or_init(|| meta.clone());
        for access in [Access::Reads, Access::Writes] {
            self.withheld.flag(access).store(true, Ordering::Release);
        }
    }

    /// Undoes [`Concerns::await_members`] for one kind of request.
    pub(crate) fn grant(&self, access: Access) {
        self.withheld.flag(access).store(false, Ordering::Release);
    }

    /// Returns whether this kind of request waits for members to join.
    pub(crate) fn withholds(&self, access: Access) -> bool {
        self.withheld.flag(access).load(Ordering::Acquire)
    }

    /// Returns whether a group may acknowledge writes. A group with a second voter is no longer the
    /// only copy, so it waits only as long as reads do.
    pub(crate) fn serves_writes(&self, has_second_voter: impl FnOnce() -> bool) -> bool {
        !self.withholds(Access::Writes) || (!self.withholds(Access::Reads) && has_second_voter())
    }

    fn text(&self) -> String {
        let reasons: Vec<_> = lock(&self.reasons).iter().map(Reason::to_string).collect();
        reasons.join("; and ")
    }

    /// Adds the problems to the `text` of an error in `group`. If one of them explains the error, it
    /// comes first, because the short form of an error shows only the first clause.
    fn explain(&self, group: &GroupName, text: String) -> String {
        let cause = lock(&self.reasons)
            .iter()
            .find_map(|reason| reason.cause_in(group));
        let concerns = self.text();
        if concerns.is_empty() {
            return text;
        }
        match cause {
            Some(cause) => format!("{cause}; {text}; this node reports that {concerns}"),
            None => format!("{text}; this node reports that {concerns}"),
        }
    }
}

/// The state shared by all requests that this node makes to one group. The node does not have to
/// host the group.
pub(crate) struct Origin {
    pub(crate) name: GroupName,
    pub(crate) id: GroupId,
    pub(crate) handle: TransportHandle,
    pub(crate) config: Arc<RaftManagerConfig>,
    pub(crate) meter: CommandMeter,
    requests: Arc<Semaphore>,
    pub(super) leaders: Arc<LeaderQueues>,
    /// The leader may refuse one kind of request and serve the others, so each kind has its own queue.
    pub(super) proposals: Arc<GroupQueue>,
    pub(super) reads: Arc<GroupQueue>,
    pub(super) queries: Arc<GroupQueue>,
    /// Whether the application's proposals and reads are refused. Membership changes and leadership
    /// transfers are still allowed.
    refusing: AtomicBool,
    /// Whether this node was removed from its cluster, so that no peer responds to it.
    removed: AtomicBool,
    /// Whether the local replica stores no more entries, because its disk is almost full.
    spared: AtomicBool,
    /// Whether the state of the local replica differs from the one that clients may see.
    outvoted: AtomicBool,
    /// Whether the local replica has stopped, because its leader has contradicted it.
    contradicted: AtomicBool,
    concerns: Concerns,
}

impl Origin {
    pub(crate) fn new(
        name: GroupName,
        id: GroupId,
        handle: TransportHandle,
        config: Arc<RaftManagerConfig>,
        concerns: Concerns,
        leaders: Arc<LeaderQueues>,
    ) -> Self {
        Self {
            requests: Arc::new(Semaphore::new(config.requests_max)),
            leaders,
            proposals: Arc::default(),
            reads: Arc::default(),
            queries: Arc::default(),
            meter: CommandMeter::new(&name),
            refusing: AtomicBool::new(false),
            removed: AtomicBool::new(false),
            spared: AtomicBool::new(false),
            outvoted: AtomicBool::new(false),
            contradicted: AtomicBool::new(false),
            concerns,
            name,
            id,
            handle,
            config,
        }
    }

    pub(crate) fn me(&self) -> u64 {
        self.handle.node_id().get()
    }

    /// Acquires a permit for one request that is queued or in flight.
    pub(super) fn admit(&self) -> Result<OwnedSemaphorePermit, RequestError> {
        let permit = Arc::clone(&self.requests).try_acquire_owned();
        permit.map_err(|error| match error {
            TryAcquireError::Closed => self.stopped(),
            TryAcquireError::NoPermits => self.overloaded(self.config.requests_max),
        })
    }

    pub(super) fn overloaded(&self, limit: usize) -> RequestError {
        RequestError::Overloaded {
            group: self.name.clone(),
            limit,
        }
    }

    /// Returns whether the node's latest health report has any problem.
    pub(super) fn has_concerns(&self) -> bool {
        !lock(&self.concerns.reasons).is_empty()
    }

    /// Refuses all further proposals and reads from the application.
    pub(crate) fn refuse(&self) {
        self.refusing.store(true, Ordering::Relaxed);
    }

    /// Records that this node was removed from its cluster. New requests are refused, and requests
    /// that are looking for a leader give up.
    pub(crate) fn mark_removed(&self) {
        self.refuse();
        self.removed.store(true, Ordering::Relaxed);
    }

    /// Returns whether [`Origin::mark_removed`] was called.
    pub(crate) fn is_removed(&self) -> bool {
        self.removed.load(Ordering::Relaxed)
    }

    /// Sets whether the local replica refuses entries and snapshots to save disk space.
    pub(crate) fn set_spared(&self, is_spared: bool) {
        self.spared.store(is_spared, Ordering::Relaxed);
    }

    /// Returns the value of the last call to [`Origin::set_spared`].
    pub(crate) fn is_spared(&self) -> bool {
        self.spared.load(Ordering::Relaxed)
    }

    /// Sets whether the local replica refuses requests because it is outvoted or suspended.
    pub(crate) fn set_outvoted(&self, is_outvoted: bool) {
        self.outvoted.store(is_outvoted, Ordering::Relaxed);
    }

    /// Returns the value of the last call to [`Origin::set_outvoted`].
    pub(crate) fn is_outvoted(&self) -> bool {
        self.outvoted.load(Ordering::Relaxed)
    }

    /// Records that the local replica holds a history that its group has abandoned. All further
    /// requests are refused.
    pub(crate) fn mark_contradicted(&self) {
        self.contradicted.store(true, Ordering::Relaxed);
    }

    /// Returns whether [`Origin::mark_contradicted`] was called.
    pub(crate) fn is_contradicted(&self) -> bool {
        self.contradicted.load(Ordering::Relaxed)
    }

    /// Checks that the application may start a proposal or a read.
    pub(crate) fn accepts(&self) -> Result<(), RequestError> {
        if self.is_contradicted() {
            return Err(self.error(self.me(), MemberError::Failed(CONTRADICTED.to_owned())));
        }
        if self.refusing.load(Ordering::Relaxed) {
            return Err(self.stopped());
        }
        if self.is_outvoted() {
            return Err(RequestError::Outvoted {
                group: self.name.clone(),
                node: self.me(),
            });
        }
        self.check_cluster()
    }

    /// Fails if most of this node's configured members are known to belong to another cluster.
    pub(crate) fn check_cluster(&self) -> Result<(), RequestError> {
        if self.concerns.is_outnumbered.load(Ordering::Relaxed) {
            return Err(RequestError::OtherCluster {
                group: self.name.clone(),
                node: self.me(),
            });
        }
        Ok(())
    }

    /// Works like [`Origin::check_cluster`], for a read that has reached this node as the leader. It
    /// also fails while the node awaits its members. The caller retries, because they join soon.
    pub(crate) fn check_read_as_leader(&self) -> Result<(), MemberError> {
        self.check_as_leader(!self.concerns.withholds(Access::Reads))
    }

    /// Works like [`Origin::check_read_as_leader`], for a write.
    pub(crate) fn check_write_as_leader(
        &self,
        has_second_voter: impl FnOnce() -> bool,
    ) -> Result<(), MemberError> {
        self.check_as_leader(self.concerns.serves_writes(has_second_voter))
    }

    fn check_as_leader(&self, is_served: bool) -> Result<(), MemberError> {
        let text = "most of its members belong to another cluster";
        self.check_cluster()
            .map_err(|_| MemberError::NotNow(text.to_owned()))?;
        if !is_served && self.concerns.withheld.meta.get() != Some(&self.name) {
            return Err(MemberError::NotNow(AWAITS_MEMBERS.to_owned()));
        }
        Ok(())
    }

    /// Waits until no request is in flight or `deadline` passes. Returns the number of requests
    /// that are still in flight.
    pub(crate) async fn settle(&self, deadline: Instant) -> usize {
        let permits = self.config.requests_max;
        let idle = self
            .requests
            .acquire_many(u32::try_from(permits).unwrap_or(u32::MAX));
        match timeout_at(deadline, idle).await {
            Ok(_) => 0,
            Err(_) => permits.saturating_sub(self.requests.available_permits()),
        }
    }

    /// Refuses all further requests.
    pub(crate) fn close(&self) {
        self.requests.close();
    }

    /// Returns whether all further requests are refused.
    pub(crate) fn is_closed(&self) -> bool {
        self.requests.is_closed()
    }

    pub(crate) fn backoff(&self) -> Backoff {
        Backoff::new(RETRY_MIN, RETRY_MAX)
    }

    /// Returns the ID and last known address of `node`, for use in an error.
    pub(crate) fn node_at(&self, node: u64) -> NodeAt {
        NodeAt::of(&self.handle, node)
    }

    /// Returns the error for a group that is stopping on this node.
    pub(crate) fn stopped(&self) -> RequestError {
        RequestError::Stopped {
            group: self.name.clone(),
        }
    }

    /// Returns the error for a request that no node served in time.
    pub(crate) fn no_leader(
        &self,
        leader: Option<u64>,
        waited: Duration,
        last: String,
    ) -> RequestError {
        RequestError::NoLeader {
            group: self.name.clone(),
            leader: leader.map(|node| self.node_at(node)),
            waited,
            last: self.concerns.explain(&self.name, last),
        }
    }

    /// Adds the unreachable `voters` to `text`, each with the cause. A cause is omitted if the
    /// health report already lists it, which happens only after the report's grace period.
    pub(super) fn with_unreachable(&self, text: String, mut voters: Vec<u64>) -> String {
        voters.retain(|&voter| !reaches(&self.handle, voter));
        voters.truncate(PEERS_NAMED_MAX);
        if voters.is_empty() {
            return text;
        }

        let concerns = self.concerns.text();
        let mut text = format!("this node cannot reach {}; {text}", nodes(&voters));
        for voter in voters {
            let cause = format!("; node {voter}: {}", link_problem(&self.handle, voter));
            if !concerns.contains(&cause) {
                text.push_str(&cause);
            }
        }
        text
    }

    /// Converts the error from one attempt into the error that the application sees. `asked` is the
    /// node that the attempt was sent to.
    pub(crate) fn error(&self, asked: u64, error: MemberError) -> RequestError {
        let group = self.name.clone();
        let asked = self.node_at(asked);
        match error {
            MemberError::TooLarge { size, limit } => RequestError::TooLarge { group, size, limit },
            MemberError::Unsendable(reason) => RequestError::Unsendable { group, reason },
            MemberError::Failed(reason) => RequestError::Failed {
                group,
                asked,
                reason,
            },
            other => RequestError::Unknown {
                group,
                asked,
                reason: self.concerns.explain(&self.name, other.to_string()),
            },
        }
    }

    /// Returns the error for an operation that did not finish within `limit`.
    pub(crate) fn timed_out(&self, limit: Duration) -> OperationError {
        OperationError::Timeout {
            group: self.name.clone(),
            limit,
        }
    }

    /// Returns the error for a group that has failed on this node.
    pub(crate) fn failed(&self, reason: impl ToString) -> OperationError {
        OperationError::Failed {
            group: self.name.clone(),
            reason: reason.to_string(),
        }
    }
}
