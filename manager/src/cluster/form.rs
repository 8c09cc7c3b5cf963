//! Forms the cluster. The meta group's leader records the bootstrap and adds the configured members
//! as they come online. If the leader is not a configured member itself, the other nodes add those
//! members instead. After a crash, the next leader continues the work.
//!
//! The cluster starts with one node, which bootstraps the meta group alone and records all other
//! nodes as joining. One code path therefore serves any cluster size, both at bootstrap and later.
//! Every other group is bootstrapped by one of its own voters, together with all voters that have
//! registered, so leaders are spread out from the start.
//!
//! This module does not handle a node that is added through an API call. The caller completes that
//! change, because it may want to observe each step.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures_util::stream::{FuturesUnordered, StreamExt as _};
use tokio::time::Instant;

use super::change::{Change, ChangeOptions};
use super::{Cluster, MetaGroup};
use crate::meta::{MetaState, NodeStanding};

impl Cluster {
    /// Bootstraps the cluster if necessary, and adds the configured members as they register. Runs
    /// until the cluster stops.
    pub(super) async fn form(self: Arc<Self>, group: Arc<dyn MetaGroup>) {
        let (mut changes, mut moves) = (self.meta.changes(), group.moves().fuse());
        // Add nodes independently, because one may wait for a group that another bootstraps.
        let mut entering = FuturesUnordered::new();
        let mut busy = BTreeSet::new();
        loop {
            let state = Arc::clone(&changes.borrow_and_update());
            let leader = group.leader();
            let leads = leader == Some(self.me());
            let mut again = false;
            if !leads && !self.is_stranger(leader) {
                entering.clear();
                busy.clear();
            } else if leads && state.uid == 0 {
                again = !self.note_founding(&*group).await;
            } else {
                // A non-leader may itself be joining through an API call, which is the caller's job
                // to finish.
                let joiners = self.registered_joiners(&state).into_iter();
                for node in joiners.filter(|&node| leads || node != self.me()) {
                    if busy.insert(node) {
                        entering.push(self.enter_once(node));
                    }
                }
            }
            drop(state);
            tokio::select! {
                changed = changes.changed() => if changed.is_err() { return; },
                // The leader may have changed.
                Some(()) = moves.next() => {}
                Some(node) = entering.next() => {
                    busy.remove(&node);
                }
                () = self.pause(), if again => {}
            }
        }
    }

    /// Returns whether `leader` is missing from this node's configured members.
    ///
    /// Such a leader joined the cluster later, and its own configuration may not list the original
    /// members, so it cannot be relied on to add them. Instead, every node adds the members that
    /// its own configuration lists.
    fn is_stranger(&self, leader: Option<u64>) -> bool {
        leader.is_some_and(|leader| !self.spec.configured().contains(&leader))
    }

    /// Proposes the bootstrap command, and returns whether it was recorded.
    async fn note_founding(&self, group: &dyn MetaGroup) -> bool {
        let (uid, number) = (self.handle().cluster_uid(), group.id().get());
        let founding = self.spec.founding(uid, &self.meta_name, Some(number));
        let noted = self.note(founding, self.ask_by()).await;
        let problem = noted.as_ref().err().map(ToString::to_string);
        self.problem(&self.meta_name, problem);
        noted.is_ok()
    }

    /// Returns the configured members that have registered and can now be added to their groups.
    /// Records a problem for each joining member that has not registered yet.
    fn registered_joiners(&self, state: &MetaState) -> Vec<u64> {
        let joining = state.nodes.values().filter(|entry| {
            let node = entry.record.node;
            let configured = self.spec.members.iter().any(|it| it.node == node);
            entry.standing == NodeStanding::Joining && configured
        });
        let (seated, absent): (Vec<_>, Vec<_>) = joining.partition(|entry| entry.seated);
        for entry in absent {
            let why = Some("it has not registered yet".to_owned());
            self.problem(format_args!("node {}", entry.record.node), why);
        }
        seated.iter().map(|entry| entry.record.node).collect()
    }

    /// Makes one attempt to add `node` to its groups, and returns the node's ID. After a failure,
    /// sleeps briefly so that the caller does not retry immediately.
    async fn enter_once(self: &Arc<Self>, node: u64) -> u64 {
        let options = ChangeOptions::until(Instant::now() + self.config().change_timeout);
        let failed = Change::new(self, node, &options).take_in().await.err();
        let why = failed.as_ref().map(ToString::to_string);
        self.problem(format_args!("node {node}"), why);
        if failed.is_some() {
            self.pause().await;
        }
        node
    }
}
