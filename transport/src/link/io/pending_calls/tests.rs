//! Tests of the pending call table, without a network.

use std::time::Duration;

use futures_util::FutureExt;

use super::*;
use crate::GroupId;
use crate::link::io::call_slots::CallSlots;

const LIMIT: Duration = Duration::from_secs(5);

impl PendingCall<'_> {
    async fn outcome(mut self) -> Outcome {
        poll_fn(|context| self.poll(context)).await
    }
}

fn slot() -> CallSlot {
    CallSlots::new().acquire(GroupId::new(1)).unwrap()
}

fn later() -> Instant {
    Instant::now() + LIMIT
}

fn settle(pending: &PendingCalls, id: u64, body: &'static str) {
    pending.settle(std::iter::once((
        id,
        Ok(Bytes::from_static(body.as_bytes())),
    )));
}

fn answered(outcome: Option<Outcome>) -> Bytes {
    match outcome {
        Some(Outcome::Answered(Ok(body))) => body,
        other => panic!("not answered: {other:?}"),
    }
}

/// Queues a call frame for each ID and returns the frames that would be sent.
fn leave(pending: &PendingCalls, send_queue: &SendQueue, ids: &[u64]) -> Vec<Frame> {
    for id in ids {
        let frame = Frame::bare(FrameKind::Call, Lane::Call, *id);
        send_queue.offer(frame).unwrap();
    }
    let mut frames = send_queue.taken();
    pending.depart(&mut frames);
    frames.into_iter().map(|queued| queued.frame).collect()
}

#[tokio::test(start_paused = true)]
async fn stale_response_does_not_complete_a_newer_call() {
    let pending = PendingCalls::default();
    let old = pending.begin(Waker::noop(), later(), None).unwrap();
    let old_id = old.id();
    drop(old);
    let newer = pending.begin(Waker::noop(), later(), None).unwrap();
    let id = newer.id();
    assert_eq!(index_of(old_id), index_of(id), "the slot is reused");
    settle(&pending, old_id, "old");
    settle(&pending, id + 1, "for another slot");
    settle(&pending, 0, "for no call");
    let mut outcome = Box::pin(newer.outcome());
    assert!(outcome.as_mut().now_or_never().is_none());
    settle(&pending, id, "new");
    settle(&pending, id, "again");
    assert_eq!(answered(outcome.now_or_never()), "new");
}

#[tokio::test(start_paused = true)]
async fn each_call_ends_at_its_own_deadline() {
    let pending = PendingCalls::default();
    let start = Instant::now();
    let ms = Duration::from_millis;
    // Deadlines are added out of order, so some precede the one that the sweep is waiting for.
    let limits = [ms(5_000), ms(70), ms(300), ms(20), ms(70)];
    let calls = limits.map(|limit| {
        let pending_call = pending.begin(Waker::noop(), start + limit, None).unwrap();
        async move {
            let outcome = pending_call.outcome().await;
            assert!(matches!(outcome, Outcome::Late), "{outcome:?}");
            start.elapsed()
        }
    });
    let all = futures_util::future::join_all(calls);
    let took = tokio::select! {
        took = all => took,
        () = pending.sweep() => unreachable!("it never ends"),
    };
    assert_eq!(took, limits);
}

#[tokio::test(start_paused = true)]
async fn a_call_that_was_answered_in_time_is_not_late() {
    let pending = PendingCalls::default();
    let call = pending.begin(Waker::noop(), later(), None).unwrap();
    settle(&pending, call.id(), "in time");
    assert!(pending.expire(later()).is_none());
    assert_eq!(answered(call.outcome().now_or_never()), "in time");
}

#[tokio::test(start_paused = true)]
async fn cancel_is_sent_only_for_sent_and_unanswered_calls() {
    let (pending, send_queue) = (PendingCalls::default(), SendQueue::for_tests());
    let begin = || {
        pending
            .begin(Waker::noop(), later(), Some((slot(), &send_queue)))
            .unwrap()
    };
    let (unsent, sent, answered, late) = (begin(), begin(), begin(), begin());
    let ids = [&sent, &answered, &late].map(PendingCall::id);
    let left = leave(&pending, &send_queue, &ids);
    assert_eq!(left.len(), 3);
    assert!(left.iter().all(|frame| frame.header.deadline_ms == 5_000));
    settle(&pending, answered.id(), "x");
    drop((unsent, answered));
    assert!(send_queue.taken().is_empty());
    drop(sent);
    pending.expire(later());
    assert!(matches!(late.outcome().await, Outcome::Late));
    let cancels = send_queue.taken();
    let cancels = cancels.iter().map(|queued| {
        assert_eq!(queued.frame.header.kind, FrameKind::Cancel);
        queued.frame.header.id
    });
    assert_eq!(cancels.collect::<Vec<_>>(), [ids[0], ids[2]]);
}

#[tokio::test(start_paused = true)]
async fn dropped_or_expired_calls_are_not_sent() {
    let (pending, send_queue) = (PendingCalls::default(), SendQueue::for_tests());
    let given_up = pending.begin(Waker::noop(), later(), None).unwrap().id();
    let late = pending.begin(Waker::noop(), Instant::now(), None).unwrap();
    let fine = pending.begin(Waker::noop(), later(), None).unwrap();
    let left = leave(&pending, &send_queue, &[given_up, late.id(), fine.id()]);
    let left: Vec<_> = left.iter().map(|frame| frame.header.id).collect();
    assert_eq!(left, [fine.id()]);
}

#[tokio::test(start_paused = true)]
async fn cut_fails_sent_calls_and_end_fails_all_calls() {
    let (pending, send_queue) = (PendingCalls::default(), SendQueue::for_tests());
    let (left, stays) = (
        pending.begin(Waker::noop(), later(), None).unwrap(),
        pending.begin(Waker::noop(), later(), None).unwrap(),
    );
    assert_eq!(leave(&pending, &send_queue, &[left.id()]).len(), 1);
    pending.cut("the stream");
    let cut = |outcome: Option<Outcome>| match outcome {
        Some(Outcome::Cut(reason)) => reason,
        other => panic!("not cut: {other:?}"),
    };
    assert_eq!(&*cut(left.outcome().now_or_never()), "the stream");
    let mut stays = Box::pin(stays.outcome());
    assert!(stays.as_mut().now_or_never().is_none());
    pending.end("the link");
    pending.end("again");
    assert_eq!(&*cut(stays.now_or_never()), "the link");
    let refused = pending
        .begin(Waker::noop(), later(), None)
        .map(|pending_call| pending_call.id());
    assert!(matches!(&refused, Err(BeginError::Ended(reason)) if &**reason == "the link"));
}

#[tokio::test(start_paused = true)]
async fn table_rejects_calls_above_the_limit() {
    let pending = PendingCalls::default();
    let begin = || pending.begin(Waker::noop(), later(), None);
    let mut tickets: Vec<_> = (0..CALLS_WAITING_MAX).map(|_| begin().unwrap()).collect();
    assert!(matches!(begin(), Err(BeginError::Full)));
    tickets.pop();
    tickets.push(begin().unwrap());
    drop(tickets);
    assert_eq!(lock(&pending.table).slots.capacity(), 0, "memory is freed");
    assert!(begin().is_ok());
}
