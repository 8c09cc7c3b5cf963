//! Chooses the term in which a group continues without its majority. [`history`] explains why that
//! term is far above the group's last one. A restored replica also uses this module to give up a
//! leadership that no other voter could take over.

use std::iter::successors;

use openraft::RaftTypeConfig;
use openraft::ServerState;
use openraft::async_runtime::WatchReceiver as _;
use openraft::errors::RaftError;
use openraft::raft::VoteRequest;
use openraft::storage::RaftStateMachine;
use openraft::type_config::alias::{LeaderIdOf, VoteOf};
use openraft::vote::{RaftLeaderId as _, RaftTerm, RaftVote as _};
use serde::de::value::{Error, U64Deserializer};

use super::LocalRaft;
use crate::plan::history::{self, FORK_TERMS};

/// The maximum number of consecutive terms to try, for a term type that cannot hold large numbers.
const TERMS_TRIED_MAX: usize = 1 << 24;

/// Returns the terms in which a fork from `term` may continue, best first. A caller that needs a
/// term above that of some log ID cannot read that log ID's term, so it tries the later terms in
/// turn.
fn terms_after<T: RaftTerm>(term: T, unix_seconds: u64) -> impl Iterator<Item = T> {
    let from_number = |number: u64| T::deserialize(U64Deserializer::<Error>::new(number)).ok();
    let first = term.as_u64().and_then(|own| {
        // If the term type is too narrow for the Unix time, try adding only the margin.
        [unix_seconds, 0]
            .into_iter()
            .map(|seconds| history::term_after_fork(own, seconds))
            .find(|&number| from_number(number).is_some())
    });

    // The leaps start at `first`, and double in size for as long as the type can hold them.
    let margins = successors(Some(0), |margin: &u64| {
        margin.checked_mul(2)?.checked_add(FORK_TERMS)
    });
    let leaps = margins.map_while(move |margin| from_number(first?.checked_add(margin)?));

    // Any type of term can be incremented.
    let steps = successors(Some(term.next()), |term| Some(term.next()));
    leaps
        .filter(move |leap| *leap > term)
        .chain(steps.take(TERMS_TRIED_MAX))
}

impl<C: RaftTypeConfig, SM: RaftStateMachine<C>> LocalRaft<C, SM> {
    /// Returns the terms in which a fork may continue, best first. All of them are above `term` and
    /// above the replica's own term.
    pub(super) fn fork_terms(&self, term: C::Term) -> impl Iterator<Item = C::Term> + use<C, SM> {
        let own = self.now.borrow_watched().current_term;
        let now = self.origin.handle.credentials().now();
        terms_after(own.max(term), now.as_secs())
    }

    /// Moves the replica to the term of a fork, so that any leader that it helps to elect has a later
    /// term. Returns `false` if the Raft has changed meanwhile, in which case the call can be repeated.
    pub(crate) async fn enter_fork_term(&self) -> Result<bool, RaftError<C>> {
        let Some(term) = self.fork_terms(C::Term::default()).next() else {
            return Ok(false);
        };
        if self.competes() {
            // A repair may have just made this replica the only voter. It must not vote for itself
            // while it leads, because openraft would keep it leading with an uncommitted vote.
            let Some(other) = self.voter_ids().find(|id| id != self.node_id()) else {
                return Ok(false);
            };
            let is_granted = self.grant_vote(term, other).await?;
            if !is_granted {
                return Ok(false);
            }
        }
        self.grant_vote(term.next(), self.node_id().clone()).await
    }

    /// Tries to make the replica stop being a leader or candidate, and returns whether it was one.
    /// `other` is any other node. A replica that is still bootstrapping its group carries on.
    pub(crate) async fn abdicate(&self, other: u64) -> bool {
        let has_history = self.now.borrow_watched().local_committed.is_some();
        if !has_history || !self.competes() {
            return false;
        }
        let term = self.now.borrow_watched().current_term.next();
        if let Ok(other) = self.id_of(other) {
            // Ignore a failure, because the next call finds that the replica still leads or
            // campaigns.
            drop(self.grant_vote(term, other).await);
        }
        true
    }

    /// Returns whether the replica leads or campaigns. openraft leaves either state only when it
    /// accepts a vote for another node.
    fn competes(&self) -> bool {
        let state = self.server_now.borrow_watched().state;
        matches!(state, ServerState::Leader | ServerState::Candidate)
    }

    /// Stores a vote for `candidate` in `term`, regardless of the current leader's lease.
    async fn grant_vote(&self, term: C::Term, candidate: C::NodeId) -> Result<bool, RaftError<C>> {
        let followed = self
            .with_raft_state(|state| state.vote_ref().clone())
            .await?;
        let last_log_id = self.data_metrics().borrow_watched().last_log.clone();
        let leader = LeaderIdOf::<C>::new(term, candidate);
        let is_committed = false;
        let vote = VoteOf::<C>::from_leader_id(leader, is_committed);
        let request = VoteRequest {
            leadership_transfer_from: Some(followed),
            ..VoteRequest::new(vote, last_log_id)
        };
        Ok(self.vote(request).await?.vote_granted)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: u64 = 1_800_000_000;

    #[test]
    fn fork_leaps_as_far_as_the_type_of_term_allows() {
        assert_eq!(terms_after(3_u64, NOW).next(), Some(NOW * FORK_TERMS));
        assert_eq!(terms_after(3_u32, NOW).next(), Some(1_000_003));
        assert_eq!(terms_after(3_u16, NOW).next(), Some(4));
    }

    #[test]
    fn fork_from_a_wrong_clock_is_outranked_in_few_steps() {
        let ahead = 2 * NOW * FORK_TERMS;
        assert!(terms_after(3_u64, NOW).take(64).any(|term| term > ahead));
    }
}
