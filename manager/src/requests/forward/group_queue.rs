//! The requests of one group that wait to be sent, in the order in which they were made.
//!
//! The queue is *listed* with the presumed leader: it is registered with the local task that sends
//! requests to that node, and the task takes batches from the queue's head. A request that has to
//! be repeated returns to its old position. Only while requests are held up does the queue have a
//! task of its own, which follows the leader, ends pauses and enforces the deadlines.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use quicraft_transport::internal::task::detach;
use quicraft_transport::internal::{batch, chance, lock};
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

use super::attempt::{Attempt, Parked, Sent};
use super::batch::{ITEM_BYTES, REQUESTS_MAX};
use super::pace::Pace;
use super::pending::{Ended, Pending, Responded};
use super::retry::{Next, Retry};
use super::window::{Full, Window};
use super::{GroupClient, MemberError, Outcome, method};
use crate::data::config::RETRY_MIN;

/// The number of requests for which an empty queue keeps its memory.
const KEPT_REQUESTS: usize = 256;

/// `RaftManagerConfig::requests_max` bounds the number of requests in a queue.
#[derive(Default)]
pub(super) struct GroupQueue {
    state: Mutex<State>,
    /// Signals that `wake_at` has changed.
    changed: Notify,
}

#[derive(Default)]
struct State {
    waiting: VecDeque<Pending>,
    last_number: u64,
    in_flight: usize,
    /// The node with which the queue is listed.
    listed: Option<u64>,
    /// Increases each time the queue is listed, so that a sending task can detect a stale listing.
    listing: u64,
    /// The node that was believed to be the leader when the queue was listed.
    leader: Option<u64>,
    /// `None` for as long as a known leader serves all requests.
    retry: Option<Retry>,
    /// Increases when a request of the current round fails and is retried. Failures from earlier
    /// rounds do not count, so requests that were sent together cause only one pause.
    round: u64,
    /// The value of `last_number` when the window's byte limit last blocked the queue.
    held_back: u64,
    delay: Option<Delay>,
    pace: Pace,
    /// The time at which the queue's task wakes up, if there is a task.
    wake_at: Option<Instant>,
}

/// The latest reason why the requests of a queue had to wait.
enum Delay {
    /// A node has not served a request.
    Missed {
        reason: String,
        /// The minimum time that a proposal must have left to be retried. Set only if the node has
        /// temporarily refused the request.
        reserve: Option<Duration>,
    },
    /// The leader has refused a proposal, because its state machine is behind.
    Behind { reason: String },
    /// The window had no room.
    Full {
        /// The number of requests that were in flight.
        in_flight: usize,
        /// The time of the window's latest success.
        applied_at: Option<Instant>,
    },
}

impl Delay {
    /// Adds the `earlier` reason to this one, if the earlier one was a refusal. An attempt that the
    /// deadline has cut short must not hide the reason for the retries.
    fn after(self, earlier: Option<&Self>) -> Self {
        let Some(
            Self::Missed {
                reason: refusal,
                reserve: Some(_),
            }
            | Self::Behind { reason: refusal },
        ) = earlier
        else {
            return self;
        };
        match self {
            Self::Missed { reason, reserve } => Self::Missed {
                reason: format!("{refusal}; then {reason}"),
                reserve,
            },
            other => other,
        }
    }
}

/// The result of a queue's turn.
pub(super) enum Turn {
    Sent(Attempt),
    /// The queue has a request for which the window has no room.
    Full,
    /// The queue is no longer listed with this node.
    Over,
}

impl GroupQueue {
    /// Adds a request, and returns its number.
    pub(super) fn push(self: &Arc<Self>, mut pending: Pending) -> u64 {
        if pending.is_stopped() {
            let error = pending.client.origin.stopped();
            pending.finish(Err(error));
            return 0;
        }

        let mut state = lock(&self.state);
        if state.waiting.is_empty() && state.in_flight == 0 {
            state.retry = None;
            state.delay = None;
            state.pace.relax();
        }

        state.last_number += 1;
        let number = state.last_number;
        let deadline = pending.question.deadline;
        pending.number = number;
        state.waiting.push_back(pending);
        batch::note_work();

        self.wake_by(&mut state, deadline);
        if state.listed.is_none() {
            self.dispatch(state);
        }
        number
    }

    /// Removes the request with this number, if it is waiting.
    pub(super) fn withdraw(&self, number: u64) {
        let mut state = lock(&self.state);
        if let Ok(position) = state
            .waiting
            .binary_search_by_key(&number, |request| request.number)
        {
            state.waiting.remove(position);
            // The head has changed, so make the queue's task dispatch again. The new head may fit
            // into the window, or the queue may be empty.
            if position == 0 && state.wake_at.is_some() {
                state.listed = None;
                self.wake_by(&mut state, Instant::now());
            }
        }
    }

    /// Removes the next batch and counts it in `window`, unless `listing` is stale.
    pub(super) fn take(self: &Arc<Self>, listing: u64, window: &mut Window, now: Instant) -> Turn {
        let mut state = lock(&self.state);
        let node = match state.listed {
            Some(node) if state.listing == listing => node,
            _ => return Turn::Over,
        };

        let (requests, full) = state.take_batch(node, window, now);
        if !requests.is_empty() {
            state.in_flight += requests.len();
            let sent = Sent {
                node,
                leader: state.leader,
                round: state.round,
                at: now,
                is_parked: false,
            };
            return Turn::Sent(Attempt::new(sent, requests));
        }

        if let Some(full) = full {
            state.delay = Some(Delay::Full {
                in_flight: window.calls(),
                applied_at: window.limit.applied_at(),
            });
            if full == Full::Bytes {
                state.held_back = state.last_number;
            }
            self.watch(state);
            return Turn::Full;
        }

        state.listed = None;
        state.waiting.shrink_to(KEPT_REQUESTS);
        // The queue's task starts the next pause, or ends.
        self.wake_by(&mut state, now);
        self.watch(state);
        Turn::Over
    }

    /// Returns the number of the newest request that the limit on bytes has held back.
    pub(super) fn held_back(&self) -> u64 {
        lock(&self.state).held_back
    }

    /// Completes the requests that have `ended` at the time `now`, or queues them again. Returns those
    /// that are parked.
    pub(super) fn settle(self: &Arc<Self>, sent: Sent, ended: Ended, now: Instant) -> Parked {
        let served = ended
            .iter()
            .filter(|(_, outcome)| outcome.is_served())
            .count();
        let parked = ended
            .iter()
            .filter(|(_, outcome)| outcome.is_parked())
            .count();
        if served > 0
            && let Some((pending, _)) = ended.first()
        {
            pending.client.guide.record_served(sent.node);
        }

        let mut state = lock(&self.state);
        debug_assert!(
            ended.len() <= state.in_flight,
            "a request has ended that was not in flight"
        );
        state.in_flight -= served;
        if ended.first().is_some_and(|(pending, _)| pending.is_read()) {
            state.pace.record_read(now - sent.at);
        }
        if served > 0 {
            state.pace.record_served(now);
        }
        let accepted = served + parked;
        if accepted > 0 && !sent.is_parked {
            self.record_accepted(state, accepted);
        } else {
            drop(state);
        }

        let mut waiting = Vec::with_capacity(parked);
        for (pending, outcome) in ended {
            match outcome {
                Outcome::Ready(Ok(response)) => pending.finish(Ok(Responded {
                    node: sent.node,
                    response,
                    at: now,
                })),
                Outcome::Ready(Err(error)) => self.record_missed(sent, pending, error, now),
                Outcome::Parked(awaited, result) => {
                    pending.trace_stage(awaited.stage(), now);
                    waiting.push((pending, result));
                }
            }
        }
        waiting
    }

    /// Fails a request that has ended with `error`, or queues it again.
    fn record_missed(
        self: &Arc<Self>,
        sent: Sent,
        mut pending: Pending,
        error: MemberError,
        now: Instant,
    ) {
        let Sent { node, leader, .. } = sent;
        let is_late = now >= pending.question.deadline;
        let is_overload = self.is_overload(sent, &pending, &error, is_late);
        pending.record_miss(node, &error, is_late, is_overload);

        let mut state = lock(&self.state);
        state.in_flight -= 1;
        let origin = Arc::clone(&pending.client.origin);
        if is_overload && pending.is_read() {
            pending.finish(Err(origin.overloaded(state.in_flight + 1)));
            return;
        }

        let is_unknown = matches!(error, MemberError::Unknown(_));
        let may_repeat = error.is_temporary() || (is_unknown && pending.question.repeatable);
        // Check again under the lock that the caller still waits. A caller that has left while its
        // request was in flight would not withdraw the request from the queue.
        let is_repeated = may_repeat && !is_late && !pending.caller.is_closed();
        if is_repeated && sent.round == state.round {
            state.round += 1;
            let retry = state
                .retry
                .get_or_insert_with(|| Retry::new(origin.backoff(), leader));
            retry.record_missed(node, Some(&error));
        } else if !is_repeated && let Some(retry) = &mut state.retry {
            retry.record_missed(node, None);
        }

        let reason = format!("{}: {error}", origin.node_at(node));
        let delay = match &error {
            MemberError::Behind => {
                let time_left = pending.question.deadline.saturating_duration_since(now);
                state.pace.record_behind(time_left, pending.timeout(), now);
                Delay::Behind { reason }
            }
            MemberError::NotNow(_) | MemberError::Busy => Delay::Missed {
                reason,
                reserve: Some(RETRY_MIN),
            },
            _ => Delay::Missed {
                reason,
                reserve: None,
            },
        };

        if !may_repeat {
            pending.finish(Err(origin.error(node, error)));
            return;
        }
        if is_unknown {
            pending.lost = Some(Box::new(origin.error(node, error)));
        }
        if !is_repeated {
            let delay = delay.after(state.delay.as_ref());
            state.expire(pending, Some(&delay));
            return;
        }

        if let Some(trace) = &pending.trace {
            trace.record_retry(now);
        }
        state.delay = Some(delay);
        self.wake_by(&mut state, pending.question.deadline);
        let position = state
            .waiting
            .partition_point(|request| request.number < pending.number);
        debug_assert!(
            state
                .waiting
                .get(position)
                .is_none_or(|next| next.number > pending.number),
            "the queue is out of order"
        );
        state.waiting.insert(position, pending);
        self.dispatch(state);
    }

    /// Returns whether a request has failed with `error` on a leader that works, but has too much to do.
    fn is_overload(
        &self,
        sent: Sent,
        pending: &Pending,
        error: &MemberError,
        is_late: bool,
    ) -> bool {
        match error {
            MemberError::Busy => true,
            MemberError::Unknown(_)
                if is_late && pending.client.guide.leader() == Some(sent.node) =>
            {
                let halfway = sent.at + (pending.question.deadline - sent.at) / 2;
                lock(&self.state).pace.has_served_since(halfway)
            }
            _ => false,
        }
    }

    /// Drops all waiting requests, because the runtime has shut down.
    pub(super) fn abandon(&self) {
        let mut state = lock(&self.state);
        state.listed = None;
        state.wake_at = None;
        state.waiting.clear();
    }

    fn record_accepted(self: &Arc<Self>, mut state: MutexGuard<'_, State>, requests: usize) {
        if state.waiting.is_empty() {
            state.retry = None;
            state.delay = None;
        } else if let Some(retry) = &mut state.retry {
            retry.record_accepted(requests);
            self.dispatch(state);
        }
    }

    /// Lists the queue with the node that should get its requests, or lets it pause.
    fn dispatch(self: &Arc<Self>, mut guard: MutexGuard<'_, State>) {
        let state = &mut *guard;
        let Some(head) = state.waiting.front() else {
            return;
        };
        let GroupClient { origin, guide, .. } = &head.client;
        state.leader = guide.leader();

        let next = match (&mut state.retry, state.leader) {
            (None, Some(leader)) => Next::Send(leader),
            (retry, leader) => {
                let retry = retry.get_or_insert_with(|| Retry::new(origin.backoff(), None));
                let now = Instant::now();
                let waiting = state.waiting.len();
                retry.mean_pause = match state.delay {
                    Some(Delay::Behind { .. }) => {
                        state.pace.behind_pause(waiting, head.timeout(), now)
                    }
                    _ => None,
                };
                retry.next(leader, &|| guide.others(), chance::random(), now)
            }
        };

        match next {
            Next::Send(node) if state.listed == Some(node) => {}
            Next::Send(node) => {
                state.listed = Some(node);
                state.listing += 1;
                let listing = state.listing;
                let origin = Arc::clone(origin);
                drop(guard);
                origin.leaders.list(node, Arc::clone(self), listing);
            }
            Next::PauseUntil(until) => {
                state.listed = None;
                self.wake_by(state, until);
                self.watch(guard);
            }
        }
    }

    /// Makes the queue's task wake up no later than `at`, if there is a task.
    fn wake_by(&self, state: &mut State, at: Instant) {
        if state.wake_at.is_some_and(|wake_at| wake_at > at) {
            state.wake_at = Some(at);
            self.changed.notify_one();
        }
    }

    /// Starts the queue's task, unless there is one or no request is waiting.
    fn watch(self: &Arc<Self>, mut state: MutexGuard<'_, State>) {
        if state.wake_at.is_some() {
            return;
        }
        let Some(head) = state.waiting.front() else {
            return;
        };
        let client = head.client.clone();
        state.wake_at = Some(head.started);
        drop(state);

        let runtime = client.origin.handle.runtime().clone();
        let watcher = Watcher {
            queue: Some(Arc::clone(self)),
        };
        detach(&runtime, watcher.run(client));
    }

    /// Fails the requests whose time is up, and dispatches the others. Returns `false` if there are
    /// none, and the queue's task must end.
    fn review(self: &Arc<Self>) -> bool {
        let mut state = lock(&self.state);
        let now = Instant::now();
        let is_stopped = state.waiting.front().is_some_and(Pending::is_stopped);
        let mut position = 0;
        while let Some(pending) = state.waiting.get(position) {
            if !is_stopped && now < pending.question.deadline {
                position += 1;
            } else if let Some(pending) = state.waiting.remove(position) {
                state.expire(pending, state.delay.as_ref());
            }
        }

        state.wake_at = state
            .waiting
            .iter()
            .map(|request| request.question.deadline)
            .min();
        let has_requests = state.wake_at.is_some();
        self.dispatch(state);
        has_requests
    }

    /// Waits until `wake_at`, which may change in the meantime.
    async fn until_due(&self) {
        loop {
            let Some(wake_at) = lock(&self.state).wake_at else {
                return;
            };
            if timeout_at(wake_at, self.changed.notified()).await.is_err() {
                return;
            }
        }
    }
}

impl State {
    /// Removes the requests at the head that fit into one call to `node`, and into its `window`. Also
    /// returns the limit of the window that has ended the batch, if any.
    fn take_batch(
        &mut self,
        node: u64,
        window: &mut Window,
        now: Instant,
    ) -> (Vec<Pending>, Option<Full>) {
        if let Some(Delay::Full { .. }) = self.delay
            && let Some(newest) = self.waiting.back()
            && newest.bytes().is_some()
        {
            window.limit.record_waiting(newest.question.deadline);
        }

        let mut batch = Vec::<Pending>::new();
        let mut bytes = 0;
        // The limit is looked up only once a second request could join the batch.
        let mut bytes_max = None;
        while batch.len() < REQUESTS_MAX
            && self.retry.as_ref().is_none_or(Retry::has_credit)
            && let Some(head) = self.waiting.pop_front()
        {
            if now + self.reserve(&head, window, now) >= head.question.deadline {
                self.expire(head, self.delay.as_ref());
                continue;
            }

            bytes += ITEM_BYTES + head.bytes().unwrap_or(0);
            let fits_call = match batch.first() {
                None => true,
                Some(first) if head.question.may_join(&first.question) => {
                    let limit = *bytes_max.get_or_insert_with(|| head.client.batch_bytes_max(node));
                    bytes <= limit
                }
                Some(_) => false,
            };
            if !fits_call {
                self.waiting.push_front(head);
                return (batch, None);
            }
            if let Err(full) = window.admit(head.client.id(), head.bytes()) {
                self.waiting.push_front(head);
                return (batch, Some(full));
            }

            if let Some(retry) = &mut self.retry {
                retry.record_sent();
            }
            if batch.is_empty() {
                batch.reserve_exact(REQUESTS_MAX.min(1 + self.waiting.len()));
            }
            head.trace_sent(node, now);
            batch.push(head);
        }
        (batch, None)
    }

    /// Returns the minimum time that `request` must have left to be sent, which depends on why the
    /// queue was delayed. With less, a read would probably be late, and a proposal would end with
    /// an unknown outcome instead of a definite one.
    fn reserve(&self, request: &Pending, window: &Window, now: Instant) -> Duration {
        let Some(delay) = &self.delay else {
            return Duration::ZERO;
        };
        // Cap the reserve, so that a wrong estimate cannot refuse a request that has used less than
        // a tenth of its time.
        let reserve_max = request.timeout() / 10 * 9;
        let reserve = match delay {
            Delay::Full { .. } if request.is_read() => self.pace.read_reserve(),
            _ if request.bytes().is_none() => Duration::ZERO,
            Delay::Full { .. } => window.limit.reserve(reserve_max, now),
            Delay::Behind { .. } => self.pace.behind_reserve(request.timeout()),
            Delay::Missed { reserve, .. } => reserve.unwrap_or_default(),
        };
        reserve.min(reserve_max)
    }

    /// Fails a `request` that will not be sent again, and explains that with `delay`.
    fn expire(&self, request: Pending, delay: Option<&Delay>) {
        let GroupClient { origin, guide, .. } = &request.client;
        let leader = guide.leader();
        let no_leader = |last: &str| {
            let last = origin.with_unreachable(last.to_owned(), guide.others());
            origin.no_leader(leader, request.started.elapsed(), last)
        };
        let has_worked = self.pace.has_served_since(request.started);

        if request.is_stopped() {
            let error = origin.stopped();
            request.finish(Err(error));
            return;
        }

        let error = match delay {
            None if leader.is_some() => {
                no_leader("the deadline passed before the request was sent")
            }
            None => no_leader("no leader is known"),
            Some(Delay::Behind { .. }) if has_worked => {
                origin.overloaded(self.in_flight + self.waiting.len() + 1)
            }
            Some(Delay::Missed { reason, .. } | Delay::Behind { reason }) => no_leader(reason),
            Some(&Delay::Full {
                in_flight,
                applied_at,
            }) => {
                let has_applied = applied_at.is_some_and(|at| at >= request.started);
                let has_progressed = has_applied || (request.is_read() && has_worked);
                // A full window does not prove an overload, because the window also fills up if the
                // leader cannot commit.
                if !has_progressed && (leader.is_none() || origin.has_concerns()) {
                    no_leader("earlier requests are still in flight")
                } else {
                    origin.overloaded(in_flight)
                }
            }
        };
        request.finish(Err(error));
    }
}

/// The task of a queue whose requests are held up.
struct Watcher {
    /// `None` once the task has finished. A task that is dropped before then abandons the queue.
    queue: Option<Arc<GroupQueue>>,
}

impl Watcher {
    async fn run(mut self, client: GroupClient) {
        while let Some(queue) = &self.queue {
            let leader = client.guide.leader();
            let has_requests = queue.review();
            if !has_requests {
                self.queue = None;
                return;
            }
            tokio::select! {
                biased;
                () = queue.until_due() => {}
                () = client.guide.until_leader_changes(leader) => {}
            }
        }
    }
}

impl Drop for Watcher {
    fn drop(&mut self) {
        if let Some(queue) = &self.queue {
            queue.abandon();
        }
    }
}

impl Pending {
    /// Records in the request's trace and in its group's guide that `node` has not served it.
    fn record_miss(&self, node: u64, error: &MemberError, is_late: bool, is_overload: bool) {
        let is_unanswered = match error {
            MemberError::Unreachable(_) => true,
            // A missed deadline does not show that the node is unresponsive, because the request
            // may have been delayed anywhere.
            MemberError::Unknown(_) => !is_late,
            _ => false,
        };
        if let Some(trace) = &self.trace
            && is_unanswered
            && node != self.client.origin.me()
        {
            trace.record_unanswered();
        }

        let guide = &self.client.guide;
        if is_overload || matches!(error, MemberError::Behind) {
            // The node has too much to do, but it is the leader.
            guide.record_served(node);
        } else if is_late || !self.caller.is_closed() {
            guide.record_missed(node);
        }
        if is_late && !is_overload {
            guide.record_timeout(node);
        }
    }

    /// Returns whether no node will serve the request, because this node or its replica has stopped.
    fn is_stopped(&self) -> bool {
        let GroupClient { origin, guide, .. } = &self.client;
        if origin.is_closed() {
            return true;
        }
        // A removed node still drives the rest of its own removal, so changes continue.
        !method::is_change(self.question.method) && (origin.is_removed() || guide.is_removed())
    }
}
