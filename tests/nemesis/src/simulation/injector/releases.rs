//! Switches the application's release as an operator would, and checks the promises about switches.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::FutureExt as _;
use quicraft_manager::NodeStanding;
use quicraft_transport::internal::frame::PROTOCOL_VERSION;
use tokio::time::{Instant, timeout};

use super::Injector;
use super::members::CHANGE_TIMEOUT;
use crate::cluster::{CREATED, Next, Node, Protocol, RETIRED, Tail, only_shard};
use crate::kv::Version;

/// How long the operator leaves a node on release 1 after the switch.
const REACTION: Duration = Duration::from_secs(3);
/// The time within which a node on release 1 must stop once it knows of the switch.
const STOP_WITHIN: Duration = Duration::from_secs(1);
const NEW: u64 = Version::Two.number();

/// The operator's knowledge of releases.
#[derive(Debug, Default)]
pub(super) struct Releases {
    /// Whether a hold was confirmed before the switch.
    is_held: Arc<AtomicBool>,
    /// Whether the operator has ever asked for the switch.
    is_requested: bool,
    /// The nodes that have ever run a working build of release 2.
    upgraded: BTreeSet<u64>,
    /// When each node first reported the switch.
    switched: BTreeMap<u64, Instant>,
}

impl Injector {
    pub(super) fn hold_release(&self, by: u64) {
        let (is_held, deadline) = (
            Arc::clone(&self.releases.is_held),
            Instant::now() + CHANGE_TIMEOUT,
        );
        if let Some(node) = self.member_from(by) {
            node.run(move |manager| async move {
                let active = manager.hold_release(deadline).await;
                is_held.fetch_or(active.is_ok_and(|it| it < NEW), Ordering::Relaxed);
            });
        }
    }

    pub(super) fn activate_release(&mut self, by: u64) {
        self.releases.is_requested = true;
        let deadline = Instant::now() + CHANGE_TIMEOUT;
        self.call(by, move |it| async move {
            drop(it.activate_release(deadline).await);
        });
    }

    /// Retires and creates shards through the node `by`, once it has switched to release 2.
    pub(super) fn change_shards(&self, by: u64) {
        let node = self.member_from(by);
        let node =
            node.filter(|it| it.version == Version::Two && it.manager.active_release() == NEW);
        if let Some((node, api)) = node.and_then(|it| Some((it, it.api()?.clone()))) {
            node.run(|_| async move {
                drop(timeout(CHANGE_TIMEOUT, api.retire_shards(RETIRED)).await);
                drop(timeout(CHANGE_TIMEOUT, api.create_shards(CREATED)).await);
            });
        }
    }

    /// Ends a hold, and changes the shards afterwards. Returns whether every member has finished
    /// all switches of the run. New shards count only once the membership `is_settled`.
    pub(in crate::simulation) fn finish_switch(&mut self, is_settled: bool) -> bool {
        let features = self.cluster.plan().features;
        let members = self
            .members
            .iter()
            .filter_map(|&it| self.cluster.running(it));
        // A node that has not been added yet has no cluster state.
        let mut members = members.filter(|it| it.cluster_state().uid != 0);
        if members.clone().next().is_none() {
            return false;
        }
        let is_held = |node: &Node| node.cluster_state().release.is_some_and(|it| it.is_held);
        let has_switched = |node: &Node| {
            let has_release = !features.has_releases || node.manager.active_release() == NEW;
            has_release && node.manager.active_protocol() == Some(PROTOCOL_VERSION)
        };
        let has_shards = |node: &Node| {
            let groups = &node.cluster_state().groups;
            let has = |set| groups.contains_key(&only_shard(set));
            !features.changes_shards || !has(RETIRED) && (has(CREATED) || !is_settled)
        };
        let (is_held, has_switched) = (
            members.clone().any(is_held),
            members.clone().all(has_switched),
        );
        let has_shards = members.all(has_shards);
        if !self.cluster.nodes().any(Node::is_busy) {
            match (is_held, has_shards) {
                (true, _) => self.activate_release(1),
                (false, false) => self.change_shards(1),
                (false, true) => {}
            }
        }
        has_switched && has_shards
    }

    /// Ends a hold if it keeps a member from switching to the current protocol version.
    pub(in crate::simulation) fn finish_protocol_switch(&mut self) {
        let is_behind = |node: &Node| node.manager.active_protocol() < Some(PROTOCOL_VERSION);
        if self.cluster.plan().features.has_old_protocol && self.running_members().any(is_behind) {
            self.finish_switch(false);
        }
    }

    /// Describes a switch of the protocol version that has locked a node out.
    pub(in crate::simulation) fn watch_protocol(&self) -> Option<String> {
        let nodes = self.cluster.nodes();
        let active = nodes.filter_map(|it| it.manager.active_protocol()).max()?;
        let is_old =
            |id| active == PROTOCOL_VERSION && self.cluster.protocol(id) == Protocol::Previous;
        let old = self.members.iter().find(|&&it| is_old(it))?;
        Some(format!(
            "the cluster has switched its protocol without node {old}"
        ))
    }

    /// Forgets the switches of a lost cluster. Its successor may start from before them, but its
    /// nodes must be able to read data from after them.
    pub(super) fn forget_switches(&mut self) {
        if !std::mem::take(&mut self.releases.switched).is_empty() {
            self.finish_upgrade();
        }
        self.releases.is_held = Arc::default();
    }

    /// Forgets the switch of a node that has been restored from a copy. The copy may also be from
    /// before a hold.
    pub(super) fn forget_switch_of(&mut self, node: u64) {
        self.releases.switched.remove(&node);
        self.releases.is_held = Arc::default();
    }

    /// Checks the active release of every node, and upgrades the nodes that the switch has locked
    /// out. Returns the violations.
    pub(in crate::simulation) fn watch_releases(&mut self) -> Vec<String> {
        let (releases, mut problems, mut locked_out) = (&mut self.releases, Vec::new(), Vec::new());
        for node in self.cluster.nodes() {
            let (id, is_old) = (node.id, node.version == Version::One);
            if !is_old && !node.cannot_load {
                releases.upgraded.insert(id);
            }
            let first = releases.switched.values().min().copied();
            if is_old && first.is_some_and(|it| it.max(node.started).elapsed() > REACTION) {
                locked_out.push(id);
            }
            let Some(api) = node.api() else { continue };
            if api.active_release() < NEW {
                let has_fallen = releases.switched.contains_key(&id);
                problems.extend(has_fallen.then(|| format!("the release on node {id} has fallen")));
                continue;
            }
            if node.cannot_load {
                problems.push(format!(
                    "node {id} has switched to a release that cannot load"
                ));
            }
            let since = *releases.switched.entry(id).or_insert_with(Instant::now);
            let is_running = api.stopped().now_or_never().is_none();
            if is_old && is_running && since.elapsed() > STOP_WITHIN {
                problems.push(format!("node {id} runs release 1 after the switch"));
            }
        }
        if !releases.switched.is_empty() {
            if releases.is_held.load(Ordering::Relaxed) && !releases.is_requested {
                problems.push("the cluster has switched despite a hold".to_owned());
            }
            let first = self.members.range(..=self.cluster.plan().nodes);
            // A new cluster begins with one node, and waits for no node that has not joined it yet.
            let has_joined = |id| {
                let mut switched = self
                    .cluster
                    .nodes()
                    .filter(|it| releases.switched.contains_key(&it.id));
                switched.any(|it| it.cluster_state().standing(id) == Some(NodeStanding::Member))
            };
            let first = first.filter(|&&id| !self.is_rebuilt || has_joined(id));
            let old = first.filter(|id| !releases.upgraded.contains(id));
            problems.extend(old.map(|id| format!("the cluster has switched without node {id}")));
        }
        for id in locked_out {
            self.repairs.count("locked out");
            self.cluster.crash(id, Tail::Kept);
            self.cluster.prepare(id, Next::Version(Version::Two));
            self.start(id);
        }
        problems
    }
}
