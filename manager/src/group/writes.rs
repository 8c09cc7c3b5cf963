//! Proposals on their way to the group's Raft. Those that come while others are under way go together, so that one
//! append and one round trip serve all of them.
//!
//! Clients that were answered together ask again together, and are kept so: an append costs as much as dozens of
//! entries, and a batch that was split once would stay split.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::BoxStream;
use openraft::RaftTypeConfig;
use openraft::async_runtime::WatchReceiver as _;
use openraft::errors::{Fatal, RaftError};
use openraft::raft::WriteResult;
use openraft::storage::RaftStateMachine;
use quicraft_transport::NodeId;
use quicraft_transport::task::yield_once;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::time::timeout;

use super::LocalRaft;
use super::answer::ended;
use crate::batch::that_fit;
use crate::forward::{MemberError, Written};
use crate::lock::lock;

/// Batches that may be under way before a proposal waits for one to end. With one alone the leader would be idle
/// while its followers write.
const UNDER_WAY_MAX: usize = 2;

/// The longest that a proposal waits for others: a follower far away costs it no second round trip.
const WAIT_MAX: Duration = Duration::from_millis(1);

/// The same where all voters are near, so that a batch takes its time for processors and disks, and a third one would
/// only queue there. It keeps proposals from staying here when a group commits nothing.
const NEAR_WAIT_MAX: Duration = Duration::from_millis(25);

/// The shortest round trip to a voter that is near: a second one costs no more than [`WAIT_MAX`].
const NEAR: Duration = WAIT_MAX;

/// How often tasks that are ready may run before a batch is taken, as long as they add to it.
const YIELDS_MAX: usize = 4;

/// Bytes of commands that go together, if there is more than one. It bounds the append behind which a vote waits.
const BATCH_BYTES: usize = 1 << 20;

type Answer<C> = Result<Written<C>, MemberError>;

struct Waiting<C: RaftTypeConfig> {
    command: C::D,
    bytes: usize,
    answer: oneshot::Sender<Answer<C>>,
}

struct Queue<C: RaftTypeConfig> {
    /// As many as there are places for requests of this host and of peers (`RaftManagerConfig::requests_max`).
    waiting: Vec<Waiting<C>>,
    /// Whether a task takes what waits.
    is_served: bool,
    /// Whether the last batch had several proposals, so that the next one is unlikely to stay alone.
    is_busy: bool,
}

/// The proposals of a group on this node. See the module.
pub(super) struct Writes<C: RaftTypeConfig> {
    turns: Arc<Semaphore>,
    queue: Mutex<Queue<C>>,
}

impl<C: RaftTypeConfig> Writes<C> {
    pub(super) fn new() -> Self {
        Self {
            turns: Arc::new(Semaphore::new(UNDER_WAY_MAX)),
            queue: Mutex::new(Queue {
                waiting: Vec::new(),
                is_served: false,
                is_busy: false,
            }),
        }
    }

    /// A turn for one proposal alone, if there is one and no others wait for it or are expected.
    fn turn(&self) -> Option<OwnedSemaphorePermit> {
        let turn = || Arc::clone(&self.turns).try_acquire_owned().ok();
        let queue = lock(&self.queue);
        (!queue.is_served && !queue.is_busy).then(turn)?
    }

    /// A turn for a batch; none when the time is up.
    async fn turn_within(&self, limit: Duration) -> Option<OwnedSemaphorePermit> {
        let turn = Arc::clone(&self.turns).acquire_owned();
        timeout(limit, turn).await.ok()?.ok()
    }

    /// Lets those join that are about to propose.
    async fn gather(&self) {
        let waiting = || lock(&self.queue).waiting.len();
        for _ in 0..YIELDS_MAX {
            let before = waiting();
            yield_once().await;
            if waiting() == before {
                return;
            }
        }
    }

    /// The next batch; without one, the next proposal that has to wait is served by another task.
    fn take(&self) -> Vec<Waiting<C>> {
        let mut queue = lock(&self.queue);
        let count = that_fit(queue.waiting.iter().map(|it| it.bytes), BATCH_BYTES);
        queue.is_served = count > 0;
        if count > 0 {
            queue.is_busy = count > 1;
        }
        queue.waiting.drain(..count).collect()
    }
}

impl<C: RaftTypeConfig, SM: RaftStateMachine<C>> LocalRaft<C, SM> {
    /// Proposes a command of so many bytes to the Raft of this node.
    ///
    /// When it is dropped, the command may have been run or not, and may still be.
    pub(super) async fn propose(self: &Arc<Self>, command: C::D, bytes: usize) -> Answer<C> {
        // It was not given the command, so even one that may be run only once may go to another node.
        if self.is_left_to_others() {
            return Err(MemberError::NotLeader(None));
        }
        if let Some(_turn) = self.writes.turn() {
            let written = self.client_write(command).await;
            let written = written.map_err(|error| self.not_written(error))?;
            return Ok((written.log_id, written.data));
        }
        let answered = self.wait_for_turn(command, bytes);
        answered.await.unwrap_or_else(|_| Err(self.cut()))
    }

    fn wait_for_turn(
        self: &Arc<Self>,
        command: C::D,
        bytes: usize,
    ) -> oneshot::Receiver<Answer<C>> {
        let (answer, answered) = oneshot::channel();
        let mut queue = lock(&self.writes.queue);
        queue.waiting.push(Waiting {
            command,
            bytes,
            answer,
        });
        if !std::mem::replace(&mut queue.is_served, true) {
            let runtime = self.origin.handle.runtime();
            drop(runtime.spawn(Arc::clone(self).serve_waiting()));
        }
        answered
    }

    /// Proposes what waits, until nothing does.
    async fn serve_waiting(self: Arc<Self>) {
        loop {
            // Whoever waits is served when the time is up.
            let mut turn = self.writes.turn_within(WAIT_MAX).await;
            if turn.is_none() && self.are_voters_near() {
                turn = self.writes.turn_within(NEAR_WAIT_MAX - WAIT_MAX).await;
            }
            self.writes.gather().await;
            let batch = self.writes.take();
            if batch.is_empty() {
                return;
            }
            let (commands, answers): (Vec<_>, Vec<_>) =
                batch.into_iter().map(|it| (it.command, it.answer)).unzip();
            // Without results there is no Raft, which those who wait find when their answers are dropped.
            if let Ok(results) = self.client_write_many(commands).await {
                let raft = Arc::clone(&self);
                let answered = async move {
                    raft.answer_all(results, answers).await;
                    drop(turn);
                };
                drop(self.origin.handle.runtime().spawn(answered));
            }
        }
    }

    /// Whether no voter is far. One without a link takes no part in a commit.
    fn are_voters_near(&self) -> bool {
        let handle = &self.origin.handle;
        let voters = self.other_voters().flat_map(NodeId::new);
        // The shortest round trip stays when a route becomes longer, so the present one counts too.
        voters.map(|node| handle.peer(node)).all(|peer| {
            peer.min_rtt().is_none_or(|min| min <= NEAR)
                && peer.rtt().is_none_or(|now| now <= NEAR_WAIT_MAX)
        })
    }

    /// Tells everybody what has become of a batch; its results come in its order.
    async fn answer_all(
        &self,
        mut results: BoxStream<'static, Result<WriteResult<C>, Fatal<C>>>,
        answers: Vec<oneshot::Sender<Answer<C>>>,
    ) {
        for waiting in answers {
            let Some(Ok(result)) = results.next().await else {
                return;
            };
            let written = result.map(|written| (written.log_id, written.response));
            // Nobody may wait any more.
            drop(
                waiting.send(written.map_err(|error| self.not_written(RaftError::APIError(error)))),
            );
        }
    }

    /// Why a proposal has no answer: the metrics of a Raft that has ended say what ended it.
    fn cut(&self) -> MemberError {
        let state = self.metrics().borrow_watched().running_state.clone();
        ended(&state.err().unwrap_or(Fatal::Stopped), MemberError::Unknown)
    }
}
