//! Adds, moves and removes nodes, as sequences of steps from the `change` module.
//!
//! Each operation has one method that accepts a request, and one that carries the operation out from
//! wherever it has got to. Several nodes may run the second one concurrently.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use tokio::time::timeout_at;

use super::change::{Change, ChangeOptions, ChangeReport, supervise};
use super::planner::Planner;
use super::repair::{self, RepairService};
use super::{drain, rebuild};
use crate::cluster::Cluster;
use crate::cluster::join::alone;
use crate::cluster::replicas::Replicas;
use crate::data::change::ChangeStep;
use crate::data::error::ClusterError;
use crate::data::meta::{
    GroupRole, GroupSelection, MetaCommand, MetaRefusal, MetaState, NodeRecord, NodeStanding,
    READ_REPLICAS_SINCE,
};
use crate::data::operations::{Intent, Operation, Stage};

/// Adds, moves and removes the cluster's nodes.
pub(crate) struct Membership {
    pub(in crate::cluster) cluster: Arc<Cluster>,
    pub(in crate::cluster) replicas: Arc<Replicas>,
    planner: Arc<Planner>,
    pub(crate) repairs: Arc<RepairService>,
}

impl Membership {
    pub(in crate::cluster) fn new(
        cluster: &Arc<Cluster>,
        replicas: &Arc<Replicas>,
        planner: &Arc<Planner>,
        repairs: Arc<RepairService>,
    ) -> Self {
        Self {
            repairs,
            cluster: Arc::clone(cluster),
            replicas: Arc::clone(replicas),
            planner: Arc::clone(planner),
        }
    }

    /// Begins a change to the membership of `node`.
    pub(in crate::cluster) fn change<'a>(
        &'a self,
        node: u64,
        options: &'a ChangeOptions,
    ) -> Change<'a> {
        Change::new(&self.cluster, &self.replicas, node, options)
    }

    /// Carries out an operation that no caller waits for.
    pub(in crate::cluster) async fn resume(
        &self,
        id: u64,
        options: &ChangeOptions,
    ) -> Result<(), ClusterError> {
        let state = self.cluster.current_state(options.deadline).await?;
        let Some(Operation { intent, .. }) = state.operations.get(id).cloned() else {
            return Ok(());
        };
        drop(state);

        let change = |node| {
            let mut change = self.change(node, options);
            change.operation = Some(id);
            change
        };
        let work = async {
            match intent {
                Intent::Add { ref record, .. } => change(record.node).add_to_groups().await,
                Intent::Remove { node } => self.carry_out_removal(&mut change(node), &intent).await,
                Intent::Replace { old, ref new } => self
                    .carry_out_replacement(change(new.node), old, &intent)
                    .await
                    .map(drop),
                Intent::Rebuild { node, .. } => rebuild::carry_out(change(node), &intent).await,
                Intent::Repair { .. } => {
                    repair::carry_out(self, change(self.cluster.me()), &intent).await
                }
                Intent::Drain { node, boot } => drain::await_restart(&change(node), boot).await,
                // The groups are bootstrapped and deleted by their own nodes.
                Intent::Create { .. } | Intent::Retire { .. } => std::future::pending().await,
            }
        };
        supervise(&self.cluster, id, work).await
    }

    /// Adds a node to the cluster, with the role `role` in `groups`.
    pub(crate) fn add<'a>(
        &'a self,
        record: NodeRecord,
        groups: GroupSelection,
        role: GroupRole,
        options: &'a ChangeOptions,
    ) -> BoxFuture<'a, Result<ChangeReport, ClusterError>> {
        Box::pin(async move {
            alone::check_member(&self.cluster, record.node)?;
            let mut change = self.change(record.node, options);
            let intent = Intent::Add {
                record,
                groups,
                role,
            };
            let id = change.begin(&intent).await?;
            supervise(&self.cluster, id, change.add_to_groups()).await?;
            Ok(change.into_report())
        })
    }

    /// Adds a node as a learner of all groups, if the cluster will record it as a read replica.
    pub(crate) fn add_read_replica<'a>(
        &'a self,
        record: NodeRecord,
        options: &'a ChangeOptions,
    ) -> BoxFuture<'a, Result<ChangeReport, ClusterError>> {
        Box::pin(async move {
            let state = self.cluster.current_state(options.deadline).await?;
            if !state.records_read_replicas() {
                return Err(ClusterError::Refused(MetaRefusal::Invalid(format!(
                    "node {} cannot be added as a read replica before protocol \
                     {READ_REPLICAS_SINCE} is active; upgrade all nodes, and run `quicraft upgrade \
                     activate` or call `activate_release`",
                    record.node
                ))));
            }
            drop(state);
            self.add(record, GroupSelection::All, GroupRole::Learner, options)
                .await
        })
    }

    /// Sets the role of a node in `groups`, or removes it from them if `role` is `None`.
    pub(crate) fn place<'a>(
        &'a self,
        node: u64,
        groups: GroupSelection,
        role: Option<GroupRole>,
        options: &'a ChangeOptions,
    ) -> BoxFuture<'a, Result<ChangeReport, ClusterError>> {
        Box::pin(async move {
            let mut change = self.change(node, options);
            let place = MetaCommand::Place {
                node,
                groups: groups.clone(),
                role,
            };
            if role.is_none() {
                change.demote(&groups, &place).await?;
            }
            change.record(ChangeStep::NotePlace, place).await?;
            change.settle_now(|name, _| groups.has(name)).await?;
            Ok(change.into_report())
        })
    }

    /// Removes a node from all groups and from the cluster.
    pub(crate) fn remove<'a>(
        &'a self,
        node: u64,
        options: &'a ChangeOptions,
    ) -> BoxFuture<'a, Result<ChangeReport, ClusterError>> {
        Box::pin(async move {
            let mut change = self.change(node, options);
            let intent = Intent::Remove { node };
            change.check_removal().await?;
            let id = change.begin_if(&intent, drain::check).await?;
            let removal = self.carry_out_removal(&mut change, &intent);
            supervise(&self.cluster, id, removal).await?;
            Ok(change.into_report())
        })
    }

    async fn carry_out_removal(
        &self,
        change: &mut Change<'_>,
        intent: &Intent,
    ) -> Result<(), ClusterError> {
        let node = change.node;
        let options = change.options;
        let removal = async {
            change.evacuate(&self.planner).await?;
            change.add_substitutes(&self.planner).await?;
            let leave = MetaCommand::Leave { node };
            change.demote(&GroupSelection::All, &leave).await?;
            change.advance(intent, Stage::Leaving).await?;
            change.remove_from_groups().await
        };
        match Box::pin(removal).await {
            Err(error @ ClusterError::Refused(_)) => Err(error),
            // Peers disconnect a node as soon as it is removed, so a node that removes itself may
            // get an error although it has succeeded.
            Err(error) if node == self.cluster.me() => {
                let is_removed = self.learns_of_removal(options).await;
                if is_removed { Ok(()) } else { Err(error) }
            }
            result => result,
        }
    }

    /// Waits briefly for a peer to report that this node was removed, and returns whether one did.
    async fn learns_of_removal(&self, options: &ChangeOptions) -> bool {
        let deadline = options.deadline.min(self.cluster.ask_deadline());
        let reason = timeout_at(deadline, self.cluster.excluded()).await;
        matches!(
            reason,
            Ok(ClusterError::Gone {
                standing: NodeStanding::Removed,
                ..
            })
        )
    }

    /// Gives the node `new` the roles of the node `old`, and then removes `old`.
    pub(crate) fn replace<'a>(
        &'a self,
        old: u64,
        new: NodeRecord,
        options: &'a ChangeOptions,
    ) -> BoxFuture<'a, Result<(ChangeReport, ChangeReport), ClusterError>> {
        Box::pin(async move {
            alone::check_member(&self.cluster, new.node)?;
            let mut change = self.change(new.node, options);
            let intent = Intent::Replace { old, new };
            let id = change.begin(&intent).await?;
            let replacement = self.carry_out_replacement(change, old, &intent);
            supervise(&self.cluster, id, replacement).await
        })
    }

    async fn carry_out_replacement(
        &self,
        mut adding: Change<'_>,
        old: u64,
        intent: &Intent,
    ) -> Result<(ChangeReport, ChangeReport), ClusterError> {
        adding.add_to_groups().await?;
        // Copying the data takes time, during which the old node may be assigned another group.
        while has_roles_to_inherit(&*adding.current_state().await?, old, adding.node) {
            adding.advance(intent, Stage::Copying).await?;
            adding.add_to_groups().await?;
        }

        let mut removing = self.change(old, adding.options);
        removing.operation = adding.operation;
        let added = adding.into_report();
        self.carry_out_removal(&mut removing, intent).await?;
        Ok((added, removing.into_report()))
    }

    /// Changes a node's addresses in the meta state and in its groups.
    pub(crate) fn change_address<'a>(
        &'a self,
        node: u64,
        addresses: Vec<String>,
        options: &'a ChangeOptions,
    ) -> BoxFuture<'a, Result<ChangeReport, ClusterError>> {
        Box::pin(async move {
            let mut change = self.change(node, options);
            let command = MetaCommand::Move { node, addresses };
            change.record(ChangeStep::NoteMove, command).await?;
            change.settle(|_, group| group.role(node).is_some()).await?;
            Ok(change.into_report())
        })
    }
}

/// Returns whether the node `new` has yet to inherit a role from the node `old`.
fn has_roles_to_inherit(state: &MetaState, old: u64, new: u64) -> bool {
    state
        .inherited_from(old)
        .filter_map(|(name, _)| state.groups.get(name))
        .any(|group| group.role(new).is_none())
}
