//! The queue of each leader, and the task that sends its requests. This node counts as one of the
//! leaders.
//!
//! A leader's queue consists of the [queues of its groups](super::group_queue), which take turns for
//! as long as the [window](super::window) has room. The task exists only while it has requests.

use std::collections::{HashMap, VecDeque};
use std::mem;
use std::sync::{Arc, Mutex};

use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use quicraft_transport::internal::task::TaskOwner;
use quicraft_transport::internal::{batch, lock};
use tokio::sync::Notify;
use tokio::task::coop::unconstrained;
use tokio::time::Instant;

use super::attempt::{Attempt, Sent};
use super::group_queue::{GroupQueue, Turn};
use super::limit::Sample;
use super::pending::Ended;
use super::window::{PEER_CALLS_MAX, Window};

/// The queues of a node, by the ID of the leader.
pub(crate) struct LeaderQueues {
    me: u64,
    tasks: TaskOwner,
    /// This lock is taken before that of a group's queue.
    queues: Mutex<HashMap<u64, LeaderQueue>>,
}

struct LeaderQueue {
    window: Window,
    /// The groups' queues and their listings, in the order in which they are served.
    turns: VecDeque<(Arc<GroupQueue>, u64)>,
    /// Wakes the sending task, if there is one.
    task: Option<Arc<Notify>>,
}

impl LeaderQueues {
    pub(crate) fn new(me: u64, tasks: TaskOwner) -> Self {
        Self {
            me,
            tasks,
            queues: Mutex::default(),
        }
    }

    /// Adds a group's queue to the turns of `node`.
    pub(super) fn list(self: &Arc<Self>, node: u64, group: Arc<GroupQueue>, listing: u64) {
        let calls_max = if node == self.me {
            usize::MAX
        } else {
            PEER_CALLS_MAX
        };
        let mut queues = lock(&self.queues);
        let queue = queues.entry(node).or_insert_with(|| LeaderQueue {
            window: Window::new(calls_max),
            turns: VecDeque::new(),
            task: None,
        });
        queue.turns.push_back((group, listing));
        if let Some(task) = &queue.task {
            task.notify_one();
            return;
        }

        let changed = Arc::new(Notify::new());
        queue.task = Some(Arc::clone(&changed));
        let sender = Sender {
            leaders: Arc::clone(self),
            node,
            changed,
        };
        drop(queues);
        self.tasks.spawn(async move { sender.run().await });
    }
}

impl LeaderQueue {
    /// Takes batches from the groups in turn, until none is left that fits into the window.
    fn fill(&mut self, mut send: impl FnMut(Arc<GroupQueue>, Attempt)) {
        let now = Instant::now();
        let mut held_back = Vec::new();
        while let Some((group, listing)) = self.turns.pop_front() {
            match group.take(listing, &mut self.window, now) {
                Turn::Sent(attempt) => {
                    send(Arc::clone(&group), attempt);
                    self.turns.push_back((group, listing));
                }
                Turn::Full => held_back.push((group, listing)),
                Turn::Over => {}
            }
        }
        self.window.end_turns(!held_back.is_empty());
        self.turns.extend(held_back);
    }
}

/// The task that sends the requests for one node.
struct Sender {
    leaders: Arc<LeaderQueues>,
    node: u64,
    /// Signals that a group has been listed, or that part of a batch has left the window.
    changed: Arc<Notify>,
}

impl Sender {
    async fn run(&self) {
        let mut in_flight = FuturesUnordered::new();
        loop {
            // Let other callers queue their requests first. Otherwise this task would run after
            // each caller, and send every request alone.
            batch::collect().await;
            let has_work = self.fill(|group, attempt| in_flight.push(self.send(group, attempt)));
            if !has_work {
                return;
            }

            // Disable tokio's cooperative budget. It would interrupt a burst of responses after
            // 128, and the remaining attempts would then be polled without making progress. The
            // burst is bounded, because no request is added in the meantime.
            let mut ended = tokio::select! {
                biased;
                ended = unconstrained(in_flight.next()) => ended,
                () = self.changed.notified() => None,
            };
            while let Some((group, parked)) = ended {
                for attempt in parked {
                    in_flight.push(self.send(Arc::clone(&group), attempt));
                }
                // Continue only if another attempt has already ended.
                ended = unconstrained(in_flight.next()).now_or_never().flatten();
            }
        }
    }

    /// Passes all requests that fit to `send`. Returns `false` if the task has nothing left to do.
    fn fill(&self, send: impl FnMut(Arc<GroupQueue>, Attempt)) -> bool {
        let mut queues = lock(&self.leaders.queues);
        let Some(queue) = queues.get_mut(&self.node) else {
            return false;
        };
        queue.fill(send);
        if queue.window.calls() > 0 {
            return true;
        }

        debug_assert!(
            queue.turns.is_empty(),
            "an empty window has held requests back"
        );
        queue.task = None;
        // Forget a node that has never applied a proposal. A peer can name any node as the leader,
        // so the map could otherwise grow without bound.
        if queue.window.limit.applied_at().is_none() {
            queues.remove(&self.node);
        }
        false
    }

    /// Makes one attempt, and returns its requests to their `group`'s queue. Returns the attempts that
    /// wait for the parked proposals.
    async fn send(
        &self,
        group: Arc<GroupQueue>,
        attempt: Attempt,
    ) -> (Arc<GroupQueue>, Vec<Attempt>) {
        let sent = attempt.sent;
        let count = attempt.requests.len();
        let settle = |ended: Ended| {
            if ended.len() < count {
                self.changed.notify_one();
            }
            let now = Instant::now();
            self.release(sent, &ended, group.held_back(), now);
            group.settle(sent, ended, now)
        };
        let parked = attempt.run(settle).await;
        (group, parked)
    }

    /// Frees the part of the window that the `ended` requests no longer need. Requests with numbers
    /// up to `held_back` count as having been delayed by the byte limit.
    fn release(&self, sent: Sent, ended: &Ended, held_back: u64, now: Instant) {
        let mut queues = lock(&self.leaders.queues);
        let Some(LeaderQueue { window, .. }) = queues.get_mut(&self.node) else {
            return;
        };
        for (pending, outcome) in ended {
            let group = pending.client.id();
            if !outcome.is_parked() {
                window.release_call(group);
            }
            if !sent.is_parked
                && let Some(bytes) = pending.bytes()
            {
                let sample = Sample {
                    bytes,
                    took: now - sent.at,
                    timeout: pending.timeout(),
                    is_applied: outcome.is_served(),
                    is_limited: pending.number <= held_back,
                };
                window.release_bytes(group, sample, now);
            }
        }
    }
}

impl Drop for Sender {
    /// Releases the callers of the queued requests, if the runtime has shut down.
    fn drop(&mut self) {
        let mut queues = lock(&self.leaders.queues);
        let Some(queue) = queues.get_mut(&self.node) else {
            return;
        };
        // A task that has finished is no longer registered, and another may have replaced it.
        let is_registered = queue
            .task
            .as_ref()
            .is_some_and(|task| Arc::ptr_eq(task, &self.changed));
        if !is_registered {
            return;
        }

        queue.task = None;
        for (group, _) in &mem::take(&mut queue.turns) {
            group.abandon();
        }
    }
}
