//! Tracks the callers whose commands are in one batch. Each caller receives the response to its
//! command, or a timeout error at its own deadline.

use std::collections::VecDeque;
use std::mem;

use futures_util::{Stream, StreamExt as _};
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

use crate::forward::MemberError;

/// A message to the caller of a command.
pub(super) enum Response<R> {
    Outcome(Result<R, MemberError>),
    /// The command is parked, and its outcome follows on this channel.
    Parked(oneshot::Receiver<Self>),
}

/// Waits for the outcome of a command, and calls `on_parked` if it is parked first. Returns `None` if
/// its batch was dropped.
pub(super) async fn outcome<R>(
    mut response: oneshot::Receiver<Response<R>>,
    on_parked: impl FnOnce(),
) -> Option<Result<R, MemberError>> {
    let mut on_parked = Some(on_parked);
    loop {
        response = match response.await.ok()? {
            Response::Outcome(outcome) => return Some(outcome),
            Response::Parked(next) => next,
        };
        on_parked.take().into_iter().for_each(|call| call());
    }
}

/// The response channel and deadline of one command.
pub(super) struct Caller<R> {
    pub(super) deadline: Instant,
    pub(super) response: oneshot::Sender<Response<R>>,
}

impl<R> Caller<R> {
    fn respond(self, response: Result<R, MemberError>) {
        // The caller may have stopped waiting.
        drop(self.response.send(Response::Outcome(response)));
    }
}

/// The callers of a batch, in command order. A caller whose deadline has passed is replaced by
/// `None`.
pub(super) struct Callers<R>(VecDeque<Option<Caller<R>>>);

impl<R> Callers<R> {
    pub(super) fn with_capacity(callers: usize) -> Self {
        Self(VecDeque::with_capacity(callers))
    }

    pub(super) fn push(&mut self, caller: Caller<R>) {
        self.0.push_back(Some(caller));
    }

    /// Returns the number of commands that have no response yet.
    pub(super) fn len(&self) -> u64 {
        self.0.len() as u64
    }

    /// Fails every caller with `error`.
    pub(super) fn fail(self, error: &MemberError) {
        for caller in self.0.into_iter().flatten() {
            caller.respond(Err(error.clone()));
        }
    }

    /// Tells every caller that its command is parked, and gives it another channel for the response.
    pub(super) fn park(&mut self) {
        for caller in self.0.iter_mut().flatten() {
            let (sender, receiver) = oneshot::channel();
            drop(mem::replace(&mut caller.response, sender).send(Response::Parked(receiver)));
        }
    }

    /// Sends each response in `responses` to its caller. The responses arrive in command order.
    ///
    /// Returns when no caller is waiting, or when the stream ends or fails. No response is lost if
    /// the future is dropped.
    pub(super) async fn respond<E>(
        &mut self,
        mut responses: impl Stream<Item = Result<Result<R, MemberError>, E>> + Unpin,
    ) {
        while let Some(deadline) = self.0.iter().flatten().map(|it| it.deadline).min() {
            match timeout_at(deadline, self.deliver(&mut responses)).await {
                Ok(()) => return,
                Err(_) => self.expire(Instant::now().max(deadline)),
            }
        }
    }

    /// Sends each response in `responses` to its caller, until the stream ends. No response is lost
    /// if the future is dropped.
    async fn deliver<E>(
        &mut self,
        responses: &mut (impl Stream<Item = Result<Result<R, MemberError>, E>> + Unpin),
    ) {
        while let Some(Ok(response)) = responses.next().await {
            if let Some(caller) = self.0.pop_front().flatten() {
                caller.respond(response);
            }
        }
    }

    fn expire(&mut self, now: Instant) {
        for slot in &mut self.0 {
            if let Some(caller) = slot.take_if(|caller| caller.deadline <= now) {
                caller.respond(Err(MemberError::late()));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures_util::future::{join, join_all};
    use futures_util::stream;
    use tokio::time::sleep;

    use super::*;

    const MS: Duration = Duration::from_millis(1);

    type Outcome = Result<u8, MemberError>;

    /// Returns each caller's result and the time in ms at which it arrived. `deadlines` holds each
    /// caller's deadline in ms, and one item of `responses` is delivered every 10 ms.
    async fn outcomes(
        deadlines: &[u32],
        responses: Vec<Result<Outcome, ()>>,
    ) -> Vec<(Option<Outcome>, u128)> {
        let (start, mut callers) = (Instant::now(), Callers::with_capacity(0));
        let waits = join_all(deadlines.iter().map(|&after| {
            let ((response, receiver), deadline) = (oneshot::channel(), start + after * MS);
            callers.push(Caller { deadline, response });
            async move { (outcome(receiver, || {}).await, start.elapsed().as_millis()) }
        }));
        let responses = stream::iter(responses).then(async |response| {
            sleep(10 * MS).await;
            response
        });
        let respond = async move { callers.respond(Box::pin(responses)).await };
        join(waits, respond).await.0
    }

    #[tokio::test(start_paused = true)]
    async fn each_caller_gets_its_response_or_times_out_at_its_deadline() {
        let responses = (1..=4).map(|number| Ok(Ok(number))).collect();
        let late = || Some(Err(MemberError::late()));
        assert_eq!(
            outcomes(&[10, 19, 100, 5], responses).await,
            [
                (Some(Ok(1)), 10),
                (late(), 19),
                (Some(Ok(3)), 30),
                (late(), 5)
            ]
        );
    }

    #[tokio::test(start_paused = true)]
    async fn failed_response_stream_releases_all_callers() {
        let outcomes = outcomes(&[100, 100, 100], vec![Ok(Ok(1)), Err(())]).await;
        assert_eq!(outcomes, [(Some(Ok(1)), 10), (None, 20), (None, 20)]);
    }
}
