//! The methods that start a cluster, and change its nodes, groups and zones.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use openraft::RaftTypeConfig;
use openraft::storage::{RaftLogReader as _, RaftLogStorage, RaftStateMachine};
use quicraft_transport::internal::limits::WAIT_MAX;
use quicraft_transport::internal::lock;
use quicraft_transport::openraft_010::SnapshotIo;
use tokio::time::Instant;

use super::factory::{GroupFactory, ManagedFactory};
use super::service::ControlService;
use super::{RaftManager, Shared};
use crate::cluster::join::foreign_log;
use crate::cluster::operations::groups;
use crate::cluster::{
    ChangeOptions, ChangeReport, ClusterRuntime, ClusterSpec, Membership, MetaGroup, MetaStartup,
    Surroundings, record_zones,
};
use crate::data::error::ClusterError;
use crate::data::meta::{
    ClusterNode, GroupRole, GroupSelection, Meta, MetaCommand, MetaReply, MetaState, NewGroup,
    NodeRecord,
};
use crate::data::zones::{Zone, ZoneCommand, ZonePolicy};
use crate::node::watch::FormationReport;
use crate::{GroupName, GroupSpec, ShardFamily};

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
    /// cluster starts in the same way, and can grow once its node lists another member.
    ///
    /// `group` describes the meta group, and `meta` is the handle that its state machine updates.
    /// Both must reflect what is on disk. A node that has lost its disk gets an error, and neither
    /// bootstraps nor votes. A node whose storage survives a restart should have a
    /// [persisted incarnation](quicraft_transport::Incarnation::persisted). Without one, the node
    /// logs a warning when it restarts, and [keeps the data](GroupFactory::destroy) of groups that
    /// it leaves.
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
    /// The meta group needs an ID of its own. If its log has the application's commands and no cluster
    /// state, the node fails with [`ClusterError::MetaGroup`] before it proposes anything. To keep such a
    /// group, pass it to [`ClusterSpec::taking_over`].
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
        spec.validate_takeovers(&group.name, group.id)?;
        let mut group = group;
        let unreadable = |error: std::io::Error| ClusterError::MetaGroup(error.to_string());
        let log = group.log.get_log_state().await.map_err(unreadable)?;
        let mut reader = group.log.get_log_reader().await;
        let vote = reader.read_vote().await.map_err(unreadable)?;
        let last_log_index = log.last_log_id.as_ref().map(|id| id.index());
        let blank = last_log_index.is_none() && vote.is_none() && meta.state().uid == 0;
        if blank {
            spec.validate_bootstrap(&group.name, group.id)?;
        }

        let knows_cluster = self.transport().cluster_uid() != 0 || meta.state().uid != 0;
        let undecodable = |error: std::io::Error| {
            foreign_log::refusal(group.id.get(), &format!("has unreadable entries ({error})"))
        };
        let may_be_foreign = !knows_cluster
            && foreign_log::has_commands(&log, &mut reader)
                .await
                .map_err(undecodable)?;

        let name = group.name.clone();
        let manager = self.clone();
        let start = async move {
            let started = manager.start_group::<C, L, SM, S>(group).await?;
            Ok(Arc::new(started) as Arc<dyn MetaGroup>)
        };
        let startup = MetaStartup {
            blank,
            last_log_index,
            may_be_foreign,
            start: start.boxed(),
        };
        self.start_runtime(spec, meta, name, startup, factory)
    }

    /// Starts the cluster's tasks. This function is not generic, so they are compiled in this
    /// crate.
    fn start_runtime(
        &self,
        spec: ClusterSpec,
        meta: Meta,
        name: GroupName,
        startup: MetaStartup,
        factory: Arc<dyn GroupFactory>,
    ) -> Result<(), ClusterError> {
        if self.local().table.is_stopping() {
            return Err(ClusterError::ShuttingDown);
        }
        let mut slot = lock(&self.shared.cluster);
        if slot.is_some() {
            return Ok(());
        }

        let surroundings = Surroundings {
            directory: self.directory().clone(),
            factory: Arc::new(ManagedFactory {
                manager: self.clone(),
                factory,
            }),
            monitor: Arc::clone(self.monitor()),
            watched: Arc::<Shared>::downgrade(&self.shared),
            switches: self.switches().clone(),
        };
        let runtime = ClusterRuntime::start(surroundings, spec, meta, name, startup, |runtime| {
            Arc::new(ControlService::new(self, runtime))
        })?;
        *slot = Some(runtime);
        Ok(())
    }

    /// Returns the cluster state that this node has applied, which may be outdated.
    ///
    /// # Errors
    ///
    /// Returns [`ClusterError::NotStarted`] if the cluster was not started on this node.
    pub fn cluster_state(&self) -> Result<Arc<MetaState>, ClusterError> {
        self.directory().state().ok_or(ClusterError::NotStarted)
    }

    /// Returns a cluster state that includes every change that was recorded before this call.
    ///
    /// # Errors
    ///
    /// Returns an error if this node is not in a cluster, or if the meta group does not confirm the
    /// state by `deadline`.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub async fn current_cluster_state(
        &self,
        deadline: Instant,
    ) -> Result<Arc<MetaState>, ClusterError> {
        self.runtime()?.cluster.current_state(deadline).await
    }

    /// Returns the progress of cluster formation for each node and group, as seen by this node.
    ///
    /// # Errors
    ///
    /// Returns [`ClusterError::NotStarted`] if the cluster was not started on this node.
    pub fn formation(&self) -> Result<FormationReport, ClusterError> {
        Ok(self.runtime()?.cluster.progress.report())
    }

    /// Waits until this node and the cluster's initial members have joined, and every group is ready.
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
        self.runtime()?.cluster.formed(deadline).await
    }

    /// Waits until this node learns that it cannot be in the cluster, and returns the reason. The
    /// application should then stop the node.
    ///
    /// The node may have been removed, have lost its disk, belong to another cluster, or have a
    /// configuration or stored data that prevents it from starting. If the manager is shut down
    /// first, the reason is [`ClusterError::ShuttingDown`].
    ///
    /// # Errors
    ///
    /// Returns [`ClusterError::NotStarted`] if the cluster was not started on this node.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub async fn excluded(&self) -> Result<ClusterError, ClusterError> {
        Ok(self.runtime()?.cluster.excluded().await)
    }

    /// Adds a node to the cluster as a voter of `groups`.
    ///
    /// The node is admitted immediately. The call waits until the node is running, adds it to each
    /// group as a learner, and promotes it once it has nearly caught up. Each group is changed by
    /// its own leader, on whichever node that runs.
    ///
    /// If the node is already in the cluster, it is added to those of `groups` that it is not in
    /// yet, and keeps its role in the others. Use [`RaftManager::promote`] to make a learner a
    /// voter. If the node has not finished joining, the call also corrects its addresses. The call is
    /// refused for a [read replica](RaftManager::add_read_replica).
    ///
    /// In a cluster with [zones](crate::zones), the node stays a learner of any group that would not
    /// survive the loss of a zone with one more voter. The manager then decides which nodes vote.
    ///
    /// The call adds the node to a group with a [replication factor](crate::replication) only if
    /// that group lacks a replica. The node gets its share of the remaining groups with a
    /// replication factor in the background.
    ///
    /// # Errors
    ///
    /// Returns a [`ClusterError`]. Use [`ClusterError::is_retryable`] to decide whether to retry.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped or the deadline passes, the cluster finishes the
    /// [operation](crate::operations) by itself. Call again on any node to wait for it. If the
    /// cluster does not record operations yet, the change resumes only when you call again.
    pub async fn add_node(
        &self,
        record: NodeRecord,
        groups: GroupSelection,
        options: &ChangeOptions,
    ) -> Result<ChangeReport, ClusterError> {
        self.join(record, groups, GroupRole::Voter, options).await
    }

    /// Adds a node to the cluster as a learner of `groups`. A learner receives a group's log but
    /// does not vote.
    ///
    /// With [`GroupSelection::All`], the node is a [read replica](RaftManager::add_read_replica).
    /// A learner of only some groups is an ordinary member, which votes in later families that have
    /// no replication factor.
    ///
    /// # Errors
    ///
    /// See [`RaftManager::add_node`]. [`GroupSelection::All`] is refused for a node that is in the
    /// cluster as a voter.
    ///
    /// # Cancel safety
    ///
    /// See [`RaftManager::add_node`].
    pub async fn add_learner(
        &self,
        record: NodeRecord,
        groups: GroupSelection,
        options: &ChangeOptions,
    ) -> Result<ChangeReport, ClusterError> {
        self.join(record, groups, GroupRole::Learner, options).await
    }

    /// Adds a node to the cluster as a read replica, which is a learner of every group.
    ///
    /// The cluster records that as a [property of the node](MetaState::read_replicas). It covers
    /// `meta`, the groups with a [replication factor](crate::replication), and all groups that are
    /// created later. A read replica does not count towards a factor or a majority, and is never
    /// chosen as a voter or a leader. Its [replacement](RaftManager::replace_node) is a read replica
    /// too. Only [`RaftManager::promote`] makes it an ordinary member.
    ///
    /// If a read replica has the best remaining copy of a group, a [repair](RaftManager::repair) lets
    /// it lead that group until the voters have a copy again.
    ///
    /// # Errors
    ///
    /// Returns [`ClusterError::Refused`] if the cluster has not
    /// [switched](Self::active_protocol) to this node's protocol yet, or if the node is in the
    /// cluster as a voter. To convert a voter, first [`place`](RaftManager::place) it as a learner
    /// in all groups. Otherwise see [`RaftManager::add_node`].
    ///
    /// # Cancel safety
    ///
    /// See [`RaftManager::add_node`].
    pub async fn add_read_replica(
        &self,
        record: NodeRecord,
        options: &ChangeOptions,
    ) -> Result<ChangeReport, ClusterError> {
        record.validate()?;
        self.membership()?.add_read_replica(record, options).await
    }

    async fn join(
        &self,
        record: NodeRecord,
        groups: GroupSelection,
        role: GroupRole,
        options: &ChangeOptions,
    ) -> Result<ChangeReport, ClusterError> {
        record.validate()?;
        self.membership()?.add(record, groups, role, options).await
    }

    /// Makes a node a voter of `groups`. A [read replica](RaftManager::add_read_replica) becomes an
    /// ordinary member, even if `groups` has only one group.
    ///
    /// # Errors
    ///
    /// See [`RaftManager::add_node`].
    ///
    /// # Cancel safety
    ///
    /// See [`RaftManager::place`].
    pub async fn promote(
        &self,
        node: u64,
        groups: GroupSelection,
        options: &ChangeOptions,
    ) -> Result<ChangeReport, ClusterError> {
        self.place(node, groups, Some(GroupRole::Voter), options)
            .await
    }

    /// Sets the role of a cluster node in `groups`, or removes it from them if `role` is `None`.
    ///
    /// A node can leave `meta` only through [`RaftManager::remove_node`], so
    /// [`GroupSelection::All`] with no role is refused.
    ///
    /// # Errors
    ///
    /// See [`RaftManager::add_node`].
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the role may or may not be recorded. It is safe to call again. A
    /// cluster that records its [operations](crate::operations) applies a recorded role to the
    /// groups by itself.
    pub async fn place(
        &self,
        node: u64,
        groups: GroupSelection,
        role: Option<GroupRole>,
        options: &ChangeOptions,
    ) -> Result<ChangeReport, ClusterError> {
        self.membership()?.place(node, groups, role, options).await
    }

    /// Permanently removes a node from all groups and from the cluster. The node's ID can never be
    /// used again.
    ///
    /// The node does not have to be running. It first gives up leading any group, and then stops
    /// being a voter. Once the node has left all groups, every peer closes its link to the node and
    /// reports the removal as the reason. A node may remove itself.
    ///
    /// If the node is a voter of the meta group, where at most seven nodes vote, another responsive
    /// node is first promoted to replace it. In a cluster with [zones](crate::zones), every group
    /// in which the node votes first gains a substitute, if a suitable node is available.
    ///
    /// The node's replicas of groups with a [replication factor](crate::replication) are first
    /// moved to other nodes. To cancel the removal during that time, call
    /// [`RaftManager::cancel_operation`] or [`RaftManager::add_node`]. Remove several nodes
    /// concurrently, so that no replica moves twice.
    ///
    /// A group refuses to remove a voter that it needs for a quorum while other voters are
    /// unresponsive. The error names the unresponsive voters: restart them, or remove them first.
    ///
    /// # Errors
    ///
    /// See [`RaftManager::add_node`]. [`MetaRefusal::LastVoter`](crate::MetaRefusal::LastVoter)
    /// names a group whose only voter is the node being removed.
    ///
    /// # Cancel safety
    ///
    /// See [`RaftManager::add_node`].
    pub async fn remove_node(
        &self,
        node: u64,
        options: &ChangeOptions,
    ) -> Result<ChangeReport, ClusterError> {
        self.membership()?.remove(node, options).await
    }

    /// Replaces a lost node with a new one. Use this to recover from
    /// [`ClusterError::LostIdentity`].
    ///
    /// The new node gets the groups and roles of the old one, which is then removed as by
    /// [`RaftManager::remove_node`]. Returns the reports for the new node and the old node, in that
    /// order.
    ///
    /// # Errors
    ///
    /// See [`RaftManager::add_node`]. The call is refused if the old node has already been removed.
    ///
    /// # Cancel safety
    ///
    /// See [`RaftManager::add_node`].
    pub async fn replace_node(
        &self,
        old: u64,
        new: NodeRecord,
        options: &ChangeOptions,
    ) -> Result<(ChangeReport, ChangeReport), ClusterError> {
        self.membership()?.replace(old, new, options).await
    }

    /// Changes a node's addresses in the roster of every node and in the memberships of its groups.
    ///
    /// # Errors
    ///
    /// See [`RaftManager::add_node`].
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the change stops partway. Call again on any node to resume it.
    pub async fn change_address(
        &self,
        node: u64,
        addresses: Vec<String>,
        options: &ChangeOptions,
    ) -> Result<ChangeReport, ClusterError> {
        self.membership()?
            .change_address(node, addresses, options)
            .await
    }

    /// Creates a group and waits until it is bootstrapped. Each member node opens its replica
    /// through its group factory. If the group's [bootstrap node](NewGroup::bootstrapped_by) does
    /// not respond, the next voter that responds bootstraps the group instead.
    ///
    /// # Errors
    ///
    /// Returns a [`ClusterError`]. After [`ClusterError::NotFormed`], which means that the deadline
    /// passed, the bootstrap continues in the background. The call is refused if the application
    /// [declares its families](GroupFactory::families), as the `quicraft` crate does.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the group may or may not be created. It is safe to call again.
    pub async fn create_group(
        &self,
        group: NewGroup,
        deadline: Instant,
    ) -> Result<(), ClusterError> {
        groups::create(&self.runtime()?.cluster, group, deadline).await
    }

    /// Creates the groups of `family` that do not exist yet, and waits until all of them are
    /// bootstrapped. With a [replication factor](crate::replication), each group goes to that many
    /// working nodes, in different zones where possible. Otherwise it goes to all members.
    ///
    /// # Errors
    ///
    /// Returns [`ClusterError::NoMajority`], and creates nothing, if too many of a group's nodes
    /// would be down. Returns [`ClusterError::OtherDeclaration`] if a node that is up
    /// [declares its families](GroupFactory::families), but not this one with this size. Otherwise
    /// see [`RaftManager::create_group`].
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the groups may or may not be created. A cluster that records its
    /// [operations](crate::operations) creates all of them or none. It is safe to call again.
    pub async fn create_family(
        &self,
        family: &ShardFamily,
        deadline: Instant,
    ) -> Result<(), ClusterError> {
        groups::create_family(&self.runtime()?.cluster, family, deadline).await
    }

    /// Permanently deletes a group from the whole cluster. Its group ID is never reused.
    ///
    /// Every node shuts down its replica and has its factory destroy the data. The call returns
    /// before the nodes have done that, once [`RaftManager::cluster_state`] shows the deletion. It
    /// deletes the group that has this name when the call starts, never one that is created later.
    ///
    /// # Errors
    ///
    /// Returns a [`ClusterError`] if the deletion was refused or could not be confirmed. It is refused
    /// if the application [declares its families](GroupFactory::families).
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the group may or may not be deleted. It is safe to call again,
    /// unless the name may have been reused for a new group in the meantime.
    pub async fn delete_group(
        &self,
        group: &GroupName,
        deadline: Instant,
    ) -> Result<(), ClusterError> {
        let cluster = &self.runtime()?.cluster;
        groups::check_undeclared(cluster, group)?;
        groups::delete(cluster, &|name| name == group, deadline).await?;
        Ok(())
    }

    /// Permanently deletes all groups of the family `name`, like [`RaftManager::delete_group`], and
    /// returns how many there were.
    ///
    /// # Errors
    ///
    /// Returns [`ClusterError::OtherDeclaration`], and deletes nothing, if a node
    /// [declares](GroupFactory::families) the family, or is down and may do so. Otherwise see
    /// [`RaftManager::delete_group`].
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the groups may or may not be deleted. A cluster that records its
    /// [operations](crate::operations) deletes all of them or none.
    pub async fn delete_family(
        &self,
        name: &str,
        deadline: Instant,
    ) -> Result<usize, ClusterError> {
        groups::delete_family(&self.runtime()?.cluster, name, deadline).await
    }

    /// Sets the zone of `node`, or clears it if `zone` is `None`.
    ///
    /// The call returns once the zone is recorded. The manager then moves voters and leaders in the
    /// background if the new zone requires it. See the [`zones`](crate::zones) module.
    ///
    /// # Errors
    ///
    /// Returns [`ClusterError::Refused`] if `node` is not in the cluster. Use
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
        record_zones(&self.runtime()?.cluster, command, deadline).await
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
    /// or that the policy has more than 8 zones.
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
        record_zones(&self.runtime()?.cluster, command, deadline).await
    }

    pub(super) fn membership(&self) -> Result<Arc<Membership>, ClusterError> {
        Ok(Arc::clone(&self.runtime()?.membership))
    }
}
