//! Passes vote and pre-vote requests to openraft, and decides whether the current leader's lease
//! applies to them.

use openraft::errors::RaftError;
use openraft::raft::{VoteRequest, VoteResponse};
use openraft::storage::RaftStateMachine;
use openraft::vote::{RaftLeaderId as _, RaftVote as _};
use openraft::{Raft, RaftTypeConfig};

use super::RaftGuard;
use crate::openraft_010::wire::{TransferClaim, is_authorized};

pub(super) async fn pre_vote<C, SM>(
    raft: &Raft<C, SM>,
    guard: Option<&dyn RaftGuard<C>>,
    request: VoteRequest<C>,
) -> Result<VoteResponse<C>, RaftError<C>>
where
    C: RaftTypeConfig,
    SM: RaftStateMachine<C>,
{
    let term = request.vote.leader_id().term();
    let last_log_id = request.last_log_id.clone();
    let mut response = raft.pre_vote(request).await?;

    // A pre-vote changes no state, so its result can be overruled afterwards.
    if let Some(guard) = guard
        && let Some(is_leader_working) = guard.is_leader_working(&response.vote)
    {
        let has_newer_term = term > response.vote.leader_id().term();
        let is_up_to_date = last_log_id >= response.last_log_id;
        response.vote_granted = !is_leader_working && has_newer_term && is_up_to_date;
    }
    Ok(response)
}

pub(super) async fn vote<C, SM>(
    raft: &Raft<C, SM>,
    guard: Option<&dyn RaftGuard<C>>,
    request: VoteRequest<C>,
    claim: &TransferClaim<C>,
) -> Result<VoteResponse<C>, RaftError<C>>
where
    C: RaftTypeConfig,
    SM: RaftStateMachine<C>,
{
    if guard.is_none() && *claim == TransferClaim::None {
        return raft.vote(request).await;
    }

    let followed = raft
        .with_raft_state(|state| state.vote_ref().clone())
        .await?;
    let is_leader_working = if is_authorized(&request, claim, &followed) {
        // The leader has given up its lease in favour of this candidate.
        Some(false)
    } else {
        guard.and_then(|guard| guard.is_leader_working(&followed))
    };

    match is_leader_working {
        None => raft.vote(request).await,
        // openraft ignores the lease only for a request that is marked as a leadership transfer.
        Some(false) => {
            let transfer = VoteRequest {
                leadership_transfer_from: Some(followed),
                ..request
            };
            raft.vote(transfer).await
        }
        Some(true) => {
            // A pre-vote reports this node's vote and log without changing them.
            let mut response = raft.pre_vote(request).await?;
            response.vote_granted = false;
            Ok(response)
        }
    }
}
