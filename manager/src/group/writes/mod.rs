//! Batches proposals for the group's Raft. Proposals that arrive while others are in flight are
//! submitted together, so that they share one append and one round trip.
//!
//! Clients that receive their responses together tend to send their next requests together, and
//! batching tries to keep those requests in one batch. This matters because the fixed cost of an
//! append equals that of dozens of entries, and clients that are split across two batches once tend
//! to stay split.
//!
//! A batched proposal touches little memory that other threads write to. The batch checks
//! leadership once for all of its proposals, and uses one timer for all of their deadlines.

mod callers;
mod queue;

use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use futures_util::{FutureExt as _, TryFutureExt as _, TryStreamExt as _};
use openraft::errors::RaftError;
use openraft::storage::RaftStateMachine;
use openraft::{Raft, RaftTypeConfig};
use quicraft_transport::NodeId;
use quicraft_transport::openraft_010::compat::CallWithDefault as _;
use tokio::time::{Instant, timeout_at};

use self::callers::Callers;
use self::queue::{Admitted, Permit, WriteQueue};
use super::{LocalRaft, errors};
use crate::clock::{ClusterClock, Stamping};
use crate::forward::{MemberError, Written};

/// The maximum time that a proposal waits for an earlier batch to finish. The limit is short so
/// that, with distant followers, a proposal does not wait for a whole extra round trip.
const WAIT_MAX: Duration = Duration::from_millis(1);

/// The maximum time that a proposal waits for an earlier batch to finish when all voters are
/// nearby.
///
/// With nearby voters, batches spend their time on CPUs and disks, so submitting a third batch
/// early would only make it wait elsewhere. The limit keeps proposals from waiting indefinitely
/// when the group commits nothing.
const NEAR_WAIT_MAX: Duration = Duration::from_millis(25);

/// A voter counts as nearby if its minimum round-trip time is at most this value. Waiting for an
/// extra round trip to such a voter costs no more than [`WAIT_MAX`].
const NEAR: Duration = WAIT_MAX;

/// An upper bound on the time until the next batch is submitted, allowing for late timers.
const NEXT_BATCH_WITHIN: Duration = NEAR_WAIT_MAX.saturating_mul(2);

/// Submits the proposals of the application and of peers to the local Raft.
pub(super) struct Writer<C: RaftTypeConfig, SM: RaftStateMachine<C>> {
    raft: Arc<LocalRaft<C, SM>>,
    queue: WriteQueue<C::D, Written<C>>,
    stamping: Option<Stamping<C::D>>,
}

impl<C: RaftTypeConfig, SM: RaftStateMachine<C>> Writer<C, SM> {
    pub(super) fn new(raft: Arc<LocalRaft<C, SM>>, stamping: Option<Stamping<C::D>>) -> Self {
        let queue = WriteQueue::new();
        Self {
            raft,
            queue,
            stamping,
        }
    }

    /// Returns whether this node is probably the leader. Under load, this only checks that the node
    /// was the leader when the previous batch was submitted.
    pub(super) fn seems_to_lead(&self) -> bool {
        self.queue.is_busy() || self.raft.named_leader() == Some(self.raft.origin.me())
    }

    /// Proposes a command to the local Raft, and returns by `deadline` at the latest. `bytes` is
    /// the command's encoded size.
    ///
    /// If the future is dropped, the command may have been applied already, or may be applied
    /// later.
    pub(super) async fn propose(
        self: &Arc<Self>,
        mut command: C::D,
        bytes: usize,
        deadline: Instant,
    ) -> Result<Written<C>, MemberError> {
        let left = deadline.saturating_duration_since(Instant::now());
        if left.is_zero() {
            return Err(MemberError::NotNow("the deadline has passed".to_owned()));
        }
        self.raft.timers.record_request();
        self.raft.timers.check_quorum()?;
        // The response would come from a wrong state.
        if self.raft.origin.is_outvoted() {
            let text = "its replica differs from the majority, so it is stepping down";
            return Err(MemberError::NotNow(text.to_owned()));
        }
        if let Some(Stamping { stamper, clock }) = &self.stamping
            && stamper.wants_time(&command)
        {
            let now = match clock.now() {
                Some(now) => now,
                // Boxed to keep the future of every later proposal small.
                None => self.first_time(clock, deadline).boxed().await?,
            };
            command = stamper.stamp(command, now);
        }
        let queued = match self.queue.admit(command, bytes, deadline) {
            Admitted::Queued(queued) => queued,
            Admitted::Alone(command, _permit) => return self.write_alone(command, deadline).await,
        };
        if queued.is_unserved {
            let runtime = self.raft.origin.handle.runtime();
            drop(runtime.spawn(Arc::clone(self).serve_queue()));
        }
        let response = if queued.is_in_next_batch && left > NEXT_BATCH_WITHIN {
            queued.response.await
        } else {
            let response = timeout_at(deadline, queued.response).await;
            response.map_err(|_| MemberError::late())?
        };
        // The response channel is dropped if the Raft has stopped.
        let stopped = || errors::of_fatal(&self.raft.stop_reason(), MemberError::Unknown);
        response.unwrap_or_else(|_| Err(stopped()))
    }

    /// Waits until this node knows the cluster's time.
    async fn first_time(
        &self,
        clock: &ClusterClock,
        deadline: Instant,
    ) -> Result<SystemTime, MemberError> {
        let (me, leader) = (self.raft.origin.me(), self.raft.live_leader());
        if leader != Some(me) {
            return Err(MemberError::NotLeader(leader));
        }
        let voters = self.raft.other_voters().chain([me]).collect();
        let text = "it is the leader, but a majority of the voters has not told it the time";
        let now = clock.establish(voters, deadline).await;
        now.ok_or_else(|| MemberError::NotNow(text.to_owned()))
    }

    async fn write_alone(
        &self,
        command: C::D,
        deadline: Instant,
    ) -> Result<Written<C>, MemberError> {
        // The Raft has not seen the command, so even a non-idempotent one can be sent to another
        // node.
        if self.raft.is_left_to_others() {
            return Err(MemberError::NotLeader(None));
        }
        let written = timeout_at(deadline, self.raft.client_write(command)).await;
        let written = written.map_err(|_| MemberError::late())?;
        let written = written.map_err(|error| errors::of_write(&self.raft, error))?;
        Ok((written.log_id, written.data))
    }

    /// Submits queued proposals in batches until the queue is empty.
    async fn serve_queue(self: Arc<Self>) {
        loop {
            // If no permit becomes available in time, the batch is submitted without one.
            let mut permit = self.queue.permit_within(WAIT_MAX).await;
            if permit.is_none() && self.are_voters_near() {
                permit = self.queue.permit_within(NEAR_WAIT_MAX - WAIT_MAX).await;
            }
            self.queue.gather().await;
            let Some((commands, callers)) = self.queue.take() else {
                return;
            };
            let leader = self.raft.live_leader();
            let leads = leader == Some(self.raft.origin.me());
            self.queue.set_busy(leads && commands.len() > 1);
            if !leads {
                callers.fail(&MemberError::NotLeader(leader));
                continue;
            }
            let mut written = Box::pin(Arc::clone(&self).write_batch(commands, callers, permit));
            // Poll the write once here, so that batches reach the Raft in order.
            if written.as_mut().now_or_never().is_none() {
                drop(self.raft.origin.handle.runtime().spawn(written));
            }
        }
    }

    /// Writes a batch and sends each caller the outcome of its command.
    async fn write_batch(
        self: Arc<Self>,
        commands: Vec<C::D>,
        callers: Callers<Written<C>>,
        _permit: Option<Permit>,
    ) {
        let results = Raft::client_write_many.call_with_default(&self.raft.raft, commands);
        let results = results.try_flatten_stream();
        let responses = results.map_ok(|result| match result {
            Ok(written) => Ok((written.log_id, written.response)),
            Err(error) => Err(errors::of_write(&self.raft, RaftError::APIError(error))),
        });
        // An error means that the Raft has stopped. Callers detect that when their response
        // channels are dropped.
        callers.respond(pin!(responses)).await;
    }

    /// Returns whether every voter has a short round-trip time to this node. Voters that are not
    /// connected are ignored, because they take no part in commits.
    fn are_voters_near(&self) -> bool {
        let handle = &self.raft.origin.handle;
        let voters = self.raft.other_voters().flat_map(NodeId::new);
        let mut peers = voters.map(|node| handle.peer(node));
        peers.all(|peer| is_near(peer.min_rtt(), peer.rtt()))
    }
}

/// Returns whether a voter with the given minimum and current round-trip times counts as nearby.
/// The current time is checked too, because the minimum does not grow when the network route
/// becomes longer.
fn is_near(min_rtt: Option<Duration>, rtt: Option<Duration>) -> bool {
    min_rtt.is_none_or(|min| min <= NEAR) && rtt.is_none_or(|now| now <= NEAR_WAIT_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn voter_is_near_only_within_both_rtt_limits() {
        let past = Duration::from_nanos(1);
        assert!(is_near(None, None));
        assert!(is_near(Some(NEAR), Some(NEAR_WAIT_MAX)));
        assert!(!is_near(Some(NEAR + past), Some(NEAR + past)));
        assert!(!is_near(Some(NEAR), Some(NEAR_WAIT_MAX + past)));
    }
}
