//! Opens the groups that the cluster assigns to this node, and bootstraps the groups that this node
//! is responsible for. Each group is bootstrapped once, on one node. The `ending` module deletes
//! groups.
//!
//! Groups that existed before the cluster keep running while the cluster forms. They cannot wait
//! for formation to finish, because in a rolling restart each node must be back in its groups
//! before the next node stops.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{self, Stream, StreamExt as _};
use quicraft_transport::GroupId;
use tokio::time::{Instant, timeout};

use super::Cluster;
use crate::forward::{GroupGoal, GroupStep};
use crate::group::GroupOperations;
use crate::many::{Scan, pause_after_scan};
use crate::meta::{GroupRecord, GroupRole, MetaCommand, MetaState, NodeRecord};
use crate::{GroupName, OperationError};

/// Returns the records of the given nodes that have registered with the cluster. Unregistered nodes
/// are left out, and are added to the group later like any new node.
fn seated(state: &MetaState, nodes: &BTreeSet<u64>) -> Vec<NodeRecord> {
    let entries = nodes.iter().filter_map(|node| state.nodes.get(node));
    let seated = entries.filter(|entry| entry.seated);
    seated.map(|entry| entry.record.clone()).collect()
}

/// Returns the node that should bootstrap `group`. This is the designated bootstrap node, or
/// another registered voter if the designated node never registered.
///
/// A designated node that has registered is never replaced, because it may already have initialized
/// the group on its own disk.
fn founder(state: &MetaState, group: &GroupRecord) -> Option<u64> {
    let seated = |node: &&u64| state.nodes.get(node).is_some_and(|entry| entry.seated);
    let mut voters = [&group.founder].into_iter().chain(&group.voters);
    voters.find(seated).copied()
}

/// Returns whether every item of `results` is `true`. Always drains the stream, so that an early
/// failure does not cancel slower operations.
async fn all_done(results: impl Stream<Item = bool>) -> bool {
    results
        .fold(true, |all, done| std::future::ready(all && done))
        .await
}

/// Checks that a group that existed before the cluster has a membership on this node.
///
/// Such a group is never bootstrapped again, because a replica bootstrapped on an empty disk would
/// accept writes that the other members do not have.
fn has_members(group: &Arc<dyn GroupOperations>) -> Result<(), String> {
    if !group.status().voters.is_empty() {
        return Ok(());
    }
    let why = "it is being taken over but has no members here: open it with its existing log";
    Err(why.to_owned())
}

impl Cluster {
    /// Opens, bootstraps and deletes groups as the meta state changes. This task starts before the
    /// node has any meta state, and runs until the cluster stops.
    pub(super) async fn place_groups(self: Arc<Self>) {
        let mut changes = self.meta.changes();
        let mut openings = self.opening.subscribe();
        let mut endings = self.ending.subscribe();
        let mut phases = self.phase.subscribe();
        let mut since = BTreeMap::new();
        loop {
            let state = Arc::clone(&changes.borrow_and_update());
            openings.mark_unchanged();
            endings.mark_unchanged();
            phases.mark_unchanged();
            let mut founded = true;
            if self.has_lost_its_disk() {
                self.stop_groups().await;
            } else if state.uid == 0 {
                self.open_groups(self.taken_over()).await;
            } else if self.group().is_some() {
                self.end_stored(&state);
                self.open_placed(&state).await;
                // A failure is retried on the next change.
                let exists = |group: &u64| !state.retired.contains(group);
                let forgotten = self
                    .notes
                    .change(|it| it.left.retain(|group, _| exists(group)));
                drop(forgotten.await);
                founded = self.found_own(&state, &mut since).await;
            }
            let groups = state.groups.len();
            // The next change would have to copy a state that is still in use.
            drop(state);
            pause_after_scan(Scan::Records, groups).await;
            tokio::select! {
                changed = changes.changed() => if changed.is_err() { return; },
                // A group has opened and may need bootstrapping, or has failed to open and needs a
                // retry.
                _ = openings.changed() => {}
                // A group name may be free again.
                _ = endings.changed() => {}
                // The meta group has started.
                _ = phases.changed() => {}
                () = self.pause(), if !founded => {}
            }
        }
    }

    /// Stops every group that runs on this node, and keeps its data.
    async fn stop_groups(&self) {
        for group in self.manager.running() {
            self.shut_down_group(group.name(), group.id().get()).await;
        }
    }

    /// Starts opening every closed group that is assigned to this node or stored on it.
    async fn open_placed(self: &Arc<Self>, state: &MetaState) {
        let (stored, ending) = (self.notes.stored(), self.ending.borrow().clone());
        let closed = state.groups.iter().filter(|(name, group)| {
            let here = group.role(self.me()).is_some() || stored.contains_key(&group.id);
            let closed = self.manager.operations(name).is_err() && !ending.contains_key(&group.id);
            here && closed && **name != self.meta_name
        });
        let closed = closed.map(|(name, group)| (group.id, name.clone()));
        self.open_groups(closed.collect()).await;
    }

    /// Records that the groups are stored on this node, and starts opening them.
    async fn open_groups(self: &Arc<Self>, closed: Vec<(u64, GroupName)>) {
        let stored = closed.clone();
        if let Err(error) = self.notes.change(|it| it.stored.extend(stored)).await {
            // The change is in effect in memory, and the next write stores it.
            tracing::warn!(
                target: "quicraft::cluster",
                node = self.me(), error, "cannot record the groups opened on this node"
            );
        }
        for (id, name) in closed {
            self.open_group(name, id);
        }
    }

    /// Spawns a task that opens a group. There is no timeout, because the group may have to replay
    /// a long log.
    ///
    /// A group with a reused name waits until the application has destroyed the previous group's
    /// data, so that it does not start with the old log.
    fn open_group(self: &Arc<Self>, name: GroupName, id: u64) {
        // Check and insert atomically, so that any later deletion waits for the group to open.
        let begun = |opening: &mut BTreeSet<GroupName>| {
            let ends = self.ending.borrow().values().any(|before| *before == name);
            !ends && opening.insert(name.clone())
        };
        if !self.opening.send_if_modified(begun) {
            return;
        }
        let cluster = Arc::clone(self);
        self.spawn(async move {
            if let Err(why) = cluster.have_opened(&name, id).await {
                cluster.problem(&name, Some(why));
                cluster.pause().await;
            }
            let ended = |opening: &mut BTreeSet<GroupName>| opening.remove(&name);
            cluster.opening.send_if_modified(ended);
        });
    }

    /// Asks the application's factory to open a group, subject to the limit on concurrent opens.
    /// Returns an error message on failure.
    async fn have_opened(&self, name: &GroupName, id: u64) -> Result<(), String> {
        let turn = self.opening_turns.acquire().await;
        let manager = self.manager.clone();
        let mut opened = self.factory.open(manager, name.clone(), GroupId::new(id));
        let limit = self.config().change_timeout;
        let opened = match timeout(limit, &mut opened).await {
            Ok(opened) => opened,
            Err(_) => {
                let late = format!("node {} is still opening it after {limit:?}", self.me());
                self.problem(name, Some(late));
                // Release the permit, so that a group that may never open does not block the
                // others.
                drop(turn);
                opened.await
            }
        };
        opened.map_err(|error| format!("node {} cannot open it: {error}", self.me()))?;
        if self.manager.operations(name).is_err() {
            return Err(format!(
                "the factory on node {} returned without starting it",
                self.me()
            ));
        }
        self.problem(name, None);
        Ok(())
    }

    /// Returns the groups that are running on this node and are waiting for this node to bootstrap
    /// them.
    fn unfounded<'a>(
        &self,
        state: &'a MetaState,
    ) -> Vec<(Arc<dyn GroupOperations>, &'a GroupRecord)> {
        let own = state.groups.iter();
        let own = own.filter(|(_, it)| !it.founded && founder(state, it) == Some(self.me()));
        // Skip groups that are not open, so that their recorded problem is not overwritten. Compare
        // IDs, because an earlier group with the same name may still be open.
        let open = own.filter_map(|(name, record)| {
            let group = self.manager.operations(name).ok()?;
            (group.id().get() == record.id).then_some((group, record))
        });
        open.collect()
    }

    /// Bootstraps the locally running groups that this node is responsible for. Returns `true` if
    /// no such group is left to bootstrap.
    async fn found_own(&self, state: &MetaState, since: &mut BTreeMap<u64, Instant>) -> bool {
        if self.unfounded(state).is_empty() {
            since.clear();
            return true;
        }
        // A restored node starts no election, and so could not complete a bootstrap.
        if self.is_behind() {
            return false;
        }
        // The local state may be stale, especially after a restart. A group that was bootstrapped
        // or deleted long ago must not start again on an empty disk, where it would accept writes
        // and lose them.
        let Ok(state) = self.current(self.ask_by()).await else {
            return false;
        };
        let own = self.unfounded(&state);
        let now = Instant::now();
        since.retain(|id, _| own.iter().any(|(_, record)| record.id == *id));
        let founding = own.into_iter().map(|(group, record)| {
            let waited = now - *since.entry(record.id).or_insert(now);
            let state = &state;
            async move {
                let founded = self.found_group(state, &group, record, waited).await;
                let done = founded.is_ok();
                // A fallback node records no problem, because the bootstrap node reports its own if
                // it arrives.
                if done || record.founder == self.me() {
                    self.problem(group.name(), founded.err());
                }
                done
            }
        });
        let founding: Vec<_> = founding.collect();
        all_done(stream::iter(founding).buffer_unordered(self.config().parallelism)).await
    }

    /// Bootstraps `group` and records the bootstrap in the meta group. Returns an error message if
    /// that fails, or if the group is still waiting for its voters to register.
    async fn found_group(
        &self,
        state: &MetaState,
        group: &Arc<dyn GroupOperations>,
        record: &GroupRecord,
        waited: Duration,
    ) -> Result<(), String> {
        let (name, id) = (group.name().clone(), record.id);
        let founders = seated(state, &record.voters);
        let complete = founders.len() == record.voters.len();
        if !complete && waited < self.config().founding_patience {
            return Err("not all its voters have registered yet".to_owned());
        }
        let note = async |command| {
            let noted = self.note(command, self.ask_by()).await;
            noted.map(drop).map_err(|error| error.to_string())
        };
        let founder = self.me();
        if record.founder != founder {
            let group = name.clone();
            note(MetaCommand::NewFounder { group, id, founder }).await?;
        }
        let begun = if self.takes_over(&name, id) {
            has_members(group)
        } else {
            let learners = seated(state, &record.learners);
            let begun = self.begin_group(group, founders, learners).await;
            begun.map_err(|error| error.to_string())
        };
        begun.map_err(|why| self.factory_fails(&name, why))?;
        note(MetaCommand::GroupFounded { group: name, id }).await
    }

    async fn begin_group(
        &self,
        group: &Arc<dyn GroupOperations>,
        founders: Vec<NodeRecord>,
        learners: Vec<NodeRecord>,
    ) -> Result<(), OperationError> {
        // A stalled log must not block this node's other groups. The initialization continues, and
        // the next attempt sees its result.
        let limit = self.config().ask_timeout;
        let founded = timeout(limit, group.bootstrap(founders)).await;
        founded.unwrap_or_else(|_| {
            let group = group.name().clone();
            Err(OperationError::Timeout { group, limit })
        })?;
        let electing = Arc::clone(group);
        self.spawn(async move { electing.elect_first().await });
        // Add the learners before the group is recorded as bootstrapped, because nothing adds them
        // later.
        for learner in learners {
            let goal = GroupGoal::new(learner, Some(GroupRole::Learner));
            let change = || group.change(goal.clone(), self.ask_by());
            while change().await?.step != GroupStep::Done {}
        }
        Ok(())
    }

    /// Returns whether a group existed before the cluster and is being taken over. A later group
    /// with the same name has another ID.
    pub(super) fn takes_over(&self, name: &GroupName, id: u64) -> bool {
        let mut groups = self.spec.groups.iter();
        self.spec.taken_over.contains(name)
            && groups.any(|it| it.name == *name && it.id == Some(id))
    }

    /// Returns the IDs and names of this node's groups that existed before the cluster and are not
    /// running yet.
    fn taken_over(&self) -> Vec<(u64, GroupName)> {
        let stored = self.notes.stored();
        let in_cluster = self.handle().cluster_uid() != 0;
        let closed = self.spec.groups.iter().filter_map(|group| {
            let id = group.id.filter(|&id| self.takes_over(&group.name, id))?;
            let member = group.voters.contains(&self.me()) || group.learners.contains(&self.me());
            // A cluster node that does not store the group has left it.
            let here = member && (!in_cluster || stored.contains_key(&id));
            let closed = self.manager.operations(&group.name).is_err();
            (here && closed).then(|| (id, group.name.clone()))
        });
        closed.collect()
    }
}

#[cfg(test)]
mod tests {
    use std::future::ready;
    use std::sync::atomic::{AtomicBool, Ordering};

    use futures_util::FutureExt as _;

    use super::*;
    use crate::meta::{Meta, NewGroup};

    #[tokio::test]
    async fn failing_group_does_not_cancel_another() {
        let opened = AtomicBool::new(false);
        let slow = async {
            tokio::task::yield_now().await;
            opened.store(true, Ordering::Relaxed);
            true
        };
        let groups = stream::iter([ready(false).boxed(), slow.boxed()]);
        assert!(!all_done(groups.buffer_unordered(2)).await);
        assert!(opened.load(Ordering::Relaxed));
        let all = stream::iter([ready(true), ready(true)]);
        assert!(all_done(all.buffer_unordered(2)).await);
    }

    fn name(text: &str) -> GroupName {
        GroupName::parse(text).unwrap()
    }

    #[test]
    fn only_an_unregistered_bootstrap_node_has_a_fallback() {
        let node = |id: u64| NodeRecord::new(id, [format!("10.0.0.{id}:4000")]);
        let meta = Meta::new();
        let group = |shard: u32, founder| {
            let name = name(&format!("orders/{shard}"));
            NewGroup::new(name, [1, 2, 3]).bootstrapped_by(founder)
        };
        let commands = [
            MetaCommand::Found {
                uid: 7,
                founder: node(1),
                joining: vec![node(2), node(3)],
                meta: NewGroup::new(name("meta"), [1, 2, 3]),
                groups: vec![group(0, 1), group(1, 2), group(2, 3)],
            },
            MetaCommand::Seat { node: 2 },
        ];
        for command in &commands {
            assert_eq!(meta.apply(command), crate::MetaReply::Done);
        }
        let state = meta.state();
        let founders = ["orders/0", "orders/1", "orders/2"]
            .map(|group| founder(&state, &state.groups[&name(group)]));
        assert_eq!(founders, [Some(1), Some(2), Some(1)]);
    }
}
