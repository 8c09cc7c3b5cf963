//! Joins this node to its cluster. The node asks its peers what they know about it, stores the
//! cluster ID, and starts the meta group. The `identity` module interprets the peers' responses.
//!
//! The cluster ID on disk distinguishes a new node from a node that lost its disk. A node stores
//! the ID before the cluster records the node as registered, and starts no group before that. A
//! peer reports a node as unregistered only if the peer's state is up to date, because a stale
//! state could admit a voter with an empty disk.

pub(crate) mod admission;
pub(super) mod alone;
mod first_contact;
pub(crate) mod foreign_log;
pub(super) mod identity;
pub(super) mod late_takeover;
mod only_copy;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures_util::future::BoxFuture;
use quicraft_transport::NodeId;
use quicraft_transport::close::CloseCode;
use quicraft_transport::internal::chance;

use self::identity::{Disk, Verdict, decide};
pub(super) use self::only_copy::await_second_copy;
use super::records::journal::last_recovery;
use super::{Cluster, MetaGroup};
use crate::StartGroupError;
use crate::data::error::ClusterError;
use crate::data::meta::MetaRefusal;
use crate::node::directory::Phase;
use crate::requests::control::{Seated, method};
use crate::requests::forward::reaches;

/// The reason why a node with an empty disk waits for a peer that remembers its earlier data.
const LOST_DATA: &str = "it remembers that this node had data; check that the data directory is the \
                         right one and is mounted, or else replace this node under a new ID \
                         (docs/runbook/replace-node.md)";

/// The reason why a node with an empty disk waits for a peer that does not know it.
const NOT_ADDED: &str = "it refuses this node with NOT_MEMBER; add this node there with add_node or \
                         `quicraft add`, or give all nodes of a new cluster the same member list";

/// The local state of the meta group at startup.
pub(crate) struct MetaStartup {
    /// Whether the meta group's log and state are empty.
    pub(crate) blank: bool,
    /// The index of the last entry in the meta group's log.
    pub(crate) last_log_index: Option<u64>,
    /// Whether the log has commands, although nothing else on this node knows of a cluster.
    pub(crate) may_be_foreign: bool,
    /// A future that starts the meta group. It is boxed because only the application knows the
    /// group's types.
    pub(crate) start: BoxFuture<'static, Result<Arc<dyn MetaGroup>, StartGroupError>>,
}

/// Starts the meta group as soon as this node is allowed to. Returns the group and the log
/// index that must be applied before the local state counts as current.
pub(super) async fn join(
    cluster: &Arc<Cluster>,
    startup: MetaStartup,
) -> Result<(Arc<dyn MetaGroup>, u64), ClusterError> {
    follow_recovery(cluster).await?;

    let mut disk = Disk {
        me: cluster.me(),
        uid: cluster.transport().cluster_uid(),
        blank: startup.blank,
        configured: cluster.spec.configured(),
        force_found: cluster.spec.force_found,
    };
    let mut floor = startup.last_log_index.unwrap_or(0);
    let bootstraps = loop {
        // A node that has data needs no responses.
        let asked = if disk.blank {
            disk.configured.clone()
        } else {
            BTreeSet::new()
        };
        let responses = cluster
            .ask_all(asked, method::IDENTITY, &(), cluster.ask_deadline())
            .await;
        match decide(&disk, &responses)? {
            Verdict::Restart => break false,
            Verdict::Bootstrap { uid } => {
                let uid = if uid == 0 { random_uid() } else { uid };
                store_uid(cluster, uid)?;
                break true;
            }
            Verdict::Register { uid, via } => {
                store_uid(cluster, uid)?;
                disk.uid = uid;
                if let Some(index) = register(cluster, via).await? {
                    floor = index;
                    break false;
                }
            }
            Verdict::Wait(mut reasons) => {
                for (&peer, reason) in &mut reasons {
                    if is_refused_by(cluster, peer, CloseCode::StaleIncarnation) {
                        *reason = LOST_DATA.to_owned();
                    } else if is_refused_by(cluster, peer, CloseCode::NotMember) {
                        *reason = NOT_ADDED.to_owned();
                    }
                }
                cluster.set_phase(Phase::Asking(reasons));
            }
        }
        cluster.pause().await;
        // Meanwhile, the peers may have reported that this node was removed.
        cluster.check_not_failed()?;
    };

    if disk.blank {
        // The peers have confirmed that this node is new, so it has nothing to catch up on.
        cluster.end_restore();
    }
    let group = startup
        .start
        .await
        .map_err(|error| ClusterError::MetaGroup(error.to_string()))?;
    alone::check_members(cluster, &*group).await?;
    if bootstraps {
        // The group starts with this node alone. All other nodes are added like any later node.
        let voters = cluster.spec.own().cloned().into_iter().collect();
        group
            .bootstrap(voters)
            .await
            .map_err(|error| ClusterError::MetaGroup(error.to_string()))?;
    }
    Ok((group, floor))
}

/// Applies the restrictions on a node that has been restored or recovered.
async fn follow_recovery(cluster: &Arc<Cluster>) -> Result<(), ClusterError> {
    let Some(recovery) = last_recovery(cluster.transport())? else {
        return Ok(());
    };
    if recovery.finished.is_none() {
        return Err(ClusterError::RecoveryUnfinished { node: cluster.me() });
    }
    only_copy::await_members(cluster, recovery);
    first_contact::wait(cluster).await;
    Ok(())
}

/// Returns whether `peer` refuses this node with `code`.
fn is_refused_by(cluster: &Cluster, peer: u64, code: CloseCode) -> bool {
    let refusal = NodeId::new(peer)
        .ok()
        .and_then(|id| cluster.transport().peer(id).status().last_refusal);
    !reaches(cluster.transport(), peer)
        && refusal.is_some_and(|refusal| refusal.by_peer && refusal.code == Some(code))
}

/// Registers this node with the cluster, trying each peer in `via` until one reaches the leader
/// of the meta group. A peer that has been removed from the cluster cannot reach that leader.
///
/// Returns the log index of the registration, or `None` if no peer succeeded.
async fn register(cluster: &Cluster, via: Vec<u64>) -> Result<Option<u64>, ClusterError> {
    let mut reasons = BTreeMap::new();
    for peer in via {
        let response = cluster.ask(peer, method::SEAT, &(), cluster.ask_deadline());
        match response.await {
            Ok(Seated::Done { floor }) => return Ok(Some(floor)),
            // The node's removal has begun since it asked for its membership state.
            Ok(Seated::Refused(MetaRefusal::Standing { node, standing })) => {
                return Err(ClusterError::Gone { node, standing });
            }
            Ok(Seated::Refused(refusal)) => return Err(refusal.into()),
            Err(error) => {
                reasons.insert(peer, error.to_string());
            }
        }
    }
    cluster.set_phase(Phase::Asking(reasons));
    Ok(None)
}

fn store_uid(cluster: &Cluster, uid: u128) -> Result<(), ClusterError> {
    cluster
        .transport()
        .set_cluster_uid(uid)
        .map_err(|error| ClusterError::Uid(error.to_string()))
}

/// Returns a random cluster ID. It is never 0, which means "no cluster".
fn random_uid() -> u128 {
    chance::random::<u128>().max(1)
}
