//! Batches proposals for the group's Raft. The fixed cost of an append equals that of dozens of
//! entries, so each group queues its proposals, and the node submits the queues of all groups
//! together (see [`cycle`]). A proposal on a quiet node goes straight to the Raft.
//!
//! A proposal touches little memory that other threads write to. A batch checks leadership once for
//! all of its proposals, and uses one timer for all of their deadlines.

mod callers;
mod cycle;
mod lag;
mod patience;
mod queue;

use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::{FutureExt as _, TryFutureExt as _, TryStreamExt as _};
use openraft::async_runtime::WatchReceiver as _;
use openraft::errors::RaftError;
use openraft::storage::RaftStateMachine;
use openraft::vote::{RaftLeaderId as _, RaftVote as _};
use openraft::{Raft, RaftTypeConfig};
use quicraft_transport::openraft_010::compat::CallWithDefault as _;
use quicraft_transport::{NodeId, batch};
use tokio::sync::SemaphorePermit;
use tokio::task::coop::unconstrained;
use tokio::time::{Instant, timeout_at};

use self::callers::{Callers, outcome};
use self::cycle::{Batches, Member};
use self::lag::{Applied, EntryTime, until_parked};
use self::patience::{PATIENCE_MAX, Patience, is_near};
use self::queue::WriteQueue;
use super::{LocalRaft, errors};
use crate::clock::{ClockReading, ClusterClock, Stamping};
use crate::forward::{MemberError, OnParked, ProposeHere, Proposing, Response, Written};
use crate::lock::lock;

pub(crate) use self::cycle::Cycles;

/// An upper bound on the time until a queued proposal is submitted, allowing for the pause between
/// two cycles and for late timers.
const SUBMITTED_WITHIN: Duration = PATIENCE_MAX.saturating_mul(2);

/// Submits the proposals of the application and of peers to the local Raft.
pub(super) struct Writer<C: RaftTypeConfig, SM: RaftStateMachine<C>> {
    raft: Arc<LocalRaft<C, SM>>,
    cycles: Arc<Cycles>,
    queue: Mutex<WriteQueue<C::D, Written<C>>>,
    patience: Mutex<Patience>,
    applied: Applied,
    entry_time: EntryTime,
    /// Whether this node was the leader for the last batch, and that batch had several proposals.
    is_busy: AtomicBool,
    stamping: Option<Stamping<C::D>>,
    /// The latest term in which a command has needed a stamp, and when that first happened.
    stamping_since: Mutex<Option<(C::Term, Instant)>>,
}

impl<C: RaftTypeConfig, SM: RaftStateMachine<C>> Writer<C, SM> {
    pub(super) fn new(
        raft: Arc<LocalRaft<C, SM>>,
        cycles: Arc<Cycles>,
        stamping: Option<Stamping<C::D>>,
    ) -> Self {
        Self {
            raft,
            cycles,
            queue: Mutex::new(WriteQueue::new()),
            patience: Mutex::default(),
            applied: Applied::default(),
            entry_time: EntryTime::default(),
            is_busy: AtomicBool::new(false),
            stamping,
            stamping_since: Mutex::default(),
        }
    }

    /// Works like [`ProposeHere::propose`], for a command that the caller owns.
    pub(super) async fn submit_one(
        self: &Arc<Self>,
        mut command: C::D,
        bytes: usize,
        deadline: Instant,
        on_parked: impl FnOnce(),
    ) -> Result<Written<C>, MemberError> {
        let now = Instant::now();
        let left = deadline.saturating_duration_since(now);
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
        let ahead = || self.applied.remaining(&self.raft) + lock(&self.queue).len() as u64;
        if self.entry_time.is_too_long(ahead, left, now) && self.leads() {
            return Err(MemberError::behind());
        }
        if let Some(Stamping { stamper, clock }) = &self.stamping
            && stamper.wants_time(&command)
        {
            let after = self.stamping_since();
            let reading = match clock.read_if_compared(after) {
                Some(reading) => reading,
                // Boxed to keep the future of every later proposal small.
                None => self.ask_time(clock, after, deadline).boxed().await?,
            };
            command = stamper.stamp_reading(command, reading);
        }
        // While the group is busy, only a batch checks that this node is still the leader.
        let is_quiet = !self.is_busy.load(Ordering::Relaxed) && lock(&self.queue).is_drained();
        if is_quiet && let Some(permit) = self.cycles.admit_lone() {
            return self.write_alone(command, deadline, permit, on_parked).await;
        }
        let queued = lock(&self.queue).push(command, bytes, deadline);
        batch::note_work();
        if queued.is_first {
            self.schedule();
        }
        if queued.is_full {
            self.cycles.hurry();
        }
        // Once the proposal is submitted, its batch enforces the deadline.
        let response = outcome(queued.response, on_parked);
        let response = if left > SUBMITTED_WITHIN {
            response.await
        } else {
            let response = timeout_at(deadline, response).await;
            response.map_err(|_| MemberError::late())?
        };
        // The response channel is dropped if the Raft has stopped.
        let stopped = || errors::of_fatal(&self.raft.stop_reason(), MemberError::Unknown);
        response.unwrap_or_else(|| Err(stopped()))
    }

    /// Returns whether this node is probably the leader. Under load, this only checks that the node
    /// was the leader when the previous batch was submitted.
    fn leads(&self) -> bool {
        self.is_busy.load(Ordering::Relaxed)
            || self.raft.named_leader() == Some(self.raft.origin.me())
    }

    /// Returns an instant that is later than all stamps from earlier terms in the log.
    ///
    /// An earlier leader may have noticed that the clocks were set back. A reading from before that
    /// would look as if they had jumped forward again.
    fn stamping_since(&self) -> Instant {
        let term = self
            .raft
            .server_now
            .borrow_watched()
            .vote
            .leader_id()
            .term();
        let mut since = lock(&self.stamping_since);
        since.take_if(|it| it.0 != term);
        since.get_or_insert_with(|| (term, Instant::now())).1
    }

    /// Waits until this node knows the cluster's time, from a comparison `after` the given instant.
    async fn ask_time(
        &self,
        clock: &ClusterClock,
        after: Instant,
        deadline: Instant,
    ) -> Result<ClockReading, MemberError> {
        let (me, leader) = (self.raft.origin.me(), self.raft.live_leader());
        if leader != Some(me) {
            return Err(MemberError::NotLeader(leader));
        }
        let voters = self.raft.other_voters().chain([me]).collect();
        let text = "it is the leader, but too few nodes have reported their time to it";
        let now = clock.establish(voters, after, deadline).await;
        now.ok_or_else(|| MemberError::NotNow(text.to_owned()))
    }

    async fn write_alone(
        &self,
        command: C::D,
        deadline: Instant,
        permit: SemaphorePermit<'_>,
        on_parked: impl FnOnce(),
    ) -> Result<Written<C>, MemberError> {
        // The Raft has not seen the command, so even a non-idempotent one can be sent to another
        // node.
        if self.raft.is_left_to_others() {
            return Err(MemberError::NotLeader(None));
        }
        if self.raft.has_full_backlog() && self.leads() {
            return Err(MemberError::behind());
        }
        let (started, entries) = (Instant::now(), self.applied.remaining(&self.raft) + 1);
        let mut written = pin!(timeout_at(deadline, self.raft.client_write(command)));
        let written = tokio::select! {
            biased;
            written = &mut written => {
                self.entry_time.record_prompt(started.elapsed(), entries);
                written
            }
            () = until_parked(&self.raft) => {
                // Other groups need the permit for their own lone proposals.
                drop(permit);
                on_parked();
                let written = written.await;
                self.entry_time.record_parked(started.elapsed(), entries);
                written
            }
        };
        let written = written.map_err(|_| MemberError::late())?;
        let written = written.map_err(|error| errors::of_write(&self.raft, error))?;
        self.applied.record(written.log_id.index);
        lock(&self.patience).end_lone(started.elapsed());
        Ok((written.log_id, written.data))
    }

    /// Arranges for the queue to be drained.
    fn schedule(self: &Arc<Self>) {
        let patience = lock(&self.patience).get(Instant::now(), || self.are_voters_near());
        match patience {
            Some(patience) => self.cycles.join(Arc::downgrade(self) as _, patience),
            None => self.cycles.bypass(Arc::clone(self) as _),
        }
    }

    /// Writes a batch and sends each caller the outcome of its command.
    async fn write_batch(self: Arc<Self>, commands: Vec<C::D>, mut callers: Callers<Written<C>>) {
        let (started, count) = (Instant::now(), callers.len());
        let entries = self.applied.remaining(&self.raft) + count;
        let results = Raft::client_write_many.call_with_default(&self.raft.raft, commands);
        let results = results.try_flatten_stream();
        let responses = results.map_ok(|result| match result {
            Ok(written) => {
                self.applied.record(written.log_id.index);
                Ok((written.log_id, written.response))
            }
            Err(error) => Err(errors::of_write(&self.raft, RaftError::APIError(error))),
        });
        let mut responses = pin!(responses);
        // An error means that the Raft has stopped. Callers detect that when their response
        // channels are dropped.
        tokio::select! {
            biased;
            () = callers.respond(&mut responses) => {
                self.entry_time.record_prompt(started.elapsed(), entries);
            }
            () = until_parked(&self.raft) => {
                // Parking lets more proposals in, so they need an estimate before this batch ends.
                if callers.len() < count {
                    self.entry_time.record_parked(started.elapsed(), entries - callers.len());
                }
                callers.park();
                callers.respond(responses).await;
                self.entry_time.record_parked(started.elapsed(), entries);
            }
        }
        lock(&self.patience).end_batch(started.elapsed());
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

impl<C, SM> ProposeHere<C> for Writer<C, SM>
where
    C: RaftTypeConfig<D: Clone>,
    SM: RaftStateMachine<C>,
{
    fn seems_to_lead(&self) -> bool {
        self.leads()
    }

    fn propose<'a>(
        self: Arc<Self>,
        command: &C::D,
        bytes: usize,
        deadline: Instant,
        on_parked: OnParked<'a>,
    ) -> Proposing<'a> {
        let command = command.clone();
        Box::pin(async move {
            let written = self.submit_one(command, bytes, deadline, on_parked).await?;
            Ok(Response::Written(Box::new(written)))
        })
    }
}

impl<C: RaftTypeConfig, SM: RaftStateMachine<C>> Member for Writer<C, SM> {
    fn submit(self: Arc<Self>, batches: &mut Batches) -> usize {
        let mut prompt = 0;
        loop {
            let Some((commands, callers)) = lock(&self.queue).take() else {
                return prompt;
            };
            let leader = self.raft.live_leader();
            let leads = leader == Some(self.raft.origin.me());
            let is_busy = leads && commands.len() > 1;
            self.is_busy.store(is_busy, Ordering::Relaxed);
            if !leads {
                callers.fail(&MemberError::NotLeader(leader));
                continue;
            }
            if self.raft.has_full_backlog() {
                callers.fail(&MemberError::behind());
                continue;
            }
            if lock(&self.patience).begin_batch() {
                prompt += commands.len();
            }
            let mut written = Box::pin(Arc::clone(&self).write_batch(commands, callers));
            // Poll the write once here, so that batches reach the Raft in order. A cycle with many
            // groups would otherwise use up the task's budget.
            if unconstrained(written.as_mut()).now_or_never().is_none() {
                batches.push(written);
            }
        }
    }
}
