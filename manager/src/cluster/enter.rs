//! Joins this node to its cluster. The node asks its peers what they know about it, stores the
//! cluster ID, and starts the meta group. The `identity` module interprets the peers' responses.
//!
//! The cluster ID on disk distinguishes a new node from a node that lost its disk. A node stores
//! the ID before the cluster records the node as registered, and starts no group before that. A
//! peer reports a node as unregistered only if the peer's state is up to date, because a stale
//! state could admit a voter with an empty disk.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use quicraft_transport::chance;

use super::error::ClusterError;
use super::identity::{Disk, Verdict, judge};
use super::{Cluster, MetaGroup, Phase};
use crate::StartGroupError;
use crate::control::wire::{Seated, method};
use crate::recovery::Journal;

/// The local state of the meta group at startup.
pub(crate) struct Entrance {
    /// Whether the meta group's log and state are empty.
    pub(crate) blank: bool,
    /// The index of the last entry in the meta group's log.
    pub(crate) last_log_index: Option<u64>,
    /// A future that starts the meta group. It is boxed because only the application knows the
    /// group's types.
    pub(crate) start: BoxFuture<'static, Result<Arc<dyn MetaGroup>, StartGroupError>>,
}

impl Cluster {
    /// Starts the meta group as soon as this node is allowed to. Returns the group and the log
    /// index that must be applied before the local state counts as current.
    pub(super) async fn enter(
        &self,
        entrance: Entrance,
    ) -> Result<(Arc<dyn MetaGroup>, u64), ClusterError> {
        if self
            .last_recovery()?
            .is_some_and(|it| it.finished.is_none())
        {
            return Err(ClusterError::RecoveryUnfinished { node: self.me() });
        }
        self.check_first_cluster()?;
        let mut disk = Disk {
            me: self.me(),
            uid: self.handle().cluster_uid(),
            blank: entrance.blank,
            configured: self.spec.configured(),
            force_found: self.spec.force_found,
        };
        let mut floor = entrance.last_log_index.unwrap_or(0);
        let founds = loop {
            let asked = disk.configured.iter().copied().filter(|_| disk.blank);
            let heard = self.ask_all(asked, method::IDENTITY, &(), self.ask_by());
            match judge(&disk, &heard.await)? {
                Verdict::Return => break false,
                Verdict::Found { uid } => {
                    self.store_uid(if uid == 0 { random_uid() } else { uid })?;
                    break true;
                }
                Verdict::Sit { uid, via } => {
                    self.store_uid(uid)?;
                    disk.uid = uid;
                    if let Some(index) = self.register(via).await? {
                        floor = index;
                        break false;
                    }
                }
                Verdict::Wait(why) => {
                    self.phase.send_replace(Phase::Asking(why));
                }
            }
            self.pause().await;
        };
        if disk.blank {
            // The peers have confirmed that this node is new, so it has nothing to catch up on.
            self.handle().finish_restore();
        }
        let group = entrance.start.await;
        let group = group.map_err(|error| ClusterError::MetaGroup(error.to_string()))?;
        if founds {
            // The group starts with this node alone. All other nodes are added like any later node.
            let founded = group
                .bootstrap(self.spec.own().cloned().into_iter().collect())
                .await;
            founded.map_err(|error| ClusterError::MetaGroup(error.to_string()))?;
        }
        Ok((group, floor))
    }

    /// Registers this node with the cluster, trying each peer in `via` until one reaches the leader
    /// of the meta group. A peer that has been removed from the cluster cannot reach that leader.
    ///
    /// Returns the log index of the registration, or `None` if no peer succeeded.
    async fn register(&self, via: Vec<u64>) -> Result<Option<u64>, ClusterError> {
        let mut why = BTreeMap::new();
        for peer in via {
            match self.ask(peer, method::SEAT, &(), self.ask_by()).await {
                Ok(Seated::Done { floor }) => return Ok(Some(floor)),
                Ok(Seated::Refused(refusal)) => return Err(refusal.into()),
                Err(error) => drop(why.insert(peer, error)),
            }
        }
        self.phase.send_replace(Phase::Asking(why));
        Ok(None)
    }

    /// Returns the record of this node's latest restore or recovery, if there was one.
    pub(super) fn last_recovery(&self) -> Result<Option<Journal>, ClusterError> {
        let text = self.handle().kept(Journal::FILE);
        let text = text.map_err(|error| ClusterError::Uid(error.to_string()))?;
        let damaged = || ClusterError::Uid(format!("the file {} is damaged", Journal::FILE));
        let journal = text.map(|text| Journal::parse(&text).ok_or_else(damaged));
        journal.transpose()
    }

    fn store_uid(&self, uid: u128) -> Result<(), ClusterError> {
        let kept = self.handle().set_cluster_uid(uid);
        kept.map_err(|error| ClusterError::Uid(error.to_string()))
    }
}

/// Returns a random cluster ID. It is never 0, which means "no cluster".
fn random_uid() -> u128 {
    chance::random::<u128>().max(1)
}
