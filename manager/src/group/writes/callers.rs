//! Tracks the callers whose commands were passed to the Raft together. Each caller has submitted one or
//! more of those commands, and receives their outcomes together.

use std::collections::VecDeque;

use futures_util::FutureExt as _;
use tokio::sync::oneshot;

use crate::requests::forward::{Awaited, MemberError, Outcome};

/// Returns the error for a command whose channel was dropped.
pub(super) fn abandoned() -> MemberError {
    MemberError::Unknown("its runtime has shut down".to_owned())
}

/// A caller that waits for the outcomes of its commands.
pub(super) struct Caller<R> {
    outcomes: Vec<Outcome<R>>,
    /// The number of commands that have no outcome yet.
    missing: usize,
    response: oneshot::Sender<Vec<Outcome<R>>>,
}

impl<R> Caller<R> {
    /// Creates a caller with this number of `commands`, which must not be 0.
    pub(super) fn new(commands: usize) -> (Self, oneshot::Receiver<Vec<Outcome<R>>>) {
        debug_assert!(
            commands > 0,
            "a caller without commands never gets a response"
        );
        let (response, receiver) = oneshot::channel();
        let caller = Self {
            outcomes: Vec::with_capacity(commands),
            missing: commands,
            response,
        };
        (caller, receiver)
    }
}

/// The callers that are still waiting, in the order of their commands.
pub(super) struct Callers<R> {
    waiting: VecDeque<Caller<R>>,
    /// The channel of each parked command.
    parked: VecDeque<oneshot::Sender<Result<R, MemberError>>>,
}

impl<R> FromIterator<Caller<R>> for Callers<R> {
    fn from_iter<I: IntoIterator<Item = Caller<R>>>(callers: I) -> Self {
        Self {
            waiting: callers.into_iter().collect(),
            parked: VecDeque::new(),
        }
    }
}

impl<R: Send + 'static> Callers<R> {
    /// Returns the number of commands that have no result yet.
    pub(super) fn len(&self) -> u64 {
        let waiting: usize = self.waiting.iter().map(|caller| caller.missing).sum();
        (self.parked.len() + waiting) as u64
    }

    /// Records the result of the next command.
    pub(super) fn respond(&mut self, result: Result<R, MemberError>) {
        match self.parked.pop_front() {
            // The caller may have stopped waiting.
            Some(response) => drop(response.send(result)),
            None => self.push(Outcome::Ready(result)),
        }
    }

    /// Fails every remaining command with `error`.
    pub(super) fn fail(mut self, error: &MemberError) {
        for _ in 0..self.len() {
            self.respond(Err(error.clone()));
        }
    }

    /// Responds to every caller now. Each remaining command gets a channel of its own for its result.
    pub(super) fn park(&mut self, awaited: Awaited) {
        while !self.waiting.is_empty() {
            let (response, receiver) = oneshot::channel();
            let result = receiver.map(|received| received.unwrap_or_else(|_| Err(abandoned())));
            self.push(Outcome::Parked(awaited, result.boxed()));
            self.parked.push_back(response);
        }
    }

    fn push(&mut self, outcome: Outcome<R>) {
        let Some(mut caller) = self.waiting.pop_front() else {
            return;
        };
        caller.outcomes.push(outcome);
        caller.missing -= 1;
        if caller.missing == 0 {
            // The caller may have stopped waiting.
            drop(caller.response.send(caller.outcomes));
        } else {
            self.waiting.push_front(caller);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the result of each outcome, and whether it was parked.
    fn results(outcomes: Vec<Outcome<u8>>) -> Vec<(Result<u8, MemberError>, bool)> {
        let result = |outcome| match outcome {
            Outcome::Ready(result) => (result, false),
            Outcome::Parked(_, result) => (result.now_or_never().unwrap(), true),
        };
        outcomes.into_iter().map(result).collect()
    }

    #[test]
    fn each_caller_gets_its_own_results_although_an_earlier_one_has_left() {
        let [(a, left), (b, mut second), (c, mut third)] = [1, 2, 3].map(Caller::new);
        let mut callers = Callers::from_iter([a, b, c]);
        drop(left);
        (1..=2).for_each(|number| callers.respond(Ok(number)));
        assert!(second.try_recv().is_err());
        (3..=4).for_each(|number| callers.respond(Ok(number)));
        let second = results(second.try_recv().unwrap());
        assert_eq!(second, [(Ok(2), false), (Ok(3), false)]);

        callers.park(Awaited::StateMachine);
        let third = third.try_recv().unwrap();
        assert_eq!(callers.len(), 2);
        callers.respond(Ok(5));
        callers.fail(&MemberError::late());
        let late = Err(MemberError::late());
        assert_eq!(
            results(third),
            [(Ok(4), false), (Ok(5), true), (late, true)]
        );
    }
}
