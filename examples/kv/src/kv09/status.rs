//! The node's status, in the same format as `kv` so that the same tools can read it.

use openraft09::ServerState;

use super::node::{Group, Host};
use crate::kv::NetworkStatus;
use crate::kv::status::{GroupStatus, NodeStatus};

/// Collects the node's current status. The caller supplies the status of the transport in
/// `network`.
pub(super) fn status(host: &Host, network: NetworkStatus) -> NodeStatus {
    let groups: Vec<_> = host
        .groups
        .iter()
        .enumerate()
        .map(|(number, group)| group_status(number as u64, group))
        .collect();
    let runtime = tokio::runtime::Handle::try_current();
    NodeStatus {
        cluster: host.config.cluster.clone(),
        node: host.config.node,
        // Without the manager there is no health report, so the node counts as ready if it knows
        // the leader of every group.
        ready: groups.iter().all(|group| group.leader.is_some()),
        reasons: Vec::new(),
        groups,
        links: network.links,
        handshakes: network.handshakes,
        credentials: network.credentials,
        release: network.release,
        calls: network.calls,
        tasks: runtime.map_or(0, |runtime| runtime.metrics().num_alive_tasks()),
        store: host.store.status(),
    }
}

fn group_status(number: u64, group: &Group) -> GroupStatus {
    // Clone immediately, because holding the borrowed value blocks the group.
    let metrics = group.raft.metrics().borrow().clone();
    // Read the index and the digest together, so that they match.
    let applied = group.machine.applied();
    let index = applied.last.map(|id| id.index);
    GroupStatus {
        group: number,
        state: match metrics.state {
            ServerState::Leader => "leader",
            ServerState::Follower => "follower",
            ServerState::Candidate => "candidate",
            ServerState::Learner => "learner",
            ServerState::Shutdown => "shutdown",
        },
        term: metrics.current_term,
        leader: metrics.current_leader,
        last_log: metrics.last_log_index,
        // openraft 0.9 does not expose the commit index, but everything applied is committed.
        committed: index,
        applied: index,
        digest: blake3::Hash::from_bytes(applied.digest)
            .to_hex()
            .to_string(),
        snapshot: metrics.snapshot.map(|id| id.index),
        purged: metrics.purged.map(|id| id.index),
        stopped: metrics.running_state.err().map(|error| error.to_string()),
    }
}
