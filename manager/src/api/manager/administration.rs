//! The methods that operate a running cluster: leadership, status, health and backups.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::{BoxFuture, join};
use tokio::io::AsyncWrite;
use tokio::sync::watch;
use tokio::time::Instant;

use super::RaftManager;
use crate::cluster::NodeActed;
use crate::cluster::inspection::backup::write_backup;
use crate::cluster::inspection::broadcast;
use crate::cluster::operations::drain;
use crate::data::backup::contents::Coverage;
use crate::data::backup::{BackupError, BackupProgress, BackupSummary};
use crate::data::error::ClusterError;
use crate::data::health::{DiskWatch, Health, LowDiskSpace, Vitals};
use crate::node::leaders::{self, LeaderMove, Leaders, Rest};
use crate::node::monitor::watch_disk;
use crate::{
    ClusterStatus, GroupAction, GroupName, GroupResult, GroupSelection, OperationError, Transferred,
};

impl RaftManager {
    /// Transfers a group's leadership to the voter `to`, and waits until it is the leader. The
    /// current leader may be on any node. Transferring to the current leader succeeds without
    /// effect.
    ///
    /// # Errors
    ///
    /// - [`OperationError::UnknownGroup`] if there is no such group.
    /// - [`OperationError::InvalidNode`] if `to` is 0.
    /// - [`OperationError::Refused`] if `to` cannot become the leader now, or another node became
    ///   the leader instead.
    /// - [`OperationError::NoLeader`] if no leader responded in time. Leadership may still have
    ///   moved.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, leadership may or may not be transferred.
    pub async fn transfer(
        &self,
        group: &GroupName,
        to: u64,
        deadline: Instant,
    ) -> Result<Transferred, OperationError> {
        self.leaders().transfer(group, to, deadline).await
    }

    /// Transfers a group's leadership to the best of the other voters, which is chosen by its
    /// health, its zone and its replication lag. The current leader may be on any node.
    ///
    /// # Errors
    ///
    /// See [`RaftManager::transfer`]. Also returns [`OperationError::Refused`] if no other voter is
    /// able to lead.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, leadership may or may not be transferred.
    pub async fn step_down(
        &self,
        group: &GroupName,
        deadline: Instant,
    ) -> Result<Transferred, OperationError> {
        self.leaders().step_down(group, deadline).await
    }

    /// Transfers leaderships until every node leads its share of all known groups. Returns a result
    /// for each group, sorted by name.
    ///
    /// A group goes to a voter that reaches as many nodes as possible and, among those, to a voter
    /// in its most [preferred zone](crate::zones::ZonePolicy::leader_zones). The result is as even
    /// as these rules and the groups' voter sets allow, with as few transfers as possible.
    ///
    /// Groups are transferred one at a time, each after the previous one has a leader again. A
    /// group whose leader changes in the meantime is skipped. A node that is unresponsive, slow,
    /// lagging, drained or low on space receives no groups, so call this again after it recovers.
    ///
    /// # Errors
    ///
    /// Each group has its own result, and a failure does not normally affect the others. However,
    /// if a group is left without a leader for 5 s, the balance stops and reports the
    /// remaining groups as [`LeaderMove::Kept`].
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the transfer in progress may or may not complete, and no more are
    /// started.
    pub async fn balance(&self, deadline: Instant) -> Vec<GroupResult<LeaderMove>> {
        self.balance_boxed(deadline).await
    }

    fn balance_boxed(&self, deadline: Instant) -> BoxFuture<'_, Vec<GroupResult<LeaderMove>>> {
        Box::pin(async move {
            let groups = self.directory().all();
            // An operator has asked for this, so move leaders even while the cluster is changing.
            let may_move = || true;
            let balanced = self
                .leaders()
                .balance(self.monitor(), groups, &Rest::new(), &may_move, deadline)
                .await;
            balanced.moves
        })
    }

    /// Transfers the leadership of every group that `node` leads to other voters. Returns a result
    /// for every known group, sorted by name. Groups that other nodes lead are not changed.
    ///
    /// The groups are spread evenly over the other nodes, within their preferred zones where
    /// possible, and are transferred four at a time. A group with no eligible successor, or whose
    /// transfer did not complete, is retried until the deadline. When this node drains itself, it
    /// does not retry groups in which it cannot reach a majority of the voters, because they cannot
    /// elect a leader.
    ///
    /// Any node can drain any other. In a cluster that records its [operations](crate::operations),
    /// the drain lasts until the node has restarted or the drain is
    /// [cancelled](Self::cancel_operation). Otherwise the node may soon lead again.
    ///
    /// This method does not check that it is safe to stop the node.
    /// [`drain_node`](Self::drain_node) does.
    ///
    /// # Errors
    ///
    /// Each group has its own result, which is [`OperationError::Refused`] if no voter could take
    /// over.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, transfers in progress may or may not complete, and no more are
    /// started.
    pub async fn drain(&self, node: u64, deadline: Instant) -> Vec<GroupResult<LeaderMove>> {
        if let Ok(membership) = self.membership() {
            // Transfer leadership even if the drain cannot be recorded. A node that is not in the
            // cluster may still lead groups that the cluster does not manage.
            let is_forced = true;
            drop(drain::record(&membership, node, is_forced, deadline).await);
        }
        leaders::drain(self.leaders(), node, deadline).await
    }

    /// Drains a node of the cluster like [`drain`](Self::drain), after checking that every group
    /// keeps its majority if the node stops. Other drained nodes count as stopped. `is_forced` skips
    /// that check.
    ///
    /// # Errors
    ///
    /// Returns [`ClusterError::Indispensable`] if a group depends on the node, and
    /// [`ClusterError::Refused`] if the node is not in the cluster. Unless the drain is forced, also
    /// fails if the `meta` group has no majority. No leader has moved after any of these errors.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the drain may or may not be recorded. It is safe to call again.
    pub async fn drain_node(
        &self,
        node: u64,
        is_forced: bool,
        deadline: Instant,
    ) -> Result<Vec<GroupResult<LeaderMove>>, ClusterError> {
        drain::record(&*self.membership()?, node, is_forced, deadline).await?;
        Ok(leaders::drain(self.leaders(), node, deadline).await)
    }

    /// Returns the status of the whole cluster, by requesting a report from every node
    /// concurrently.
    ///
    /// A node that does not respond before `deadline` is listed with the reason. Nothing is cached,
    /// so a dead node is never shown with stale data.
    ///
    /// # Errors
    ///
    /// Returns [`ClusterError::NotStarted`] if the cluster was not started on this node.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub async fn status(&self, deadline: Instant) -> Result<ClusterStatus, ClusterError> {
        let runtime = self.runtime()?;
        let (mut status, data_bytes) =
            join(runtime.cluster.status(deadline), self.data_bytes(deadline)).await;
        let own = status
            .nodes
            .iter_mut()
            .find(|view| view.node == runtime.cluster.me());
        if let Some(vitals) = own.and_then(|view| view.vitals.as_mut()) {
            vitals.data_bytes = data_bytes;
        }
        status.lowest_release = self.lowest_release();
        Ok(status)
    }

    /// Runs `action` (a snapshot, purge, election or step-down) in the selected groups on `nodes`,
    /// or on every node if `nodes` is `None`.
    ///
    /// Each node reports the outcome after the action has finished. A node that does not respond is
    /// listed with the reason, and a node that is not in the cluster is omitted.
    ///
    /// # Errors
    ///
    /// Returns [`ClusterError::NotStarted`] if the cluster was not started on this node.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, nodes that have received the request continue with the action.
    #[doc(hidden)]
    pub async fn act_everywhere(
        &self,
        nodes: Option<BTreeSet<u64>>,
        groups: GroupSelection,
        action: GroupAction,
        deadline: Instant,
    ) -> Result<Vec<NodeActed>, ClusterError> {
        let runtime = self.runtime()?;
        Ok(broadcast::act(&runtime.cluster, nodes, groups, action, deadline).await)
    }

    /// Returns the size in bytes of each group's largest replica, by group ID, as far as the nodes report
    /// it by `deadline`. This method is for Quicraft's other crates.
    #[doc(hidden)]
    pub fn group_sizes(&self, deadline: Instant) -> BoxFuture<'_, BTreeMap<u64, u64>> {
        Box::pin(async move {
            let Ok(runtime) = self.runtime() else {
                return BTreeMap::new();
            };
            let table = runtime.cluster.peers().table();
            runtime.planner.ask_sizes(&table, deadline).await
        })
    }

    /// Returns the current health of this node. This does not block or contact a peer.
    ///
    /// While 64 or more groups are awake, the report may be up to 500 ms old.
    pub fn health(&self) -> Health {
        self.monitor().health()
    }

    /// Returns a watch of the groups whose replicas on this node have failed, are outvoted or are far
    /// behind, while a replica on another node serves. Send their requests to the
    /// [other replicas](Self::placed). The set is updated twice per second.
    #[doc(hidden)]
    pub fn bypassed_groups(&self) -> watch::Receiver<BTreeSet<GroupName>> {
        self.monitor().bypassed.subscribe()
    }

    /// Returns a watch of the groups for which the health report says `no_quorum`, sorted by name. The
    /// list is updated twice per second.
    #[doc(hidden)]
    pub fn groups_without_quorum(&self) -> watch::Receiver<Vec<GroupName>> {
        self.monitor().without_quorum.subscribe()
    }

    /// Asks `node`, which may be this node, for the reasons in its health report that need an
    /// operator's attention. Returns `None` if the node does not respond by `deadline`.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    #[doc(hidden)]
    pub async fn health_of(&self, node: u64, deadline: Instant) -> Option<Vec<String>> {
        self.health_of_boxed(node, deadline).await
    }

    fn health_of_boxed(&self, node: u64, deadline: Instant) -> BoxFuture<'_, Option<Vec<String>>> {
        Box::pin(async move { self.monitor().concerns_of(node, deadline).await })
    }

    /// Asks `node`, which may be this node, for its readiness, problems, disk and credentials.
    /// Returns `None` if the node does not respond by `deadline`.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub async fn vitals_of(&self, node: u64, deadline: Instant) -> Option<Vitals> {
        let mut vitals = self.monitor().vitals_of(node, deadline).await?;
        if node == self.local().me() {
            vitals.data_bytes = self.data_bytes(deadline).await;
        }
        Some(vitals)
    }

    /// Returns the total size of this node's replicas, if it can be measured in time.
    pub(super) fn data_bytes(&self, deadline: Instant) -> BoxFuture<'_, Option<u64>> {
        Box::pin(async move {
            // The sizes may have to be read from a disk that is stalled, so allow only a quarter of
            // the remaining time.
            let limit = deadline.saturating_duration_since(Instant::now()) / 4;
            let runtime = self.runtime().ok()?;
            let sizes = tokio::time::timeout(limit, runtime.replicas.sizes()).await;
            Some(sizes.ok()?.into_values().sum())
        })
    }

    /// Includes `disk` in the health report until the manager shuts down. Call this once for each
    /// disk that holds logs or state machines.
    ///
    /// While the disk has less free space than
    /// [`disk_reserve_bytes`](crate::RaftManagerConfig::disk_reserve_bytes),
    /// [`check_space`](Self::check_space) fails on every node for the groups that cannot commit
    /// without this node. If the free space falls below half of the reserve, this node stops
    /// storing the entries of the groups that can commit without it, and catches up once it has
    /// space again. While an operation on the disk exceeds
    /// [`disk_deadline`](crate::RaftManagerConfig::disk_deadline), this node is not ready and
    /// transfers its leaderships to other nodes.
    pub fn watch_disk(&self, disk: &DiskWatch) {
        watch_disk(self.monitor(), disk);
    }

    /// Checks that a majority of the voters of `group` has room for more data. Call this before you
    /// propose a command that adds data, but not before one that deletes data.
    ///
    /// The check costs one atomic load while no node is low on space. A node learns of a change on
    /// another node within about two seconds.
    ///
    /// # Errors
    ///
    /// Returns [`LowDiskSpace`] if a voter has less free space than its reserve, and the available
    /// voters with space are not a majority.
    pub fn check_space(&self, group: &GroupName) -> Result<(), LowDiskSpace> {
        self.monitor().check_space(group)
    }

    /// Returns whether any node is known to be low on disk space. If none is,
    /// [`check_space`](Self::check_space) succeeds for every group.
    pub fn is_any_disk_low(&self) -> bool {
        !self.monitor().low_on_space().is_empty()
    }

    /// Writes a backup of the whole cluster to `output`, while the cluster keeps serving requests.
    /// Any node can take a backup. The [`backup`](crate::backup) module describes the guarantees.
    ///
    /// Each group builds a snapshot, unless its current snapshot is up to date. The snapshots are
    /// streamed, so the backup itself needs only a few MiB of memory. `progress` is called at the
    /// start of each group, and after each MiB.
    ///
    /// `step_timeout` limits each wait for `output`, and the time for which a snapshot may be built
    /// without [reporting progress](Self::copies). It is capped at one day.
    /// `output` is flushed at the end, but a file still has to be synced.
    ///
    /// # Errors
    ///
    /// Returns [`BackupError::Cluster`] or [`BackupError::Group`] if a group has no leader for 15
    /// seconds or no member can build and read its snapshot, and [`BackupError::Write`] if `output`
    /// fails. The output of a failed backup does not pass [verification](crate::backup::verify).
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the output is incomplete and does not pass verification.
    pub async fn backup(
        &self,
        mut output: impl AsyncWrite + Send + Unpin,
        step_timeout: Duration,
        mut progress: impl FnMut(BackupProgress<'_>) + Send,
    ) -> Result<BackupSummary, BackupError> {
        self.write_backup(&mut output, step_timeout, Coverage::Complete, &mut progress)
            .await
    }

    /// Writes a backup like [`backup`](Self::backup), but leaves out each group of which no member
    /// can provide a snapshot. [`BackupSummary::errors`] lists those groups. A restore refuses the
    /// backup unless they are [discarded](crate::recovery::StoppedNode::discard).
    ///
    /// # Errors
    ///
    /// Returns a [`BackupError`] if the `meta` group is unavailable, if a snapshot fails after part
    /// of it has been written, or if `output` fails.
    ///
    /// # Cancel safety
    ///
    /// See [`backup`](Self::backup).
    pub async fn backup_partial(
        &self,
        mut output: impl AsyncWrite + Send + Unpin,
        step_timeout: Duration,
        mut progress: impl FnMut(BackupProgress<'_>) + Send,
    ) -> Result<BackupSummary, BackupError> {
        self.write_backup(&mut output, step_timeout, Coverage::Partial, &mut progress)
            .await
    }

    /// Writes a [complete](Self::backup) or a [partial](Self::backup_partial) backup.
    #[doc(hidden)]
    pub fn write_backup<'a>(
        &'a self,
        output: &'a mut (dyn AsyncWrite + Send + Unpin),
        step_timeout: Duration,
        coverage: Coverage,
        progress: &'a mut (dyn FnMut(BackupProgress<'_>) + Send),
    ) -> BoxFuture<'a, Result<BackupSummary, BackupError>> {
        Box::pin(async move {
            let runtime = self
                .runtime()
                .map_err(|error| BackupError::Cluster(Box::new(error)))?;
            write_backup(&runtime.cluster, output, step_timeout, coverage, progress).await
        })
    }

    pub(super) fn leaders(&self) -> Leaders<'_> {
        Leaders::new(self.directory())
    }
}
