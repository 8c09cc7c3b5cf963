//! Bootstraps the groups that this node is responsible for. Each group is bootstrapped once, on one
//! node.

use std::collections::{BTreeSet, HashMap};
use std::iter;
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{self, Stream, StreamExt as _};
use tokio::time::{Instant, timeout};

use crate::cluster::Cluster;
use crate::data::change::{GroupGoal, GroupStep};
use crate::data::config::{ASK_TIMEOUT, BOOTSTRAP_PATIENCE};
use crate::data::meta::{GroupRecord, GroupRole, MetaCommand, MetaState, NodeRecord};
use crate::group::GroupOperations;
use crate::{ClusterError, OperationError};

/// The reason why a group has not been bootstrapped.
#[derive(Debug, thiserror::Error)]
enum BootstrapError {
    #[error("not all its voters have registered yet")]
    AwaitingVoters,
    /// The group could not be initialized, or the meta group could not record that.
    #[error(transparent)]
    Cluster(#[from] ClusterError),
}

/// Returns the records of the given nodes that have registered with the cluster. Unregistered nodes
/// are left out, and are added to the group later like any new node.
pub(in crate::cluster) fn registered(state: &MetaState, nodes: &BTreeSet<u64>) -> Vec<NodeRecord> {
    nodes
        .iter()
        .filter_map(|node| state.nodes.get(node))
        .filter(|entry| entry.seated)
        .map(|entry| entry.record.clone())
        .collect()
}

/// Returns the node that should bootstrap `group`. This is the designated bootstrap node, or
/// another registered voter if the designated node never registered.
///
/// A designated node that has registered is never replaced, because it may already have initialized
/// the group on its own disk.
fn bootstrap_node(state: &MetaState, group: &GroupRecord) -> Option<u64> {
    iter::once(group.founder)
        .chain(group.voters.iter().copied())
        .find(|node| state.nodes.get(node).is_some_and(|entry| entry.seated))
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
fn check_members(cluster: &Cluster, group: &Arc<dyn GroupOperations>) -> Result<(), ClusterError> {
    if !group.status().voters.is_empty() {
        return Ok(());
    }
    let reason = "it is being taken over but has no members here: open it with its existing log";
    Err(cluster.factory_error(group.name(), reason))
}

/// Bootstraps the groups that have opened on this node.
pub(super) struct GroupBootstrap<'a> {
    cluster: &'a Cluster,
    /// The time since which each group has been waiting to be bootstrapped, by ID.
    since: HashMap<u64, Instant>,
}

impl<'a> GroupBootstrap<'a> {
    pub(in crate::cluster) fn new(cluster: &'a Cluster) -> Self {
        Self {
            cluster,
            since: HashMap::new(),
        }
    }

    /// Returns the groups that are running on this node and are waiting for this node to bootstrap
    /// them.
    fn waiting<'s>(
        &self,
        state: &'s MetaState,
    ) -> Vec<(Arc<dyn GroupOperations>, &'s GroupRecord)> {
        let mut waiting = Vec::new();
        for (name, record) in &state.groups {
            if record.founded || bootstrap_node(state, record) != Some(self.cluster.me()) {
                continue;
            }
            // Skip groups that are not open, so that their recorded problem is not overwritten.
            // Compare IDs, because an earlier group with the same name may still be open.
            if let Ok(group) = self.cluster.local.operations(name)
                && group.id().get() == record.id
            {
                waiting.push((group, record));
            }
        }
        waiting
    }

    /// Bootstraps the locally running groups that this node is responsible for. Returns `true` if
    /// no such group is left to bootstrap.
    pub(in crate::cluster) async fn run(&mut self, state: &MetaState) -> bool {
        let cluster = self.cluster;
        if self.waiting(state).is_empty() {
            self.since.clear();
            return true;
        }
        // A restored node starts no election, and so could not complete a bootstrap.
        if cluster.progress.is_behind() {
            return false;
        }
        // The local state may be stale, especially after a restart. A group that was bootstrapped
        // or deleted long ago must not start again on an empty disk, where it would accept writes
        // and lose them.
        let Ok(state) = cluster.current_state(cluster.ask_deadline()).await else {
            return false;
        };

        let waiting = self.waiting(&state);
        let now = Instant::now();
        self.since
            .retain(|id, _| waiting.iter().any(|(_, record)| record.id == *id));
        let mut attempts = Vec::new();
        for (group, record) in waiting {
            let since = *self.since.entry(record.id).or_insert(now);
            let waited = now - since;
            let state = &state;
            attempts.push(async move {
                let result = bootstrap(cluster, state, &group, record, waited).await;
                let is_done = result.is_ok();
                // A fallback node records no problem, because the bootstrap node reports its own if
                // it arrives.
                if is_done || record.founder == cluster.me() {
                    let problem = result.err().map(|error| error.to_string());
                    cluster.set_group_problem(group.name(), problem);
                }
                is_done
            });
        }
        all_done(stream::iter(attempts).buffer_unordered(cluster.config().parallelism)).await
    }
}

/// Bootstraps `group` and records the bootstrap in the meta group.
async fn bootstrap(
    cluster: &Cluster,
    state: &MetaState,
    group: &Arc<dyn GroupOperations>,
    record: &GroupRecord,
    waited: Duration,
) -> Result<(), BootstrapError> {
    let name = group.name();
    let id = record.id;
    let voters = registered(state, &record.voters);
    let is_complete = voters.len() == record.voters.len();
    // Alone, this node would acknowledge writes that no other disk has.
    let needs_a_voter = voters.len() == 1 && !cluster.spec.force_found;
    if !is_complete && (needs_a_voter || waited < BOOTSTRAP_PATIENCE) {
        return Err(BootstrapError::AwaitingVoters);
    }

    if record.founder != cluster.me() {
        let command = MetaCommand::NewFounder {
            group: name.clone(),
            id,
            founder: cluster.me(),
        };
        cluster.record(command, cluster.ask_deadline()).await?;
    }

    if cluster.spec.takes_over(name, id) {
        check_members(cluster, group)?;
    } else {
        let learners = registered(state, &record.learners);
        initialize(cluster, group, voters, learners)
            .await
            .map_err(|error| cluster.factory_error(name, error))?;
    }

    let command = MetaCommand::GroupFounded {
        group: name.clone(),
        id,
    };
    cluster.record(command, cluster.ask_deadline()).await?;
    Ok(())
}

/// Stores the first membership of `group`, and adds its learners.
pub(in crate::cluster) async fn initialize(
    cluster: &Cluster,
    group: &Arc<dyn GroupOperations>,
    voters: Vec<NodeRecord>,
    learners: Vec<NodeRecord>,
) -> Result<(), OperationError> {
    // A stalled log must not block this node's other groups. The initialization continues, and
    // the next attempt sees its result.
    let limit = ASK_TIMEOUT;
    match timeout(limit, group.bootstrap(voters)).await {
        Ok(initialized) => initialized?,
        Err(_) => {
            return Err(OperationError::Timeout {
                group: group.name().clone(),
                limit,
            });
        }
    }
    let electing = Arc::clone(group);
    cluster.spawn(async move { electing.elect_first().await });

    // Add the learners before the group is recorded as bootstrapped, because nothing adds them
    // later.
    for learner in learners {
        let goal = GroupGoal::new(learner, Some(GroupRole::Learner));
        loop {
            let changed = group.change(goal.clone(), cluster.ask_deadline()).await?;
            if changed.step == GroupStep::Done {
                break;
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::future::ready;
    use std::sync::atomic::{AtomicBool, Ordering};

    use futures_util::FutureExt as _;

    use super::*;
    use crate::GroupName;
    use crate::data::meta::{Meta, NewGroup};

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
            .map(|group| bootstrap_node(&state, &state.groups[&name(group)]));
        assert_eq!(founders, [Some(1), Some(2), Some(1)]);
    }
}
