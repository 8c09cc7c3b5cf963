//! The queue of each leader, and the task that sends its requests. This node counts as one of the
//! leaders.
//!
//! A leader's queue consists of the [queues of its groups](super::group_queue), which take turns for
//! as long as the [window](super::window) has room. The task exists only while it has requests.

use std::collections::{HashMap, VecDeque};
use std::mem;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use quicraft_transport::task::detach;
use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio::task::coop::{consume_budget, unconstrained};
use tokio::time::Instant;

use super::group_queue::{GroupQueue, Sent, Turn};
use super::limit::Sample;
use super::window::{PEER_CALLS_MAX, Window};
use crate::lock::lock;

/// The queues of a node, by the ID of the leader.
pub(crate) struct LeaderQueues {
    me: u64,
    runtime: Handle,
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
    pub(crate) fn new(me: u64, runtime: Handle) -> Self {
        let queues = Mutex::default();
        Self {
            me,
            runtime,
            queues,
        }
    }

    /// Adds a group's queue to the turns of `node`.
    pub(super) fn list(self: &Arc<Self>, node: u64, group: Arc<GroupQueue>, listing: u64) {
        let mut queues = lock(&self.queues);
        let queue = queues.entry(node).or_insert_with(|| LeaderQueue {
            window: Window::new(if node == self.me {
                usize::MAX
            } else {
                PEER_CALLS_MAX
            }),
            turns: VecDeque::new(),
            task: None,
        });
        queue.turns.push_back((group, listing));
        if let Some(task) = &queue.task {
            return task.notify_one();
        }
        let sender = Sender {
            leaders: Arc::clone(self),
            node,
            changed: Arc::clone(queue.task.insert(Arc::default())),
        };
        drop(queues);
        detach(&self.runtime, async move { sender.run().await });
    }
}

impl LeaderQueue {
    /// Takes requests from the groups in turn, until none is left that fits into the window.
    fn fill(&mut self, mut send: impl FnMut(Arc<GroupQueue>, Sent)) {
        let (mut held_back, now) = (Vec::new(), Instant::now());
        while let Some((group, listing)) = self.turns.pop_front() {
            match group.take(listing, &mut self.window, now) {
                Turn::Sent(sent) => {
                    send(Arc::clone(&group), sent);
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
    /// Signals that a group has been listed, or that a proposal has been parked.
    changed: Arc<Notify>,
}

impl Sender {
    async fn run(&self) {
        let mut in_flight = FuturesUnordered::new();
        while self.fill(|group, sent| in_flight.push(self.send(group, sent))) {
            // tokio would interrupt a burst of responses after 128, and all others would then be
            // polled in vain. The burst is bounded, because no request is added in the meantime.
            tokio::select! {
                biased;
                _ = unconstrained(in_flight.next()) => {
                    while unconstrained(in_flight.next()).now_or_never() == Some(Some(())) {}
                }
                () = self.changed.notified() => {}
            }
            consume_budget().await;
        }
    }

    /// Passes all requests that fit to `send`. Returns `false` if the task has nothing left to do.
    fn fill(&self, send: impl FnMut(Arc<GroupQueue>, Sent)) -> bool {
        let mut queues = lock(&self.leaders.queues);
        let Some(queue) = queues.get_mut(&self.node) else {
            return false;
        };
        queue.fill(send);
        if queue.window.calls() > 0 {
            return true;
        }
        queue.task = None;
        // A peer can name any node as the leader, so only real leaders are remembered.
        if queue.window.limit.applied_at.is_none() {
            queues.remove(&self.node);
        }
        false
    }

    fn release(&self, release: impl FnOnce(&mut Window)) {
        if let Some(queue) = lock(&self.leaders.queues).get_mut(&self.node) {
            release(&mut queue.window);
        }
    }

    /// Makes one attempt, and returns the request to its group's `queue`.
    async fn send(&self, queue: Arc<GroupQueue>, mut sent: Sent) {
        let pending = &mut sent.pending;
        let (group, bytes, number) = (pending.client.id(), pending.bytes(), pending.number);
        let (timeout, sent_at) = (pending.timeout(), Instant::now());
        let release_bytes = |window: &mut Window, is_applied| {
            let Some(bytes) = bytes else { return };
            let (now, is_limited) = (Instant::now(), queue.was_held_back(number));
            let sample = Sample {
                bytes,
                took: now - sent_at,
                timeout,
                is_applied,
                is_limited,
            };
            window.release_bytes(group, sample, now);
        };
        let is_parked = AtomicBool::new(false);
        let on_parked = || {
            is_parked.store(true, Ordering::Relaxed);
            self.release(|window| release_bytes(window, false));
            self.changed.notify_one();
            queue.record_parked();
        };
        let result = pending.attempt(self.node, sent.leader, &on_parked).await;
        let was_parked = is_parked.load(Ordering::Relaxed);
        self.release(|window| {
            window.release_call(group);
            if !was_parked {
                release_bytes(window, result.is_ok());
            }
        });
        queue.settle(sent, self.node, result, was_parked);
    }
}

impl Drop for Sender {
    /// Releases the callers of the queued requests, if the runtime has shut down.
    fn drop(&mut self) {
        let mut queues = lock(&self.leaders.queues);
        let is_own = |it: &Arc<Notify>| Arc::ptr_eq(it, &self.changed);
        if let Some(queue) = queues.get_mut(&self.node)
            && queue.task.take_if(|it| is_own(it)).is_some()
        {
            mem::take(&mut queue.turns)
                .iter()
                .for_each(|it| it.0.abandon());
        }
    }
}
