//! Submits the proposals of all groups on a node together, in cycles.
//!
//! The batches of one cycle share their packets and their syncs on every node, and so they also
//! complete together. Proposals that arrive in the meantime wait for the next cycle, which makes
//! its batches larger.
//!
//! A cycle ends as soon as its first batch completes, so a slow group does not extend it. In case
//! all of a cycle's groups are slow, each group also [limits its own wait](super::patience).

use std::mem;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use quicraft_transport::internal::{batch, lock};
use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

/// Later proposals wait for a cycle only if it has at least this many proposals. With fewer, the
/// node has CPU time to spare, and waiting would only add latency.
const BUSY_PROPOSALS: usize = 4;

/// The shortest pause between two cycles. The timer rounds up to a millisecond, so a shorter pause
/// would take longer than the cycle that it saves.
const PAUSE_MIN: Duration = Duration::from_micros(500);

/// Batches that are in flight. Each future completes once all callers of its batch have a response.
pub(super) type Batches = FuturesUnordered<BoxFuture<'static, ()>>;

/// A group that has queued proposals.
pub(super) trait Member: Send + Sync {
    /// Passes all queued proposals to the Raft, and adds their batches to `batches`. Returns the
    /// number of proposals that are expected to complete promptly.
    fn submit(self: Arc<Self>, batches: &mut Batches) -> usize;
}

/// The facts about a cycle that decide when the next one starts.
#[derive(Clone, Copy, Debug)]
struct Cycle {
    number: u64,
    started: Instant,
    groups: usize,
    /// The number of proposals, or `None` while they are being submitted.
    proposals: Option<usize>,
    ended: Option<Instant>,
}

impl Cycle {
    /// Returns the earliest start of the next cycle. `patience` is the longest time after this
    /// cycle's start for which the waiting groups wait for it to end.
    fn next_start(&self, patience: Duration) -> Instant {
        if self.proposals.is_some_and(|count| count < BUSY_PROPOSALS) {
            return self.started;
        }

        let limit = self.started + patience;
        let Some(ended) = self.ended else {
            return limit;
        };
        let ended = ended.min(limit);

        // The callers that have just been answered are about to propose again. Without a pause,
        // they would miss the next cycle, and each group's batch would stay split in two from then
        // on.
        let pause = (ended - self.started) / 2;
        let has_batches =
            self.groups > 1 && self.proposals.is_some_and(|count| count > self.groups);
        if has_batches && pause >= PAUSE_MIN {
            ended + pause
        } else {
            ended
        }
    }
}

#[derive(Default)]
struct State {
    /// The groups that wait for the next cycle. While there are any, a task is about to start it.
    waiting: Vec<Weak<dyn Member>>,
    /// The lowest patience among those groups.
    patience: Duration,
    last: Option<Cycle>,
}

/// The proposal cycles of one node.
pub(crate) struct Cycles {
    runtime: Handle,
    state: Mutex<State>,
    /// Wakes the task that waits to start the next cycle.
    changed: Notify,
}

impl Cycles {
    pub(crate) fn new(runtime: Handle) -> Self {
        Self {
            runtime,
            state: Mutex::default(),
            changed: Notify::new(),
        }
    }

    /// Adds a group to the next cycle. That cycle starts even if the current one has not ended,
    /// once the current one has run for the time `patience`.
    pub(super) fn join(self: &Arc<Self>, member: Weak<dyn Member>, patience: Duration) {
        let mut state = lock(&self.state);
        state.waiting.push(member);
        if state.waiting.len() == 1 {
            state.patience = patience;
            drop(state);
            drop(self.runtime.spawn(Arc::clone(self).run_next()));
        } else if patience < state.patience {
            state.patience = patience;
            self.changed.notify_one();
        }
    }

    /// Starts the next cycle without waiting for the current one.
    pub(super) fn hurry(&self) {
        lock(&self.state).patience = Duration::ZERO;
        self.changed.notify_one();
    }

    /// Submits a group's proposals outside the cycles.
    pub(super) fn bypass(&self, member: Arc<dyn Member>) {
        drop(self.runtime.spawn(async move {
            batch::collect().await;
            let mut batches = Batches::new();
            member.submit(&mut batches);
            run_to_completion(batches).await;
        }));
    }

    /// Starts the next cycle when it is due, and runs its batches to completion.
    async fn run_next(self: Arc<Self>) {
        while let Some(start) = self.next_start()
            && start > Instant::now()
        {
            drop(timeout_at(start, self.changed.notified()).await);
        }
        batch::collect().await;

        let (number, members) = self.begin();
        let mut batches = Batches::new();
        let mut proposals = 0;
        for member in members.iter().filter_map(Weak::upgrade) {
            proposals += member.submit(&mut batches);
        }
        self.update(number, |cycle| cycle.proposals = Some(proposals));

        // The cycle ends with its first batch.
        batches.next().await;
        self.update(number, |cycle| cycle.ended = Some(Instant::now()));
        run_to_completion(batches).await;
    }

    fn next_start(&self) -> Option<Instant> {
        let state = lock(&self.state);
        Some(state.last?.next_start(state.patience))
    }

    /// Begins a cycle, and returns its number and its groups.
    fn begin(&self) -> (u64, Vec<Weak<dyn Member>>) {
        let mut state = lock(&self.state);
        debug_assert!(
            !state.waiting.is_empty(),
            "two tasks have started the same cycle"
        );
        let number = state.last.map_or(0, |last| last.number + 1);
        state.last = Some(Cycle {
            number,
            started: Instant::now(),
            groups: state.waiting.len(),
            proposals: None,
            ended: None,
        });
        (number, mem::take(&mut state.waiting))
    }

    /// Changes the cycle `number`, unless a later one has begun.
    fn update(&self, number: u64, change: impl FnOnce(&mut Cycle)) {
        let mut state = lock(&self.state);
        if let Some(cycle) = &mut state.last
            && cycle.number == number
        {
            change(cycle);
            if !state.waiting.is_empty() {
                self.changed.notify_one();
            }
        }
    }
}

async fn run_to_completion(mut batches: Batches) {
    while batches.next().await.is_some() {}
}

#[cfg(test)]
mod tests {
    use super::*;

    const US: Duration = Duration::from_micros(1);

    /// All times are in microseconds since the start of the cycle, and the patience is 8 ms.
    #[test]
    fn next_cycle_waits_only_for_a_busy_cycle_and_within_the_patience() {
        let (started, busy) = (Instant::now(), Some(BUSY_PROPOSALS));
        for (groups, proposals, ended, expected) in [
            (2, Some(BUSY_PROPOSALS - 1), None, 0),
            (2, None, None, 8_000),
            (2, busy, None, 8_000),
            (2, busy, Some(998), 998),
            (2, busy, Some(1_000), 1_500),
            (1, busy, Some(2_000), 2_000),
            (BUSY_PROPOSALS, busy, Some(2_000), 2_000),
            (2, busy, Some(500_000), 12_000),
        ] {
            let cycle = Cycle {
                number: 0,
                started,
                groups,
                proposals,
                ended: ended.map(|micros| started + micros * US),
            };
            let start = cycle.next_start(8_000 * US);
            assert_eq!(start - started, expected * US, "{cycle:?}");
        }
    }
}
