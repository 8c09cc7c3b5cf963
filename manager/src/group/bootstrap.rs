//! Bootstraps a group: stores its initial membership and elects its first leader.

use std::collections::BTreeMap;

use openraft::RaftTypeConfig;
use openraft::errors::{InitializeError, RaftError};
use openraft::storage::RaftStateMachine;
use openraft::vote::RaftLeaderId as _;
use quicraft_transport::internal::chance;
use quicraft_transport::internal::connection_state::Backoff;
use tokio::time::{Instant, timeout_at};

use super::LocalRaft;
use crate::data::config::RETRY_MIN;
use crate::{ClusterNode, NodeRecord, OperationError};

/// Initializes the group with `voters`. Does nothing if the group is already initialized.
pub(super) async fn initialize<C, SM>(
    raft: &LocalRaft<C, SM>,
    voters: Vec<NodeRecord>,
) -> Result<(), OperationError>
where
    C: RaftTypeConfig,
    SM: RaftStateMachine<C>,
    C::Node: ClusterNode,
{
    for voter in &voters {
        voter
            .validate()
            .map_err(|source| OperationError::InvalidNode {
                group: raft.origin.name.clone(),
                source,
            })?;
    }

    let mut nodes = BTreeMap::new();
    for voter in &voters {
        let id = raft
            .id_of(voter.node)
            .map_err(|error| raft.origin.failed(error))?;
        nodes.insert(id, C::Node::of(voter));
    }
    match raft.initialize(raft.standard.initial(nodes)).await {
        Ok(()) | Err(RaftError::APIError(InitializeError::NotAllowed(_))) => {}
        Err(error) => return Err(raft.origin.failed(error)),
    }

    // openraft responds before the membership is on disk. If the group counted as bootstrapped
    // at that point, no node would bootstrap it again after a crash. A vote is stored after the
    // membership, so a flushed vote also shows that the membership is durable.
    let mut log = raft.watch_log_progress();
    log.wait_until(|flushed| {
        flushed.as_ref().is_some_and(|last| {
            last.last_log_id.is_some() || last.vote.leader_id.term() != Default::default()
        })
    })
    .await
    .map_err(|error| raft.origin.failed(error))?;
    Ok(())
}

/// Starts elections repeatedly until the group has a leader. Gives up after one election
/// timeout.
///
/// openraft starts one election at bootstrap, when the other voters may still be opening the
/// group. It retries only after an election timeout, which is 1.2 s on a LAN and many seconds
/// on some other networks.
///
/// Each election here begins with a pre-vote, so it does not disturb an existing leader. The
/// delay between elections doubles each time, so that on any network the responses eventually
/// arrive before the next election.
///
/// Adaptive timing needs none of this. It retries as soon as the voters report that they run the
/// group, and limits the rate of elections when thousands of groups start together.
pub(super) async fn elect_first<C: RaftTypeConfig, SM: RaftStateMachine<C>>(
    raft: &LocalRaft<C, SM>,
) {
    if raft.timers.is_adaptive() {
        return;
    }

    let silence = raft.silence();
    let end = Instant::now() + silence;
    let mut backoff = Backoff::new(RETRY_MIN, silence);
    while Instant::now() < end {
        let next = end.min(Instant::now() + backoff.next_wait(chance::random()));
        let has_leader = raft.wait_until(|metrics| metrics.current_leader.is_some());
        // Stop once there is a leader or the Raft has shut down.
        if timeout_at(next, has_leader).await.is_ok() {
            return;
        }
        let pre_vote = true;
        if raft.trigger().elect(pre_vote).await.is_err() {
            return;
        }
    }
}
