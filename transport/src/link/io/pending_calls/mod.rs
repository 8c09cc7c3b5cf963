//! The table of calls that are waiting for responses on one lane.
//!
//! Each call has a slot in the table. A call's ID encodes the index of its slot. IDs are never
//! reused, so a stale response matches no call. A single timer, set to the earliest deadline,
//! serves all calls.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::call_slots::CallSlot;
use crate::Refusal;
use crate::frame::{Frame, FrameKind, Lane};
use crate::limits::CALLS_WAITING_MAX;
use crate::link::io::deadline::remaining_ms;
use crate::link::io::send_queue::{Queued, SendQueue};
use crate::lock::lock;
use crate::task::passed;

/// The number of low bits of a call ID that hold the call's slot index. The remaining 48 bits hold
/// a call counter, which is large enough for the lifetime of any connection.
const INDEX_BITS: u32 = CALLS_WAITING_MAX.trailing_zeros();
const INDEX_MASK: u64 = CALLS_WAITING_MAX as u64 - 1;

/// The maximum number of slots that stay allocated while the table is empty.
const KEPT_SLOTS: usize = 1_024;

/// An ID that no call has.
const NO_CALL: u64 = 0;

/// The outcome of a pending call.
#[derive(Debug)]
pub(crate) enum Outcome {
    Answered(Result<Bytes, Refusal>),
    /// The deadline passed.
    Late,
    /// No response can arrive any more, for the given reason.
    Cut(Arc<str>),
}

/// The reason a call cannot be added to the table.
#[derive(Debug)]
pub(crate) enum BeginError {
    /// [`CALLS_WAITING_MAX`] calls are already pending.
    Full,
    /// The lane has ended, for the given reason.
    Ended(Arc<str>),
}

/// The calls on one lane that are waiting for responses.
#[derive(Debug, Default)]
pub(crate) struct PendingCalls {
    table: Mutex<Table>,
    /// Wakes the task that times out calls (`sweep`) if a new call expires before that task would
    /// next wake up.
    earlier: Notify,
}

#[derive(Debug, Default)]
struct Table {
    slots: Vec<Slot>,
    free: Vec<usize>,
    /// The number of IDs issued so far.
    issued: u64,
    /// The time at which the task that times out calls (`sweep`) will next wake up.
    sweep_at: Option<Instant>,
    ended: Option<Arc<str>>,
}

#[derive(Debug)]
struct Slot {
    /// The call's ID, or [`NO_CALL`] if the slot is free.
    id: u64,
    deadline: Instant,
    /// Whether the peer may be running the call.
    may_be_running: bool,
    /// The waker of the calling task.
    waker: Option<Waker>,
    /// The call's outcome, until the caller collects it.
    outcome: Option<Outcome>,
    /// Counts the call towards the Call lane's limits. It is released once the call has an outcome.
    lane_slot: Option<CallSlot>,
}

impl PendingCalls {
    /// Adds a call to the table, and returns a guard for the call's slot. The call times out at
    /// `deadline`. `waker` must be the waker of the calling task (see [`outcome_of`]).
    ///
    /// Dropping the guard frees the slot. If the peer may be running the call at that point, a
    /// `Cancel` frame is added to the queue in `counted`.
    pub(crate) fn begin<'a>(
        &'a self,
        waker: &Waker,
        deadline: Instant,
        counted: Option<(CallSlot, &'a SendQueue)>,
    ) -> Result<PendingCall<'a>, BeginError> {
        let (lane_slot, cancels) = counted.unzip();
        let mut table = lock(&self.table);
        let id = table.begin(waker, deadline, lane_slot)?;
        let is_earliest = table.sweep_at.is_none_or(|at| deadline < at);
        if is_earliest {
            table.sweep_at = Some(deadline);
        }
        drop(table);

        if is_earliest {
            self.earlier.notify_one();
        }
        Ok(PendingCall {
            pending: self,
            id,
            cancels,
        })
    }

    /// Prepares a batch of frames for sending. Frames of calls that were dropped or have expired
    /// are removed. The header of each remaining call is updated with the time left until its
    /// deadline.
    pub(crate) fn depart(&self, frames: &mut VecDeque<Queued>) {
        let now = Instant::now();
        let mut table = lock(&self.table);
        frames.retain_mut(|Queued { frame, .. }| {
            if !matches!(frame.header.kind, FrameKind::Call | FrameKind::Ping) {
                return true;
            }
            let Some(slot) = table.pending(frame.header.id) else {
                return false;
            };
            let will_be_sent = slot.deadline > now;
            slot.may_be_running = will_be_sent;
            frame.header.deadline_ms = remaining_ms(slot.deadline, now);
            will_be_sent
        });
    }

    /// Delivers responses to their callers. A response that matches no pending call is dropped.
    pub(crate) fn settle(&self, responses: impl Iterator<Item = (u64, Result<Bytes, Refusal>)>) {
        let (count, _) = responses.size_hint();
        let mut woken = Vec::with_capacity(count);
        {
            let mut table = lock(&self.table);
            for (id, response) in responses {
                if let Some(slot) = table.pending(id) {
                    woken.extend(slot.settle(Outcome::Answered(response)));
                }
            }
        }
        // Wake outside the lock, because the woken tasks need it.
        woken.into_iter().for_each(Waker::wake);
    }

    /// Fails the calls that have been sent. Calls that are still queued are unaffected.
    pub(crate) fn cut(&self, reason: &str) {
        let reason = Arc::from(reason);
        self.settle_all(|slot| {
            if slot.may_be_running {
                Some(Outcome::Cut(Arc::clone(&reason)))
            } else {
                None
            }
        });
    }

    /// Fails all pending and future calls.
    pub(crate) fn end(&self, reason: &str) {
        let reason: Arc<str> = Arc::from(reason);
        lock(&self.table)
            .ended
            .get_or_insert_with(|| Arc::clone(&reason));
        self.settle_all(|_| Some(Outcome::Cut(Arc::clone(&reason))));
    }

    /// Completes every pending call for which `outcome` returns a value.
    fn settle_all(&self, outcome: impl Fn(&Slot) -> Option<Outcome>) {
        let mut woken = Vec::new();
        {
            let mut table = lock(&self.table);
            for slot in table.slots.iter_mut().filter(|slot| slot.is_pending()) {
                if let Some(outcome) = outcome(slot) {
                    woken.extend(slot.settle(outcome));
                }
            }
        }
        woken.into_iter().for_each(Waker::wake);
    }

    /// Times out calls as their deadlines pass. Runs for as long as it is polled.
    pub(crate) async fn sweep(&self) {
        loop {
            let earlier = self.earlier.notified();
            let next = self.expire(Instant::now());
            tokio::select! {
                () = passed(next) => {}
                () = earlier => {}
            }
        }
    }

    /// Times out the calls whose deadlines have passed, and returns the next deadline.
    fn expire(&self, now: Instant) -> Option<Instant> {
        self.settle_all(|slot| {
            if slot.deadline <= now {
                Some(Outcome::Late)
            } else {
                None
            }
        });
        let mut table = lock(&self.table);
        let next = table
            .slots
            .iter()
            .filter(|slot| slot.is_pending())
            .map(|slot| slot.deadline)
            .min();
        table.sweep_at = next;
        next
    }
}

impl Table {
    fn begin(
        &mut self,
        waker: &Waker,
        deadline: Instant,
        lane_slot: Option<CallSlot>,
    ) -> Result<u64, BeginError> {
        if let Some(reason) = &self.ended {
            return Err(BeginError::Ended(Arc::clone(reason)));
        }

        let index = match self.free.pop() {
            Some(index) => index,
            None if self.slots.len() == CALLS_WAITING_MAX => return Err(BeginError::Full),
            None => self.slots.len(),
        };
        self.issued += 1;
        let id = (self.issued << INDEX_BITS) | index as u64;

        let taken = Slot {
            id,
            deadline,
            may_be_running: false,
            waker: Some(waker.clone()),
            outcome: None,
            lane_slot,
        };
        match self.slots.get_mut(index) {
            Some(free) => {
                debug_assert_eq!(free.id, NO_CALL, "the free list holds only free slots");
                *free = taken;
            }
            None => self.slots.push(taken),
        }
        Ok(id)
    }

    fn slot(&mut self, id: u64) -> Option<&mut Slot> {
        self.slots
            .get_mut(index_of(id))
            .filter(|found| found.id == id)
    }

    fn pending(&mut self, id: u64) -> Option<&mut Slot> {
        self.slot(id).filter(|slot| slot.is_pending())
    }

    /// Frees a call's slot. Returns whether the peer may still be running the call.
    fn release(&mut self, id: u64) -> bool {
        let Some(slot) = self.slot(id) else {
            return false;
        };
        let may_be_running = slot.may_be_running;
        slot.id = NO_CALL;
        slot.waker = None;
        slot.outcome = None;
        slot.lane_slot = None;
        self.free.push(index_of(id));

        if self.free.len() == self.slots.len() && self.slots.len() > KEPT_SLOTS {
            // Free the memory that a burst allocated.
            self.slots = Vec::new();
            self.free = Vec::new();
        }
        may_be_running
    }
}

/// Returns the slot index encoded in an ID.
fn index_of(id: u64) -> usize {
    // The masked value always fits in a `usize`.
    usize::try_from(id & INDEX_MASK).unwrap_or(usize::MAX)
}

impl Slot {
    const fn is_pending(&self) -> bool {
        self.id != NO_CALL && self.outcome.is_none()
    }

    fn settle(&mut self, outcome: Outcome) -> Option<Waker> {
        debug_assert!(self.is_pending(), "a call gets only one outcome");
        // A call that timed out may still be running on the peer.
        if !matches!(outcome, Outcome::Late) {
            self.may_be_running = false;
        }
        self.outcome = Some(outcome);
        self.lane_slot = None;
        self.waker.take()
    }

    fn poll(&mut self, context: &Context<'_>) -> Poll<Outcome> {
        if let Some(outcome) = self.outcome.take() {
            return Poll::Ready(outcome);
        }
        if let Some(waker) = &mut self.waker {
            waker.clone_from(context.waker());
        }
        Poll::Pending
    }
}

/// A guard for a call that is waiting for its response.
#[derive(Debug)]
pub(crate) struct PendingCall<'a> {
    pending: &'a PendingCalls,
    /// The call's ID, or [`NO_CALL`] once its slot has been freed.
    id: u64,
    cancels: Option<&'a SendQueue>,
}

/// Starts a call by running the `begin` closure, and waits for the call's outcome.
///
/// The closure must pass the waker that it receives to [`PendingCalls::begin`]. The task is then
/// woken when the call completes, so the first poll does not need to lock the table again.
///
/// This function is cancel safe. Dropping the future abandons the call, like dropping its
/// [`PendingCall`].
pub(crate) fn outcome_of<'a, E>(
    begin: impl FnOnce(&Waker) -> Result<PendingCall<'a>, E>,
) -> impl Future<Output = Result<Outcome, E>> {
    let mut begin = Some(begin);
    let mut pending_call: Option<PendingCall<'a>> = None;
    poll_fn(move |context| {
        if let Some(begin) = begin.take() {
            match begin(context.waker()) {
                Ok(begun) => pending_call = Some(begun),
                Err(error) => return Poll::Ready(Err(error)),
            }
            return Poll::Pending;
        }

        match &mut pending_call {
            Some(pending_call) => pending_call.poll(context).map(Ok),
            None => Poll::Pending,
        }
    })
}

impl PendingCall<'_> {
    pub(crate) const fn id(&self) -> u64 {
        self.id
    }

    /// Polls for the call's outcome, and frees the slot once it is ready.
    fn poll(&mut self, context: &Context<'_>) -> Poll<Outcome> {
        let (outcome, may_be_running) = {
            let mut table = lock(&self.pending.table);
            // The slot belongs to this guard until the guard frees it.
            match table.slot(self.id).map(|slot| slot.poll(context)) {
                Some(Poll::Ready(outcome)) => (outcome, table.release(self.id)),
                Some(Poll::Pending) | None => return Poll::Pending,
            }
        };
        self.after_release(may_be_running);
        Poll::Ready(outcome)
    }

    /// Marks this guard's slot as freed, and cancels the call if the peer may still be running it.
    fn after_release(&mut self, may_be_running: bool) {
        let id = std::mem::replace(&mut self.id, NO_CALL);
        if may_be_running && let Some(cancels) = self.cancels {
            // There is at most one `Cancel` per sent call, so the limit on calls also bounds these
            // frames.
            cancels.push(Frame::bare(FrameKind::Cancel, Lane::Call, id), None);
        }
    }
}

impl Drop for PendingCall<'_> {
    fn drop(&mut self) {
        if self.id != NO_CALL {
            let may_be_running = lock(&self.pending.table).release(self.id);
            self.after_release(may_be_running);
        }
    }
}

#[cfg(test)]
mod tests;
