//! The application's entry points for zones, and the checks that keep zones away from nodes whose
//! release cannot read them.
//!
//! The first zone command is proposed only when every node speaks a protocol version that has
//! zones. From then on, a node with an earlier version cannot register with the cluster.

use std::sync::Arc;

use quicraft_transport::NodeId;
use tokio::time::{Instant, sleep};

use super::Cluster;
use super::error::ClusterError;
use super::notes::keep;
use crate::RaftManager;
use crate::meta::{GroupSelection, MetaCommand, MetaState};
use crate::zones::{ZONES_SINCE, Zone, ZoneCommand, ZonePolicy};

/// The name of the file that holds the zone that this node last reported to the cluster. The file
/// is in the transport's incarnation directory.
const FILE: &str = "zone";

impl RaftManager {
    /// Sets the zone of `node`, or clears it if `zone` is `None`.
    ///
    /// The call returns once the zone is recorded. The manager then moves voters and leaders in the
    /// background if the new zone requires it. See the [`zones`](crate::zones) module.
    ///
    /// # Errors
    ///
    /// Returns [`ClusterError::UpgradeNeeded`] if the cluster does not use zones yet and some node
    /// may be too old for them, and [`ClusterError::Refused`] if `node` is not in the cluster. Use
    /// [`ClusterError::is_retryable`] to decide whether to retry after any other error.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the zone may or may not be set. It is safe to call again.
    pub async fn set_zone(
        &self,
        node: u64,
        zone: Option<Zone>,
        deadline: Instant,
    ) -> Result<(), ClusterError> {
        let command = ZoneCommand::Label { node, zone };
        self.cluster()?.note_zones(command, deadline).await
    }

    /// Sets the zone policy of `groups`. With [`GroupSelection::All`], the policy also applies to
    /// the `meta` group and to groups that are created later.
    ///
    /// The call returns once the policy is recorded. Leaders move to their preferred zones about
    /// ten seconds later, or immediately if you call [`RaftManager::balance`].
    ///
    /// # Errors
    ///
    /// See [`RaftManager::set_zone`]. [`ClusterError::Refused`] means that a group does not exist,
    /// or that the policy has more than [`LEADER_ZONES_MAX`](crate::zones::LEADER_ZONES_MAX) zones.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the policy may or may not be set. It is safe to call again.
    pub async fn set_zone_policy(
        &self,
        groups: GroupSelection,
        policy: ZonePolicy,
        deadline: Instant,
    ) -> Result<(), ClusterError> {
        let command = ZoneCommand::Policy { groups, policy };
        self.cluster()?.note_zones(command, deadline).await
    }
}

impl Cluster {
    /// Records a zone command in the meta group, and waits until this node has applied it.
    async fn note_zones(
        &self,
        command: ZoneCommand,
        deadline: Instant,
    ) -> Result<(), ClusterError> {
        let command = MetaCommand::Zones(command);
        let state = self.current(deadline).await?;
        // A refused command would stay in the log without marking the cluster as using zones.
        state.check(&command)?;
        if state.zones.is_none() {
            self.check_upgraded(&state)?;
        }
        self.note(command, deadline).await?;
        self.current(deadline).await.map(drop)
    }

    /// Checks that every node can read zones. A node that has neither registered nor connected is
    /// checked when it registers.
    fn check_upgraded(&self, state: &MetaState) -> Result<(), ClusterError> {
        for entry in state.admitted().filter(|it| it.record.node != self.me()) {
            let node = entry.record.node;
            let id = NodeId::new(node).ok();
            let version = id.and_then(|id| self.handle().peer(id).version());
            if version.map_or(entry.seated, |version| version < ZONES_SINCE) {
                return Err(ClusterError::UpgradeNeeded { node, version });
            }
        }
        Ok(())
    }

    /// Checks that a node that speaks the protocol version `version` can read the meta group's log.
    pub(crate) fn check_newcomer(&self, node: u64, version: u16) -> Result<(), ClusterError> {
        if version < ZONES_SINCE && self.meta.state().zones.is_some() {
            let version = Some(version);
            return Err(ClusterError::UpgradeNeeded { node, version });
        }
        Ok(())
    }

    /// Records this node's configured zone in the cluster, unless an earlier incarnation has
    /// recorded the same zone. A zone set with [`RaftManager::set_zone`] therefore stays in effect
    /// until the configuration changes.
    pub(super) async fn tell_zone(self: Arc<Self>) {
        let (node, Some(zone)) = (self.me(), &self.spec.zone) else {
            return;
        };
        let before = self.handle().kept(FILE).ok().flatten();
        if before.as_deref() == Some(zone.as_str()) {
            return;
        }
        let mut changes = self.meta.changes();
        drop(changes.wait_for(|it| it.standing(node).is_some()).await);
        let mut last = String::new();
        loop {
            let told = self
                .manager
                .set_zone(node, Some(zone.clone()), self.ask_by());
            let Err(error) = told.await else {
                break;
            };
            if error.to_string() != last {
                last = error.to_string();
                tracing::warn!(
                    target: "quicraft::cluster",
                    node, %zone, %error, "this node's zone is not recorded yet"
                );
            }
            // A rolling upgrade may take hours, so do not retry quickly.
            sleep(self.config().ask_timeout).await;
        }
        if let Err(error) = keep(self.handle(), FILE, zone.to_string()).await {
            // The next start reports the same zone again.
            tracing::warn!(
                target: "quicraft::cluster",
                node, error, "cannot store this node's zone"
            );
        }
    }
}
