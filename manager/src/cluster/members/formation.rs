//! Forms the cluster. The meta group's leader records the bootstrap and adds the configured members
//! as they come online. If the leader is not a configured member itself, the other nodes add those
//! members instead. After a crash, the next leader continues the work.
//!
//! The cluster starts with one node, which bootstraps the meta group alone and records all other
//! nodes as joining. One code path therefore serves any cluster size, both at bootstrap and later.
//! Every other group is bootstrapped by one of its own voters, together with all voters that have
//! registered, so leaders are spread out from the start.
//!
//! This module does not handle a node that is added through an API call. That is an
//! [operation](crate::operations), whose caller may want to observe each step.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures_util::stream::{FuturesUnordered, StreamExt as _};
use tokio::time::Instant;

use crate::cluster::operations::change::ChangeOptions;
use crate::cluster::operations::membership::Membership;
use crate::cluster::settings::oldest_protocol::switched_state;
use crate::cluster::settings::{factors, releases};
use crate::cluster::{Cluster, MetaGroup};
use crate::data::meta::{MetaState, NodeStanding};
use crate::node::directory::Subject;

/// Bootstraps the cluster and adds its configured members.
pub(in crate::cluster) struct Formation {
    pub(in crate::cluster) cluster: Arc<Cluster>,
    pub(in crate::cluster) membership: Arc<Membership>,
}

impl Formation {
    /// Bootstraps the cluster if necessary, and adds the configured members as they register. Runs
    /// until the cluster stops.
    pub(in crate::cluster) async fn run(self, group: Arc<dyn MetaGroup>) {
        let cluster = &self.cluster;
        let mut changes = cluster.meta.changes();
        let mut moves = group.moves().fuse();
        // Add nodes independently, because one may wait for a group that another bootstraps.
        let mut adding = FuturesUnordered::new();
        let mut busy = BTreeSet::new();
        loop {
            let state = Arc::clone(&changes.borrow_and_update());
            let leader = group.leader();
            let leads = leader == Some(cluster.me());
            let mut needs_retry = false;
            if !leads && !self.is_unlisted(leader) {
                adding.clear();
                busy.clear();
            } else if leads && state.uid == 0 {
                needs_retry = !self.record_bootstrap(&*group).await;
            } else {
                for node in self.registered_joiners(&state) {
                    // A non-leader may itself be joining through an API call, which is the caller's
                    // job to finish.
                    if !leads && node == cluster.me() {
                        continue;
                    }
                    if busy.insert(node) {
                        adding.push(self.try_add(node));
                    }
                }
            }
            drop(state);
            debug_assert_eq!(
                adding.len(),
                busy.len(),
                "each busy node must have one attempt"
            );

            tokio::select! {
                changed = changes.changed() => if changed.is_err() { return; },
                // The leader may have changed.
                Some(()) = moves.next() => {}
                Some(node) = adding.next() => {
                    busy.remove(&node);
                }
                () = cluster.pause(), if needs_retry => {}
            }
        }
    }

    /// Returns whether `leader` is missing from this node's configured members.
    ///
    /// Such a leader joined the cluster later, and its own configuration may not list the original
    /// members, so it cannot be relied on to add them. Instead, every node adds the members that
    /// its own configuration lists.
    fn is_unlisted(&self, leader: Option<u64>) -> bool {
        leader.is_some_and(|leader| !self.cluster.spec.configured().contains(&leader))
    }

    /// Proposes the bootstrap command, and returns whether it was recorded.
    async fn record_bootstrap(&self, group: &dyn MetaGroup) -> bool {
        let cluster = &self.cluster;
        // Offer the release before the bootstrap, so that the first command of every group is
        // applied under the members' release.
        if !releases::offer(cluster).await {
            return false;
        }
        if switched_state(cluster, cluster.ask_deadline())
            .await
            .is_err()
        {
            return false;
        }
        // Ignore a failure. The replication factors are then recorded later, and the meta group
        // demotes its surplus voters at that point.
        drop(factors::declare(cluster).await);

        let meta_name = &cluster.meta_name;
        let uid = cluster.transport().cluster_uid();
        let command = cluster
            .spec
            .bootstrap_command(uid, meta_name, Some(group.id().get()));
        let recorded = cluster.record(command, cluster.ask_deadline()).await;
        let problem = recorded.as_ref().err().map(ToString::to_string);
        cluster.set_group_problem(meta_name, problem);
        recorded.is_ok()
    }

    /// Returns the configured members that have registered and can now be added to their groups.
    /// Records a problem for each joining member that has not registered yet.
    fn registered_joiners(&self, state: &MetaState) -> Vec<u64> {
        let mut registered = Vec::new();
        for entry in state.nodes.values() {
            let node = entry.record.node;
            let is_configured = self
                .cluster
                .spec
                .members
                .iter()
                .any(|member| member.node == node);
            let has_operation = state.operations.adds(node) || state.operations.removes(node);
            if entry.standing != NodeStanding::Joining || !is_configured || has_operation {
                continue;
            }
            if entry.seated {
                registered.push(node);
            } else {
                let problem = "it has not registered yet".to_owned();
                self.cluster.set_problem(Subject::Node(node), Some(problem));
            }
        }
        registered
    }

    /// Makes one attempt to add `node` to its groups, and returns the node's ID. After a failure,
    /// sleeps briefly so that the caller does not retry immediately.
    async fn try_add(&self, node: u64) -> u64 {
        let cluster = &self.cluster;
        let options = ChangeOptions::until(Instant::now() + cluster.config().change_timeout);
        let mut change = self.membership.change(node, &options);
        let failed = change.add_to_groups().await.err();
        let why = failed.as_ref().map(ToString::to_string);
        cluster.set_problem(Subject::Node(node), why);
        if failed.is_some() {
            cluster.pause().await;
        }
        node
    }
}
