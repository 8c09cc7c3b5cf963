//! The requests of one group that wait to be sent, in the order in which they were made.
//!
//! The queue is listed with the node that it believes to be the leader, and that node's sending task
//! takes requests from its head. A request that has to be repeated returns to its old position. Only
//! while requests are held up does the queue have a task of its own, which follows the leader, ends
//! pauses and enforces the deadlines.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use quicraft_transport::chance;
use quicraft_transport::task::detach;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

use super::pending::{Pending, Response};
use super::retry::Retry;
use super::window::{Full, Window};
use super::{GroupClient, MemberError, method};
use crate::lock::lock;

/// The number of requests for which an empty queue keeps its memory.
const KEPT_REQUESTS: usize = 256;

/// The time that a proposal must have left to be sent to a leader whose state machine is behind. In an
/// overload, that leader keeps its backlog short enough for such a proposal.
pub(crate) const BEHIND_RESERVE: Duration = Duration::from_secs(1);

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
    /// Counts the listings, so that a node can tell that its own is outdated.
    listing: u64,
    /// The node that was believed to be the leader when the queue was listed.
    leader: Option<u64>,
    /// `None` for as long as a known leader serves all requests.
    retry: Option<Retry>,
    /// Increases with each miss, so that requests that were sent together cause only one pause.
    round: u64,
    /// The number of the newest request when the limit on bytes last held the queue back.
    held_back: u64,
    delay: Option<Delay>,
    /// The time at which the queue's task wakes up, if there is a task.
    wake_at: Option<Instant>,
}

/// The latest reason why the requests of a queue had to wait.
enum Delay {
    /// A node has not served a request. If it has refused the request for now, the duration is the time
    /// that a proposal should have left to try again.
    Missed(String, Option<Duration>),
    /// The window had this number of requests in flight, and its latest success was at this time.
    Full(usize, Option<Instant>),
}

/// A request that has left its queue.
pub(super) struct Sent {
    pub(super) pending: Pending,
    /// See [`Pending::attempt`].
    pub(super) leader: Option<u64>,
    round: u64,
}

/// The result of a queue's turn.
pub(super) enum Turn {
    Sent(Sent),
    /// The queue has a request for which the window has no room.
    Full,
    /// The queue is no longer listed with this node.
    Over,
}

impl GroupQueue {
    /// Adds a request, and returns its number.
    pub(super) fn push(self: &Arc<Self>, mut pending: Pending) -> u64 {
        if pending.is_stopped() {
            pending.expire(None);
            return 0;
        }
        let mut state = lock(&self.state);
        if state.waiting.is_empty() && state.in_flight == 0 {
            (state.retry, state.delay) = (None, None);
        }
        state.last_number += 1;
        let (number, deadline) = (state.last_number, pending.question.deadline);
        pending.number = number;
        state.waiting.push_back(pending);
        self.wake_by(&mut state, deadline);
        if state.listed.is_none() {
            self.dispatch(state);
        }
        number
    }

    /// Removes the request with this number, if it is waiting.
    pub(super) fn withdraw(&self, number: u64) {
        let mut state = lock(&self.state);
        if let Ok(position) = state.waiting.binary_search_by_key(&number, |it| it.number) {
            state.waiting.remove(position);
            // A queue that was held back may now have a request that fits, or none at all.
            if position == 0 && state.wake_at.is_some() {
                state.listed = None;
                self.wake_by(&mut state, Instant::now());
            }
        }
    }

    /// Removes the next request for the node that has this `listing`, and counts it in its `window`.
    pub(super) fn take(self: &Arc<Self>, listing: u64, window: &mut Window, now: Instant) -> Turn {
        let mut state = lock(&self.state);
        if state.listed.is_none() || state.listing != listing {
            return Turn::Over;
        }
        while state.retry.as_ref().is_none_or(Retry::has_credit)
            && let Some(head) = state.waiting.pop_front()
        {
            if now + head.reserve(state.delay.as_ref(), window) >= head.question.deadline {
                head.expire(state.delay.as_ref());
            } else if let Err(full) = window.admit(head.client.id(), head.bytes()) {
                state.waiting.push_front(head);
                state.delay = Some(Delay::Full(window.calls(), window.limit.applied_at));
                if full == Full::Bytes {
                    state.held_back = state.last_number;
                }
                self.watch(state);
                return Turn::Full;
            } else {
                state.retry.iter_mut().for_each(Retry::record_sent);
                state.in_flight += 1;
                return Turn::Sent(Sent {
                    pending: head,
                    leader: state.leader,
                    round: state.round,
                });
            }
        }
        state.listed = None;
        state.waiting.shrink_to(KEPT_REQUESTS);
        // The queue's task starts the next pause, or ends.
        self.wake_by(&mut state, now);
        self.watch(state);
        Turn::Over
    }

    /// Returns whether the limit on bytes has held back the request with this number, or a later one.
    pub(super) fn was_held_back(&self, number: u64) -> bool {
        lock(&self.state).held_back >= number
    }

    /// Records that the leader has parked a proposal.
    pub(super) fn record_parked(self: &Arc<Self>) {
        self.record_accepted(lock(&self.state));
    }

    /// Completes a request for which `node` had this `result`, or queues it again.
    pub(super) fn settle(
        self: &Arc<Self>,
        Sent {
            mut pending,
            leader,
            round,
        }: Sent,
        node: u64,
        result: Result<Response, MemberError>,
        was_parked: bool,
    ) {
        let is_cancelled = result.is_err() && pending.caller.is_closed();
        let is_late = result.is_err() && Instant::now() >= pending.question.deadline;
        if is_late {
            pending.client.guide.note_timeout(node);
        }
        if is_late || !is_cancelled {
            pending.client.guide.note(node, result.is_ok());
        }
        let mut state = lock(&self.state);
        state.in_flight -= 1;
        let error = match result {
            Ok(response) => {
                match was_parked {
                    true => drop(state),
                    false => self.record_accepted(state),
                }
                return pending.finish(Ok((node, response)));
            }
            Err(error) => error,
        };
        let origin = Arc::clone(&pending.client.origin);
        let is_unknown = matches!(error, MemberError::Unknown(_));
        let may_repeat = error.is_temporary() || is_unknown && pending.question.repeatable;
        // The caller is checked again under the lock, because it withdraws only a waiting request.
        let is_repeated = may_repeat && !is_late && !pending.caller.is_closed();
        if is_repeated && round == state.round {
            state.round += 1;
            let retry = Retry::new(origin.backoff(), leader);
            state
                .retry
                .get_or_insert(retry)
                .record_missed(node, Some(&error));
        } else if !is_repeated && let Some(retry) = &mut state.retry {
            retry.record_missed(node, None);
        }
        let text = format!("{}: {error}", origin.node_at(node));
        let reserve = match &error {
            error if error.is_behind() => Some(BEHIND_RESERVE.min(pending.timeout() / 2)),
            MemberError::NotNow(_) => Some(origin.config.retry_min),
            _ => None,
        };
        if !may_repeat {
            return pending.finish(Err(origin.error(node, error)));
        } else if is_unknown {
            pending.lost = Some(Box::new(origin.error(node, error)));
        }
        if !is_repeated {
            // An attempt that the deadline has cut short must not hide the reason for the retries.
            let text = match &state.delay {
                Some(Delay::Missed(refusal, Some(_))) => format!("{refusal}; then {text}"),
                _ => text,
            };
            return pending.expire(Some(&Delay::Missed(text, reserve)));
        }
        state.delay = Some(Delay::Missed(text, reserve));
        self.wake_by(&mut state, pending.question.deadline);
        let position = state
            .waiting
            .partition_point(|it| it.number < pending.number);
        state.waiting.insert(position, pending);
        self.dispatch(state);
    }

    /// Drops all waiting requests, because the runtime has shut down.
    pub(super) fn abandon(&self) {
        let mut state = lock(&self.state);
        (state.listed, state.wake_at) = (None, None);
        state.waiting.clear();
    }

    fn record_accepted(self: &Arc<Self>, mut state: MutexGuard<'_, State>) {
        if state.waiting.is_empty() {
            (state.retry, state.delay) = (None, None);
        } else if let Some(retry) = &mut state.retry {
            retry.record_accepted();
            self.dispatch(state);
        }
    }

    /// Lists the queue with the node that should get its requests, or lets it pause.
    fn dispatch(self: &Arc<Self>, mut guard: MutexGuard<'_, State>) {
        let state = &mut *guard;
        let Some(GroupClient { origin, guide, .. }) = state.waiting.front().map(|it| &it.client)
        else {
            return;
        };
        state.leader = guide.leader();
        let next = match (&mut state.retry, state.leader) {
            (None, Some(leader)) => Ok(leader),
            (retry, leader) => {
                let retry = retry.get_or_insert_with(|| Retry::new(origin.backoff(), None));
                retry.next(leader, &|| guide.others(), chance::random(), Instant::now())
            }
        };
        match next {
            Ok(node) if state.listed == Some(node) => {}
            Ok(node) => {
                let (origin, listing) = (Arc::clone(origin), state.listing + 1);
                (state.listed, state.listing) = (Some(node), listing);
                drop(guard);
                origin.leaders.list(node, Arc::clone(self), listing);
            }
            Err(paused_until) => {
                state.listed = None;
                self.wake_by(state, paused_until);
                self.watch(guard);
            }
        }
    }

    /// Makes the queue's task wake up no later than `at`, if there is a task.
    fn wake_by(&self, state: &mut State, at: Instant) {
        if state.wake_at > Some(at) {
            state.wake_at = Some(at);
            self.changed.notify_one();
        }
    }

    /// Starts the queue's task, unless there is one or no request is waiting.
    fn watch(self: &Arc<Self>, mut state: MutexGuard<'_, State>) {
        let Some(head) = state.waiting.front().filter(|_| state.wake_at.is_none()) else {
            return;
        };
        let client = head.client.clone();
        state.wake_at = Some(head.started);
        drop(state);
        let (runtime, queue) = (client.origin.handle.runtime().clone(), Arc::clone(self));
        detach(&runtime, Watcher(Some(queue)).run(client));
    }

    /// Fails the requests whose time is up, and dispatches the others. Returns `false` if there are
    /// none, and the queue's task must end.
    fn review(self: &Arc<Self>) -> bool {
        let (mut state, now) = (lock(&self.state), Instant::now());
        let is_over = |it: &Pending| it.question.deadline <= now;
        let is_stopped = state.waiting.front().is_some_and(Pending::is_stopped);
        let mut position = 0;
        while let Some(pending) = state.waiting.get(position) {
            if !is_stopped && !is_over(pending) {
                position += 1;
            } else if let Some(pending) = state.waiting.remove(position) {
                pending.expire(state.delay.as_ref());
            }
        }
        state.wake_at = state.waiting.iter().map(|it| it.question.deadline).min();
        let has_requests = state.wake_at.is_some();
        self.dispatch(state);
        has_requests
    }

    async fn until_due(&self) {
        let wake_at = || lock(&self.state).wake_at;
        while let Some(wake_at) = wake_at()
            && timeout_at(wake_at, self.changed.notified()).await.is_ok()
        {}
    }
}

/// The task of a queue whose requests are held up.
struct Watcher(Option<Arc<GroupQueue>>);

impl Watcher {
    async fn run(mut self, client: GroupClient) {
        while let Some(queue) = &self.0 {
            let leader = client.guide.leader();
            if !queue.review() {
                self.0 = None;
                return;
            }
            tokio::select! {
                biased;
                () = queue.until_due() => {}
                () = client.guide.another_than(leader) => {}
            }
        }
    }
}

impl Drop for Watcher {
    fn drop(&mut self) {
        self.0.iter().for_each(|queue| queue.abandon());
    }
}

impl Pending {
    /// Returns whether no node will serve the request, because this node or its replica has stopped.
    fn is_stopped(&self) -> bool {
        let GroupClient { origin, guide, .. } = &self.client;
        // A removed node still drives the rest of its own removal, so changes continue.
        let is_removed = || origin.is_removed() || guide.is_removed();
        origin.is_closed() || self.question.method != method::CHANGE && is_removed()
    }

    /// Returns the time that the request must have left to be sent after this `delay`. With less, a
    /// proposal would probably end with an unknown outcome instead of a definite one.
    fn reserve(&self, delay: Option<&Delay>, window: &Window) -> Duration {
        let reserve = match self.bytes().and(delay) {
            Some(Delay::Full(..)) => window.limit.reserve(),
            Some(&Delay::Missed(_, Some(reserve))) => reserve,
            _ => return Duration::ZERO,
        };
        // A wrong estimate must not refuse a proposal that has hardly waited.
        reserve.min(self.timeout() / 10 * 9)
    }

    /// Fails a request that will not be sent again, and explains that with the queue's `delay`.
    fn expire(self, delay: Option<&Delay>) {
        let GroupClient { origin, guide, .. } = &self.client;
        let leader = guide.leader();
        let no_leader = |last: &str| {
            let last = origin.with_unreachable(last.to_owned(), guide.others());
            origin.no_leader(leader, self.started.elapsed(), last)
        };
        let error = match delay {
            _ if self.is_stopped() => origin.stopped(),
            None if leader.is_some() => {
                no_leader("the deadline passed before the request was sent")
            }
            None => no_leader("no leader is known"),
            Some(Delay::Missed(text, _)) => no_leader(text),
            // The window of a leader that cannot commit fills up without any overload.
            Some(&Delay::Full(_, applied_at))
                if applied_at < Some(self.started)
                    && (leader.is_none() || origin.has_concerns()) =>
            {
                no_leader("earlier requests are still in flight")
            }
            Some(&Delay::Full(in_flight, _)) => origin.overloaded(in_flight),
        };
        self.finish(Err(error));
    }
}
