//! Brings a node back into a group that it left: fetches its floor (the entry that it must reach)
//! and waits until the log has reached it. The group's rejoin rule restricts the node until then.
//! A node that was [restored](super::restore) catches up in the same way.

use std::collections::BTreeSet;
use std::sync::Arc;

use openraft::RaftTypeConfig;
use openraft::raft::linearizable_read::ReadLogId;
use openraft::storage::RaftStateMachine;
use quicraft_transport::{GroupId, NodeId};
use tokio::time::timeout;

use crate::cluster::Cluster;
use crate::cluster::records::inventory::{Inventory, Record};
use crate::group::{Group, InCluster, Left, RestorePhase, Returned};
use crate::{GroupName, RemoteGroup, RequestError};

/// Returns the facts from the cluster that this node needs to open a group, such as whether the
/// node left that group earlier.
pub(in crate::cluster) fn in_cluster(
    cluster: &Cluster,
    inventory: &Inventory,
    name: &GroupName,
    id: GroupId,
) -> InCluster {
    let is_managed = *name == cluster.meta_name || inventory.stores(id.get());
    InCluster {
        left: left_earlier(cluster, inventory, name, id),
        restore: is_managed.then(|| Arc::clone(&cluster.progress.restore)),
        taken_over: cluster.spec.takes_over(name, id.get()),
        is_meta: *name == cluster.meta_name,
    }
}

/// Returns whether this node was previously a member of a group that it is opening.
fn left_earlier(cluster: &Cluster, inventory: &Inventory, name: &GroupName, id: GroupId) -> Left {
    let state = cluster.meta.state();
    let known = state
        .groups
        .get(name)
        .filter(|group| group.id == id.get() && *name != cluster.meta_name);
    let left = match inventory.has_left(id.get()) {
        // The node has lost its log if that is empty now.
        Left::Never if cluster.transport().had_log(id) => Left::Perhaps,
        left => left,
    };
    match (left, known) {
        // The group is older than the record, so only its log shows whether data was lost.
        (Left::Never | Left::Perhaps, _) if cluster.spec.takes_over(name, id.get()) => {
            Left::Perhaps
        }
        // The application opened this group outside the cluster, or no node can have left it
        // yet.
        (Left::Perhaps, None) => Left::Never,
        (Left::Perhaps, Some(group)) if !group.founded => Left::Never,
        (left, _) => left,
    }
}

/// The reason why this node has not learned its floor.
#[derive(Debug, thiserror::Error)]
pub(super) enum FloorError {
    #[error("it was leading the group from its outdated copy")]
    WasLeading,
    #[error(transparent)]
    Request(#[from] RequestError),
}

/// Catches this node up in one group.
pub(in crate::cluster) struct CatchUp<C: RaftTypeConfig, SM: RaftStateMachine<C>> {
    pub(in crate::cluster) cluster: Arc<Cluster>,
    pub(in crate::cluster) inventory: Arc<Inventory>,
    pub(in crate::cluster) group: Group<C, SM>,
}

impl<C: RaftTypeConfig, SM: RaftStateMachine<C>> CatchUp<C, SM> {
    /// Waits, without a timeout, until this node has caught up with the group after a rejoin or a
    /// restore. Does nothing if neither can apply to the group.
    pub(in crate::cluster) async fn run(self) {
        let restrictions = &self.group.inner.raft.restrictions;
        // The futures are boxed, because the task waits for as long as the group runs.
        let rejoining = async {
            if let Some(returned) = &restrictions.rejoin {
                Box::pin(self.rejoin(returned)).await;
            }
        };
        let repairing = async {
            if let Some(returned) = &restrictions.restore {
                tokio::select! {
                    biased;
                    () = self.follow_restore(returned) => {}
                    () = self.group.stopped() => {}
                }
            }
        };
        // Run the rejoin and the restore concurrently. The node follows no leader until both have
        // learned their floor, so neither can catch up before the other has started.
        tokio::join!(rejoining, repairing);
    }

    async fn rejoin(&self, returned: &Returned<C>) {
        let name = self.group.name();
        let id = self.group.id().get();
        if !self.learn_floor(returned).await {
            return;
        }
        let left = self.inventory.has_left(id);
        if !self.reach_floor(returned).await {
            return;
        }
        self.resume_elections();
        if let Left::Noted(floor) = left
            && !floor.is_empty()
        {
            // Keep the record if the node has left the group again in the meantime.
            let forget = |record: &mut Record| {
                if record.left.get(&id) == Some(&floor) {
                    record.left.remove(&id);
                }
            };
            self.inventory
                .update_until_stored(&self.cluster, name, forget)
                .await;
        }
    }

    /// Restricts the replica while this node reports a restore. Returns once the replica has caught
    /// up with the group's leader, or has stopped.
    async fn follow_restore(&self, returned: &Returned<C>) {
        let restore = &self.cluster.progress.restore;
        let id = self.group.id().get();
        let mut phase = restore.phase_in(id);
        let mut branch = None;
        loop {
            let catching_up = async {
                match phase {
                    RestorePhase::Normal => std::future::pending().await,
                    RestorePhase::Behind => Box::pin(self.await_leader(returned)).await,
                    RestorePhase::Forced => {
                        Box::pin(self.elect_leader(returned, branch.as_ref())).await
                    }
                }
            };
            tokio::select! {
                biased;
                () = restore.until(|| restore.phase_in(id) != phase) => {}
                () = catching_up => break,
            }
            if phase == RestorePhase::Normal {
                branch = self.branch();
            }
            phase = restore.phase_in(id);
            if phase == RestorePhase::Normal {
                self.resume_elections();
            }
        }
        if returned.has_caught_up() {
            restore.record_caught_up(id);
            self.resume_elections();
        }
    }

    /// Catches up with a leader that the other voters have elected.
    async fn await_leader(&self, returned: &Returned<C>) {
        self.update_elections();
        if self.learn_floor(returned).await {
            self.reach_floor(returned).await;
        }
    }

    /// Lets this node start elections in the group if, and only if, its restrictions allow that.
    pub(super) fn update_elections(&self) {
        let raft = &self.group.inner.raft;
        if raft.restrictions.campaigns() {
            raft.resume_elections();
        } else {
            raft.runtime_config().elect(false);
        }
    }

    /// Lets this node start elections in the group again, unless the node still has to catch up
    /// after a rejoin or a restore.
    fn resume_elections(&self) {
        self.update_elections();
        self.cluster.set_group_problem(self.group.name(), None);
    }

    /// Waits until this node knows its floor: the log entry that it must reach to act as an
    /// ordinary member of the group again. Returns `false` if the group stops first.
    async fn learn_floor(&self, returned: &Returned<C>) -> bool {
        let cluster = &self.cluster;
        let name = self.group.name();
        let id = self.group.id().get();
        while returned.is_unknown() {
            if self.group.inner.client.origin.is_closed() {
                return false;
            }
            let problem = match self.ask_floor().await {
                // The node has taken part in the group's first election in the meantime.
                _ if !returned.is_unknown() => break,
                Ok(point) if !returned.stores_floor() => {
                    returned.set_floor(&point);
                    continue;
                }
                Ok(point) => match Returned::encode_floor(&point) {
                    Ok(floor) => {
                        // Store the floor before the group relies on this node, because after a
                        // restart there may be no leader to ask.
                        self.inventory.record_left(cluster, id, name, &floor).await;
                        returned.set_floor(&point);
                        continue;
                    }
                    Err(error) => format!("its rejoin point cannot be stored: {error}"),
                },
                Err(why) => {
                    format!("no leader has sent it the log position that it must reach: {why}")
                }
            };
            self.report_waiting(&problem);
            cluster.pause().await;
        }
        true
    }

    /// Asks the group's leader for this node's floor, which is the log entry that the node must
    /// reach to act as an ordinary member again.
    pub(super) async fn ask_floor(&self) -> Result<ReadLogId<C>, FloorError> {
        let cluster = &self.cluster;
        let name = self.group.name();
        let id = self.group.id();
        // The applied state may not list the current voters, so any node may be the leader.
        let handle = cluster.transport().clone();
        let everyone = move || {
            let mut nodes: BTreeSet<_> = handle.roster().members().into_iter().collect();
            nodes.insert(handle.node_id());
            nodes.into_iter().map(NodeId::get).collect()
        };
        let remote = RemoteGroup::<C>::new(cluster.directory.client(name.clone(), id, everyone));

        self.give_up_leadership().await?;
        let point = remote.read_point(cluster.ask_deadline()).await;
        // Check again, because this node may have won an election that was in flight.
        self.give_up_leadership().await?;
        Ok(point?)
    }

    /// Steps down if this node became the leader before its restore was detected, and returns an
    /// error in that case. The node may have been elected by other restored nodes, or by a
    /// membership that has changed since.
    async fn give_up_leadership(&self) -> Result<(), FloorError> {
        let raft = &self.group.inner.raft;
        let restore = raft.restrictions.restore.as_ref();
        if restore.is_some_and(Returned::is_unknown)
            && let Some(other) = self.cluster.other_members().pop_first()
        {
            let was_leading = raft.abdicate(other.get()).await;
            if was_leading {
                return Err(FloorError::WasLeading);
            }
        }
        Ok(())
    }

    /// Waits until this node's log is durable up to the floor, the entry that the node must reach
    /// to act as an ordinary member again. Returns `false` if the group stops first.
    pub(super) async fn reach_floor(&self, returned: &Returned<C>) -> bool {
        let mut log = self.group.raft().watch_log_progress();
        while !returned.campaigns() {
            let reached = log.wait_until(|flushed| {
                let last = flushed
                    .as_ref()
                    .and_then(|flushed| flushed.last_log_id.as_ref());
                returned.record_durable(last)
            });
            match timeout(self.cluster.config().change_timeout, reached).await {
                Ok(Ok(_)) => {}
                Ok(Err(_)) => return false,
                Err(_) => self.report_waiting("its log has not caught up yet"),
            }
        }
        true
    }

    /// Records why this node cannot vote in the group yet. Logs a warning unless the group already
    /// had a recorded problem.
    fn report_waiting(&self, why: &str) {
        let cluster = &self.cluster;
        let group = self.group.name();
        let why = format!(
            "node {} has come back to the group and does not vote yet: {why}; start a majority of \
             the group's other voters, and let them reach this node",
            cluster.me()
        );
        let was_reported = cluster.set_group_problem(group, Some(why.clone()));
        if !was_reported {
            tracing::warn!(target: "quicraft::cluster", node = cluster.me(), %group, "{why}");
        }
    }
}
