//! Repairs a node that was restored from an older copy of its data.
//!
//! The transport reports the restore when a peer refuses the node, which is after its groups have
//! started, and before any peer that knows of the restore admits it. From then on, the rejoin rule
//! restricts every group until it has caught up with its leader.
//!
//! The copy does not show which groups the node joined later. The restore is therefore finished
//! only when the node has caught up in every group that the current state of `meta` assigns to it.

use std::sync::Arc;

use openraft::RaftTypeConfig;
use openraft::async_runtime::WatchReceiver as _;
use openraft::storage::RaftStateMachine;
use quicraft_transport::RestoreState;

use super::Cluster;
use super::notes::Notes;
use crate::GroupName;
use crate::group::{Group, Returned};
use crate::lock::lock;
use crate::meta::{GroupRecord, MetaState};

impl Cluster {
    /// Returns whether this node was restored from an older copy of its data, and still has to
    /// catch up in at least one group.
    pub(super) fn is_behind(&self) -> bool {
        *self.handle().restore_state().borrow() == RestoreState::Behind
    }

    /// Returns whether this node was restored from an older copy of its data, and still has to
    /// catch up in the group with this ID.
    pub(super) fn is_behind_in(&self, id: u64) -> bool {
        self.is_behind() && !lock(&self.repaired).contains(&id)
    }

    /// Waits until the transport reports a restore state other than `state`.
    async fn restore_passes(&self, state: RestoreState) {
        let mut states = self.handle().restore_state();
        // The handle keeps the channel open.
        drop(states.wait_for(|now| *now != state).await);
    }

    /// Waits until this node learns that it was restored from an older copy of its data. Returns
    /// `false` if the group stops first.
    pub(super) async fn is_restored_while_running<C, SM>(&self, group: &Group<C, SM>) -> bool
    where
        C: RaftTypeConfig,
        SM: RaftStateMachine<C>,
    {
        let mut metrics = group.raft().server_metrics();
        tokio::select! {
            biased;
            () = self.restore_passes(RestoreState::Undetected) => true,
            () = async { while metrics.changed().await.is_ok() {} } => false,
        }
    }

    /// Keeps this node from starting elections in `group` after a restore from an older copy of its
    /// data. Elections resume when the node has caught up with the group's leader, or when an
    /// operator declares the restore finished.
    pub(super) async fn repair<C, SM>(&self, group: &Group<C, SM>, returned: &Returned<C>)
    where
        C: RaftTypeConfig,
        SM: RaftStateMachine<C>,
    {
        group.raft().runtime_config().elect(false);
        let catching_up = async {
            self.learns_floor(group, returned).await && self.reaches_floor(group, returned).await
        };
        tokio::select! {
            biased;
            () = self.restore_passes(RestoreState::Behind) => {}
            caught_up = catching_up => {
                if !caught_up {
                    return;
                }
                lock(&self.repaired).insert(group.id().get());
            }
        }
        self.resume_elections(group);
    }

    /// Waits until this node learns that it was restored from an older copy of its data. Then waits
    /// until the node has caught up in all its groups, and tells the transport that the restore is
    /// finished.
    pub(super) async fn finish_restore(self: Arc<Self>) {
        self.restore_passes(RestoreState::Undetected).await;
        while self.is_behind() {
            if let Ok(state) = self.current(self.ask_by()).await
                && self.has_caught_up(&state)
            {
                // The node may have joined and left any other group after the copy was taken.
                let left = |notes: &mut Notes| {
                    let groups = self.other_groups(&state);
                    let groups = groups.filter(|id| !notes.stored.contains_key(id));
                    notes.left.extend(groups.map(|id| (id, String::new())));
                };
                self.have_noted(&self.meta_name, left).await;
                self.problem(&self.meta_name, None);
                // One of those groups may have been opened in the meantime.
                if self.has_caught_up(&state) {
                    self.handle().finish_restore();
                    tracing::info!(
                        target: "quicraft::cluster",
                        node = self.me(), "caught up in all groups after a restore"
                    );
                    return;
                }
            }
            self.pause().await;
        }
    }

    /// Returns whether this restored node has caught up in all its groups. These are the
    /// bootstrapped groups that are assigned to the node or for which it stores data.
    fn has_caught_up(&self, state: &MetaState) -> bool {
        let mut groups = state.groups.iter().filter(|(_, group)| group.founded);
        !groups.any(|(name, group)| {
            let here = self.belongs_here(name, group) || self.notes.stores(group.id);
            here && self.is_behind_in(group.id)
        })
    }

    /// Returns the IDs of the bootstrapped groups that are not assigned to this node.
    fn other_groups(&self, state: &MetaState) -> impl Iterator<Item = u64> {
        let groups = state.groups.iter();
        let others = groups.filter(|(name, it)| it.founded && !self.belongs_here(name, it));
        others.map(|(_, group)| group.id)
    }

    fn belongs_here(&self, name: &GroupName, group: &GroupRecord) -> bool {
        *name == self.meta_name || group.role(self.me()).is_some()
    }
}
