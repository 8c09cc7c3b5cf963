//! Proposals on their way to the group's Raft. Those that come while others are under way go together, so that one
//! append and one round trip serve all of them.
//!
//! Clients that were answered together ask again together, and are kept so: an append costs as much as dozens of
//! entries, and a batch that was split once would stay split.
//!
//! A proposal among many touches little memory that other threads write. Its batch looks for it whether this node
//! leads, and has one timer for all deadlines.

mod callers;
mod queue;

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{FutureExt as _, TryFutureExt as _, TryStreamExt as _};
use openraft::RaftTypeConfig;
use openraft::async_runtime::WatchReceiver as _;
use openraft::errors::{Fatal, RaftError};
use openraft::storage::RaftStateMachine;
use quicraft_transport::NodeId;
use tokio::time::{Instant, timeout_at};

use self::callers::Callers;
use self::queue::{Admitted, Turn, WriteQueue};
use super::LocalRaft;
use super::answer::ended;
use crate::forward::{MemberError, Written};

/// The longest that a proposal waits for others: a follower far away costs it no second round trip.
const WAIT_MAX: Duration = Duration::from_millis(1);

/// The same where all voters are near, so that a batch takes its time for processors and disks, and a third one would
/// only queue there. It keeps proposals from staying here when a group commits nothing.
const NEAR_WAIT_MAX: Duration = Duration::from_millis(25);

/// The shortest round trip to a voter that is near: a second one costs no more than [`WAIT_MAX`].
const NEAR: Duration = WAIT_MAX;

/// The next batch has left by then, also with timers that are late.
const NEXT_BATCH_WITHIN: Duration = NEAR_WAIT_MAX.saturating_mul(2);

/// The proposals of a group on this node.
pub(super) type Writes<C> = WriteQueue<<C as RaftTypeConfig>::D, Written<C>>;

impl<C: RaftTypeConfig, SM: RaftStateMachine<C>> LocalRaft<C, SM> {
    /// Whether this node leads, or led when the last of many proposals came.
    pub(super) fn seems_to_lead(&self) -> bool {
        self.writes.is_busy() || self.named_leader() == Some(self.origin.me())
    }

    /// Proposes a command of so many bytes to the Raft of this node. It ends by the deadline.
    ///
    /// When it is dropped, the command may have been run or not, and may still be.
    pub(super) async fn propose(
        self: &Arc<Self>,
        command: C::D,
        bytes: usize,
        deadline: Instant,
    ) -> Result<Written<C>, MemberError> {
        let left = deadline.saturating_duration_since(Instant::now());
        if left.is_zero() {
            return Err(MemberError::NotNow("the deadline has passed".to_owned()));
        }
        let queued = match self.writes.admit(command, bytes, deadline) {
            Admitted::Queued(queued) => queued,
            Admitted::Alone(command, _turn) => return self.write_alone(command, deadline).await,
        };
        if queued.is_unserved {
            let runtime = self.origin.handle.runtime();
            drop(runtime.spawn(Arc::clone(self).serve_queue()));
        }
        let answer = if queued.is_in_next_batch && left > NEXT_BATCH_WITHIN {
            queued.answer.await
        } else {
            let answer = timeout_at(deadline, queued.answer).await;
            answer.map_err(|_| MemberError::late())?
        };
        answer.unwrap_or_else(|_| Err(self.cut()))
    }

    async fn write_alone(
        &self,
        command: C::D,
        deadline: Instant,
    ) -> Result<Written<C>, MemberError> {
        // It was not given the command, so even one that may be run only once may go to another node.
        if self.is_left_to_others() {
            return Err(MemberError::NotLeader(None));
        }
        let written = timeout_at(deadline, self.client_write(command)).await;
        let written = written.map_err(|_| MemberError::late())?;
        let written = written.map_err(|error| self.not_written(error))?;
        Ok((written.log_id, written.data))
    }

    /// Proposes what waits, until nothing does.
    async fn serve_queue(self: Arc<Self>) {
        loop {
            // Whoever waits is served when the time is up.
            let mut turn = self.writes.turn_within(WAIT_MAX).await;
            if turn.is_none() && self.are_voters_near() {
                turn = self.writes.turn_within(NEAR_WAIT_MAX - WAIT_MAX).await;
            }
            self.writes.gather().await;
            let Some((commands, callers)) = self.writes.take() else {
                return;
            };
            let leader = self.live_leader();
            let leads = leader == Some(self.origin.me());
            self.writes.set_busy(leads && commands.len() > 1);
            if !leads {
                callers.fail(&MemberError::NotLeader(leader));
                continue;
            }
            let mut written = Box::pin(Arc::clone(&self).write_batch(commands, callers, turn));
            // It begins here, so that batches reach the Raft in their order.
            if written.as_mut().now_or_never().is_none() {
                drop(self.origin.handle.runtime().spawn(written));
            }
        }
    }

    /// Writes a batch and tells each caller what has become of its command.
    async fn write_batch(
        self: Arc<Self>,
        commands: Vec<C::D>,
        callers: Callers<Written<C>>,
        _turn: Option<Turn>,
    ) {
        let results = self.client_write_many(commands).try_flatten_stream();
        let answers = results.map_ok(|result| match result {
            Ok(written) => Ok((written.log_id, written.response)),
            Err(error) => Err(self.not_written(RaftError::APIError(error))),
        });
        // Without results there is no Raft, which the callers find when their answers are dropped.
        callers.answer(pin!(answers)).await;
    }

    /// Whether no voter is far. One without a link takes no part in a commit.
    fn are_voters_near(&self) -> bool {
        let handle = &self.origin.handle;
        let voters = self.other_voters().flat_map(NodeId::new);
        let mut peers = voters.map(|node| handle.peer(node));
        peers.all(|peer| is_near(peer.min_rtt(), peer.rtt()))
    }

    /// Why a proposal has no answer: the metrics of a Raft that has ended say what ended it.
    fn cut(&self) -> MemberError {
        let state = self.metrics().borrow_watched().running_state.clone();
        ended(&state.err().unwrap_or(Fatal::Stopped), MemberError::Unknown)
    }
}

/// The shortest round trip stays when a route becomes longer, so the present one counts too.
fn is_near(min_rtt: Option<Duration>, rtt: Option<Duration>) -> bool {
    min_rtt.is_none_or(|min| min <= NEAR) && rtt.is_none_or(|now| now <= NEAR_WAIT_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_voter_is_near_at_the_limits_and_not_past_them() {
        let past = Duration::from_nanos(1);
        assert!(is_near(None, None));
        assert!(is_near(Some(NEAR), Some(NEAR_WAIT_MAX)));
        assert!(!is_near(Some(NEAR + past), Some(NEAR + past)));
        assert!(!is_near(Some(NEAR), Some(NEAR_WAIT_MAX + past)));
    }
}
