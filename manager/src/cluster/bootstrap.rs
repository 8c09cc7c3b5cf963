//! The application's entry points for starting a cluster and waiting for it to form.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use openraft::RaftTypeConfig;
use openraft::storage::{RaftLogReader as _, RaftLogStorage, RaftStateMachine};
use quicraft_transport::limits::WAIT_MAX;
use quicraft_transport::openraft_010::SnapshotIo;
use tokio::time::Instant;

use super::enter::Entrance;
use super::error::ClusterError;
use super::report::FormationReport;
use super::spec::{ClusterSpec, GroupFactory};
use super::{Cluster, MetaGroup};
use crate::RaftManager;
use crate::group::GroupSpec;
use crate::meta::{ClusterNode, Meta, MetaCommand, MetaReply};

impl RaftManager {
    /// Starts this node's participation in the cluster by bootstrapping it, joining it or rejoining
    /// it.
    ///
    /// Returns as soon as the process has started. Use [`RaftManager::wait_for_cluster_formation`]
    /// to wait for it to finish.
    ///
    /// It is safe to call this on every node and after every restart. Only the configured member
    /// with the lowest ID bootstraps the cluster, and only after all others have responded that
    /// they belong to no cluster ([`ClusterSpec::force_bootstrap`] skips that check). The other members
    /// are added as they arrive, in the same way as with [`RaftManager::add_node`]. A single-node
    /// cluster starts in the same way, and can grow later.
    ///
    /// `group` describes the meta group, and `meta` is the handle that its state machine updates.
    /// Both must reflect what is on disk. A node that has lost its disk gets an error, and neither
    /// bootstraps nor votes. A node whose storage survives a restart needs a
    /// [persisted incarnation](quicraft_transport::Incarnation::persisted).
    ///
    /// From then on, the transport's roster follows the cluster's membership, and nodes that are
    /// not in the cluster are withdrawn from it. A second call on the same manager has no effect,
    /// even after a failure.
    ///
    /// # Errors
    ///
    /// Returns a [`ClusterError`] for problems that can be detected immediately, such as an invalid
    /// configuration. Later failures, such as [`ClusterError::LostIdentity`] and
    /// [`ClusterError::OtherCluster`], are reported during formation. In that case, fix the cause
    /// and restart the process.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the cluster may or may not have been started. It is safe to call
    /// again.
    pub async fn initialize_cluster<C, L, SM, S>(
        &self,
        spec: ClusterSpec,
        meta: Meta,
        group: GroupSpec<L, SM, S>,
        factory: Arc<dyn GroupFactory>,
    ) -> Result<(), ClusterError>
    where
        C: RaftTypeConfig<NodeId = u64>,
        C::Node: ClusterNode,
        C::D: Clone + From<MetaCommand>,
        C::R: TryInto<MetaReply>,
        L: RaftLogStorage<C>,
        SM: RaftStateMachine<C, SnapshotData = S::Data>,
        S: SnapshotIo + Clone,
    {
        spec.validate(self.transport().node_id().get())?;
        let mut group = group;
        let unreadable = |error: std::io::Error| ClusterError::MetaGroup(error.to_string());
        let log = group.log.get_log_state().await.map_err(unreadable)?;
        let mut reader = group.log.get_log_reader().await;
        let vote = reader.read_vote().await.map_err(unreadable)?;
        let last = log.last_log_id.as_ref().map(|id| id.index());
        let blank = last.is_none() && vote.is_none() && meta.state().uid == 0;
        if blank {
            spec.validate_founding(&group.name, group.id)?;
        }
        let (name, manager) = (group.name.clone(), self.clone());
        let start = async move {
            let started = manager.start_group::<C, L, SM, S>(group).await?;
            Ok(Arc::new(started) as Arc<dyn MetaGroup>)
        };
        let entrance = Entrance {
            blank,
            last_log_index: last,
            start: start.boxed(),
        };
        self.begin_cluster(|| Cluster::start(self.clone(), spec, meta, name, factory, entrance))
    }

    /// Returns the progress of cluster formation for each node and group, as seen by this node.
    ///
    /// # Errors
    ///
    /// Returns [`ClusterError::NotStarted`] if the cluster was not started on this node.
    pub fn formation(&self) -> Result<FormationReport, ClusterError> {
        Ok(self.cluster()?.report())
    }

    /// Waits until every configured member has joined and every group is ready.
    ///
    /// Any number of callers may wait, any number of times, and all see the same state. `timeout`
    /// is capped at one day.
    ///
    /// # Errors
    ///
    /// Returns [`ClusterError::NotFormed`] on timeout, listing what is missing and why. Any other
    /// error explains why this node is not in the cluster.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe. Formation continues in the background.
    pub async fn wait_for_cluster_formation(
        &self,
        timeout: Duration,
    ) -> Result<FormationReport, ClusterError> {
        let deadline = Instant::now() + timeout.min(WAIT_MAX);
        self.cluster()?.formed(deadline).await
    }
}
