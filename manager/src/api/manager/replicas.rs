//! The methods that keep replicas equal: release switches, comparisons and rebuilds.

use futures_util::future::BoxFuture;
use tokio::sync::watch;
use tokio::time::Instant;

use super::RaftManager;
use crate::cluster::operations::rebuild::rebuild;
use crate::cluster::settings::releases;
use crate::data::error::ClusterError;
use crate::observation::compare;
use crate::{ChangeOptions, Comparison, GroupName, GroupResult, GroupSelection, ReleaseCommand};

/// The number of groups that are compared concurrently on request. Each one keeps a core busy on
/// every node, and makes its commands wait.
const COMPARISONS_MAX: usize = 4;

impl RaftManager {
    /// Returns the application release that the cluster has switched to, or 0 if it has never
    /// switched. Every member runs this release or a later one, so its commands are safe to
    /// propose.
    ///
    /// Unlike [`lowest_release`](Self::lowest_release), the value is stored and never falls. After
    /// a switch, a node with an older [release](quicraft_transport::TransportBuilder::release)
    /// fails with [`ClusterError::ReleaseTooOld`] when it starts or joins.
    ///
    /// The cluster switches when you call [`activate_release`](Self::activate_release), or by
    /// itself with [`activates_releases`](crate::RaftManagerConfig::activates_releases).
    pub fn active_release(&self) -> u64 {
        let applied = self
            .directory()
            .state()
            .map_or(0, |state| releases::active_in(&state));
        applied.max(*self.switches().release.borrow())
    }

    /// Returns the protocol version that the cluster has switched to, or `None` if this node does
    /// not know of a switch yet. Every member uses this version or a later one, so data in
    /// its formats is safe to replicate. The value is stored and never falls.
    ///
    /// Every cluster switches by itself to the oldest version that this node supports. It switches
    /// further together with a [release](Self::active_release), to the highest version that all
    /// nodes use. With [`activates_releases`](crate::RaftManagerConfig::activates_releases), it
    /// also switches as soon as all nodes use a new version, unless the switch is
    /// [held back](Self::hold_release).
    pub fn active_protocol(&self) -> Option<u16> {
        let applied = self.directory().state().and_then(|state| state.protocol);
        applied.max(*self.switches().protocol.borrow())
    }

    /// Returns a receiver for the [active release](Self::active_release).
    pub fn watch_active_release(&self) -> watch::Receiver<u64> {
        self.switches().release.subscribe()
    }

    /// Stops the cluster from switching to a new release or protocol version by itself, until
    /// [`activate_release`](Self::activate_release) is called. Call this before an upgrade, to keep
    /// a rollback possible. Returns the release that stays active.
    ///
    /// # Errors
    ///
    /// Returns an error if the `meta` group has no majority. Use [`ClusterError::is_retryable`] to
    /// decide whether to retry.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the hold may or may not be recorded. It is safe to call again.
    pub async fn hold_release(&self, deadline: Instant) -> Result<u64, ClusterError> {
        self.record_release(ReleaseCommand::Hold, deadline).await
    }

    /// Switches the cluster to this node's release, and ends any [hold](Self::hold_release).
    /// If all nodes are up, also switches to the highest [protocol version](Self::active_protocol)
    /// that they all use. Returns the active release. **The switch cannot be undone.**
    ///
    /// # Errors
    ///
    /// Returns [`ClusterError::NotUpgraded`] if a node is down or runs an older release.
    /// It also does so if a replica is still starting, or has failed
    /// although it worked in the active release. Use [`ClusterError::is_retryable`] to decide
    /// whether to retry after any other error.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the cluster may or may not switch. It is safe to call again.
    pub async fn activate_release(&self, deadline: Instant) -> Result<u64, ClusterError> {
        let command = ReleaseCommand::Activate(self.transport().release());
        self.record_release(command, deadline).await
    }

    async fn record_release(
        &self,
        command: ReleaseCommand,
        deadline: Instant,
    ) -> Result<u64, ClusterError> {
        releases::record(&self.runtime()?.cluster, command, deadline).await?;
        Ok(self.active_release())
    }

    /// Compares the replicas of each of `groups` at one log index, and returns the results sorted
    /// by name. A group must [provide digests](crate::GroupSpec::digests). With
    /// [`GroupSelection::All`], the `meta` group has a result only if its replicas differ.
    ///
    /// A mismatch is also logged, and appears in the health report and the metrics. An
    /// [outvoted](Comparison::outvoted) replica refuses requests until it has been
    /// [rebuilt](Self::rebuild_replica), or until a later comparison finds it equal. It still
    /// stores the log and votes, so the group's majority is not affected. Without a majority, the same
    /// holds for the replicas that differ from the leader's. A replica of the `meta` group
    /// keeps serving, but gives up its leadership, and its node has to be replaced.
    ///
    /// # Errors
    ///
    /// Each group has its own result. That is an error if the group does not exist, or has no leader
    /// for 10 s.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, comparisons that have begun may still take effect.
    pub async fn compare_replicas(
        &self,
        groups: GroupSelection,
        deadline: Instant,
    ) -> Vec<GroupResult<Comparison>> {
        self.compare_replicas_boxed(groups, deadline).await
    }

    fn compare_replicas_boxed(
        &self,
        groups: GroupSelection,
        deadline: Instant,
    ) -> BoxFuture<'_, Vec<GroupResult<Comparison>>> {
        Box::pin(async move {
            let directory = self.directory();
            let is_selected_by_name = groups != GroupSelection::All;
            let names = match groups {
                GroupSelection::All => directory
                    .all()
                    .iter()
                    .map(|group| group.name().clone())
                    .collect(),
                GroupSelection::Some(names) => names,
            };
            let meta = directory.state().and_then(|state| state.meta.clone());
            let named = names.into_iter().map(|name| (name.clone(), name)).collect();
            let mut results = directory
                .each_remaining(named, COMPARISONS_MAX, |name| async move {
                    compare::request(&directory.find(&name)?, deadline).await
                })
                .await;

            results.retain_mut(|GroupResult { group, result }| {
                if meta.as_ref() != Some(group) {
                    return true;
                }
                // Unless the meta group was selected by name, it is reported only if it differs.
                let Ok(comparison) = result else {
                    return is_selected_by_name;
                };
                // An application with its own `meta` group may provide no digest of it.
                comparison.omit_members_without_digests();
                is_selected_by_name || !comparison.is_match()
            });
            results
        })
    }

    /// Deletes the replica of `group` on `node`, and copies the state of the current leader to that
    /// node. If the leader is `node` itself, the best of the other voters is copied. The replica may
    /// have stopped. It leaves the group in the meantime, so a majority of the other voters must be
    /// up.
    ///
    /// # Errors
    ///
    /// Returns [`ClusterError::NotRebuilt`] if the node is down, if the group would have no majority,
    /// or if the new replica fails, differs from its source or cannot be compared with it. Otherwise
    /// returns the errors of [`RaftManager::place`].
    ///
    /// # Cancel safety
    ///
    /// See [`RaftManager::add_node`].
    pub async fn rebuild_replica(
        &self,
        group: &GroupName,
        node: u64,
        options: &ChangeOptions,
    ) -> Result<(), ClusterError> {
        self.rebuild(group, node, None, options).await
    }

    /// Works like [`rebuild_replica`](Self::rebuild_replica), but copies the replica on the voter
    /// `source`, which becomes the leader. If that replica is outvoted, it serves again.
    ///
    /// If `node` is the group's only voter, it may be its own source. Its replica is then accepted as
    /// it is, and nothing is deleted.
    ///
    /// # Errors
    ///
    /// See [`rebuild_replica`](Self::rebuild_replica). `source` must be a working voter whose digest
    /// does not fail.
    ///
    /// # Cancel safety
    ///
    /// See [`RaftManager::add_node`].
    pub async fn rebuild_replica_from(
        &self,
        group: &GroupName,
        node: u64,
        source: u64,
        options: &ChangeOptions,
    ) -> Result<(), ClusterError> {
        self.rebuild(group, node, Some(source), options).await
    }

    fn rebuild<'a>(
        &'a self,
        group: &'a GroupName,
        node: u64,
        source: Option<u64>,
        options: &'a ChangeOptions,
    ) -> BoxFuture<'a, Result<(), ClusterError>> {
        Box::pin(async move { rebuild(&*self.membership()?, group, node, source, options).await })
    }
}
