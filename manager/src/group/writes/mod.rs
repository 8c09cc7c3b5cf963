//! Batches proposals for the group's Raft. The fixed cost of an append equals that of dozens of
//! entries, so each group queues its proposals, and the node submits the queues of all groups
//! together (see [`cycle`]).
//!
//! A caller submits several commands together. They share their checks, their clock reading and their
//! channel, and each caller enforces its own deadlines.

mod callers;
mod cycle;
mod lag;
mod patience;
mod queue;

use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use futures_util::{FutureExt as _, Stream, StreamExt as _, TryFutureExt as _, TryStreamExt as _};
use openraft::RaftTypeConfig;
use openraft::async_runtime::WatchReceiver as _;
use openraft::errors::RaftError;
use openraft::raft::WriteOption;
use openraft::storage::RaftStateMachine;
use openraft::vote::{RaftLeaderId as _, RaftVote as _};
use quicraft_transport::NodeId;
use quicraft_transport::internal::{batch, lock};
use tokio::task::coop::unconstrained;
use tokio::time::{Instant, timeout_at};

use self::callers::{Callers, abandoned};
use self::cycle::{Batches, Member};
use self::lag::{Applied, EntryTime, until_parked};
use self::patience::{Patience, is_near};
use self::queue::{Batch, WriteQueue};
use super::{LocalRaft, errors};
use crate::observation::clock::{ClockReading, ClusterClock, Stamping};
use crate::requests::forward::{
    Awaited, MemberError, Outcome, ProposeHere, Replying, Response, Submission, Written,
};

pub(crate) use self::cycle::Cycles;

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

    /// Works like [`ProposeHere::propose`], for commands that the caller owns.
    pub(super) async fn write(
        self: &Arc<Self>,
        mut batch: Vec<Submission<C::D>>,
    ) -> Result<Vec<Outcome<Written<C>>>, MemberError> {
        self.raft.timers.record_request();
        self.raft.timers.check_quorum()?;
        let has_second_voter = || self.raft.other_voters().next().is_some();
        self.raft.origin.check_write_as_leader(has_second_voter)?;
        // Refuse writes on an outvoted replica, because the response would come from a wrong state.
        if self.raft.origin.is_outvoted() {
            let text = "its replica differs from the others, so it does not serve";
            return Err(MemberError::NotNow(text.to_owned()));
        }

        let refusals = self.admit(&mut batch);
        let mut outcomes = Vec::new();
        if let Some(deadline) = batch.iter().map(|submission| submission.deadline).max() {
            let bytes = batch.iter().map(|submission| submission.bytes).sum();
            let commands = self.stamp(batch).await?;
            let queued = lock(&self.queue).push(commands, bytes, deadline);
            batch::note_work();
            if queued.is_first {
                self.schedule();
            }
            if queued.is_full {
                self.cycles.hurry();
            }
            outcomes = queued.outcomes.await.map_err(|_| abandoned())?;
        }

        for (position, refusal) in refusals {
            outcomes.insert(position, Outcome::Ready(Err(refusal)));
        }
        Ok(outcomes)
    }

    /// Removes the commands from `batch` that could not be applied in time. Returns the position of
    /// each, and the reason.
    fn admit(&self, batch: &mut Vec<Submission<C::D>>) -> Vec<(usize, MemberError)> {
        let now = Instant::now();
        let mut admitted = 0;
        let mut refusals = Vec::new();
        batch.retain(|submission| {
            let left = submission.deadline.saturating_duration_since(now);
            let entries_ahead = || {
                let in_log = self.applied.remaining(&self.raft);
                let queued = lock(&self.queue).len() + admitted;
                in_log + queued as u64
            };
            let refusal = if left.is_zero() {
                MemberError::NotNow("the deadline has passed".to_owned())
            } else if self.entry_time.is_too_long(entries_ahead, left, now) && self.leads() {
                MemberError::Behind
            } else {
                admitted += 1;
                return true;
            };
            let position = admitted + refusals.len();
            refusals.push((position, refusal));
            false
        });
        refusals
    }

    /// Returns the commands of `batch`, after adding the cluster's time to those that need it.
    async fn stamp(&self, batch: Vec<Submission<C::D>>) -> Result<Vec<C::D>, MemberError> {
        let deadline = batch.iter().map(|submission| submission.deadline).min();
        let mut commands = Vec::with_capacity(batch.len());
        // The clock is read at most once, for the first command that needs it.
        let mut shared_reading = None;
        for Submission { mut command, .. } in batch {
            if let Some(Stamping { stamper, clock }) = &self.stamping
                && let Some(deadline) = deadline
                && stamper.wants_time(&command)
            {
                let reading = match shared_reading {
                    Some(reading) => reading,
                    None => self.read_time(clock, deadline).await?,
                };
                shared_reading = Some(reading);
                command = stamper.stamp_reading(command, reading);
            }
            commands.push(command);
        }
        Ok(commands)
    }

    /// Returns whether this node is probably the leader. Under load, this only checks that the node
    /// was the leader when the previous batch was submitted.
    fn leads(&self) -> bool {
        self.is_busy.load(Ordering::Relaxed)
            || self.raft.named_leader() == Some(self.raft.origin.me())
    }

    /// Returns an instant that is later than all stamps from earlier terms in the log.
    ///
    /// The clock must be compared after this instant, because an earlier leader may have noticed
    /// that the clocks were set back. A reading from before that change would look as if the clocks
    /// had jumped forward again.
    fn stamping_since(&self) -> Instant {
        let term = self
            .raft
            .server_now
            .borrow_watched()
            .vote
            .leader_id()
            .term();
        let mut latest = lock(&self.stamping_since);
        if let Some((latest_term, since)) = *latest
            && latest_term == term
        {
            return since;
        }
        let now = Instant::now();
        *latest = Some((term, now));
        now
    }

    /// Returns the cluster's time, and waits if this node does not know it in the current term yet.
    async fn read_time(
        &self,
        clock: &ClusterClock,
        deadline: Instant,
    ) -> Result<ClockReading, MemberError> {
        let after = self.stamping_since();
        if let Some(reading) = clock.read_if_compared(after) {
            return Ok(reading);
        }

        let me = self.raft.origin.me();
        let leader = self.raft.live_leader();
        if leader != Some(me) {
            return Err(MemberError::NotLeader(leader));
        }
        let voters = self.raft.other_voters().chain([me]).collect();
        // Boxed to keep the future of every later batch small.
        let reading = clock.establish(voters, after, deadline).boxed().await;
        reading.ok_or_else(|| {
            let text = "it is the leader, but too few nodes have reported their time to it";
            MemberError::NotNow(text.to_owned())
        })
    }

    /// Arranges for the queue to be drained.
    fn schedule(self: &Arc<Self>) {
        let patience = lock(&self.patience).get(Instant::now(), || self.are_voters_near());
        match patience {
            Some(patience) => self.cycles.join(Arc::downgrade(self) as _, patience),
            None => self.cycles.bypass(Arc::clone(self) as _),
        }
    }

    /// Writes a batch and sends each caller the outcomes of its commands.
    async fn write_batch(self: Arc<Self>, batch: Batch<C::D, Written<C>>) {
        let mut callers = batch.callers;
        let deadline = batch.deadline;
        let started = Instant::now();
        let count = callers.len();
        let entries = self.applied.remaining(&self.raft) + count;

        let results = self
            .raft
            .client_write_many(batch.commands, WriteOption::default());
        let responses = results.try_flatten_stream().map_ok(|result| match result {
            Ok(written) => {
                self.applied.record(written.log_id.index);
                Ok((written.log_id, written.response))
            }
            Err(error) => Err(errors::of_write(&self.raft, RaftError::APIError(error))),
        });
        let mut responses = pin!(responses);

        let ended = tokio::select! {
            biased;
            ended = timeout_at(deadline, deliver(&mut responses, &mut callers)) => {
                self.entry_time.record_prompt(started.elapsed(), entries);
                ended
            }
            committed = until_parked(&self.raft) => {
                let record_applied = |entries| {
                    if let Some(committed) = committed {
                        self.entry_time.record_parked(committed.elapsed(), entries);
                    }
                };
                // Estimate the time per entry now. Parking lets more proposals in, and admitting
                // them needs an estimate before this batch ends.
                if callers.len() < count {
                    record_applied(entries - callers.len());
                }
                callers.park(match committed {
                    Some(_) => Awaited::StateMachine,
                    None => Awaited::Majority,
                });
                let ended = timeout_at(deadline, deliver(&mut responses, &mut callers)).await;
                record_applied(entries);
                ended
            }
        };

        lock(&self.patience).end_batch(started.elapsed());
        if callers.len() > 0 {
            let error = match ended {
                Ok(()) => errors::of_fatal(&self.raft.stop_reason(), MemberError::Unknown),
                Err(_) => MemberError::late(),
            };
            callers.fail(&error);
        }
    }

    /// Returns whether every voter has a short round-trip time to this node. Voters that are not
    /// connected are ignored, because they take no part in commits.
    fn are_voters_near(&self) -> bool {
        let handle = &self.raft.origin.handle;
        self.raft
            .other_voters()
            .filter_map(|node| NodeId::new(node).ok())
            .map(|node| handle.peer(node))
            .all(|peer| is_near(peer.min_rtt(), peer.rtt()))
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

    fn propose(self: Arc<Self>, batch: &mut dyn Iterator<Item = Submission<&C::D>>) -> Replying {
        let batch = batch
            .map(|submission| Submission {
                command: submission.command.clone(),
                bytes: submission.bytes,
                deadline: submission.deadline,
            })
            .collect();
        Box::pin(async move {
            let outcomes = self.write(batch).await?;
            let responses = outcomes
                .into_iter()
                .map(|outcome| outcome.map(|written| Response::Written(Box::new(written))));
            Ok(responses.collect())
        })
    }
}

/// Passes `responses` to their callers, until they end or the Raft stops. No response is lost if the
/// future is dropped.
async fn deliver<R: Send + 'static, E>(
    responses: &mut (impl Stream<Item = Result<Result<R, MemberError>, E>> + Unpin),
    callers: &mut Callers<R>,
) {
    while let Some(Ok(response)) = responses.next().await {
        callers.respond(response);
    }
}

impl<C: RaftTypeConfig, SM: RaftStateMachine<C>> Member for Writer<C, SM> {
    fn submit(self: Arc<Self>, batches: &mut Batches) -> usize {
        let mut prompt_proposals = 0;
        loop {
            let Some(batch) = lock(&self.queue).take() else {
                return prompt_proposals;
            };

            let leader = self.raft.live_leader();
            let leads = leader == Some(self.raft.origin.me());
            let is_busy = leads && batch.commands.len() > 1;
            self.is_busy.store(is_busy, Ordering::Relaxed);
            if !leads {
                batch.callers.fail(&MemberError::NotLeader(leader));
                continue;
            }
            if self.raft.has_full_backlog() {
                batch.callers.fail(&MemberError::Behind);
                continue;
            }

            let is_prompt = lock(&self.patience).begin_batch();
            if is_prompt {
                prompt_proposals += batch.commands.len();
            }
            let mut written = Box::pin(Arc::clone(&self).write_batch(batch));
            // Poll the write once here, so that batches reach the Raft in order. The poll is
            // unconstrained, because a cycle with many groups would otherwise use up the task's
            // cooperative budget.
            if unconstrained(written.as_mut()).now_or_never().is_none() {
                batches.push(written);
            }
        }
    }
}
