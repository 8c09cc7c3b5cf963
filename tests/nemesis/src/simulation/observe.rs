//! Collects the observable state of the running nodes and passes it to the checker.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quicraft_checker::cluster::{
    ClusterChecker, Count, CountBound, EndView, GroupView, Limits, NodeView, Observation,
};
use quicraft_manager::GroupName;
use quicraft_manager::health::Reason;
use quicraft_tests::managed::meta_name;
use quicraft_transport::LinkState;
use tokio::time::Instant;

use super::view::{self, hash};
use crate::cluster::{Cluster, Hosted, Node, TENANTS, failure_of};
use crate::kv::{EntryId, Promotion, Version, demands_release_two};
use crate::trace::Trace;

/// The ID of the meta group.
const META: u64 = 1;
/// The time after healing within which every group must have a leader. It covers the longest dial
/// backoff and two split votes.
pub(super) const LEADER_TIMEOUT: Duration = Duration::from_secs(15);
/// The time within which two members must have a link, once the faults have ended and both have
/// started.
pub(super) const LINK_TIMEOUT: Duration = Duration::from_secs(10);
/// How long two ends may disagree about their link. It covers the longest pause or partition, plus
/// the time that the silent end takes to time out.
const LINK_GRACE: Duration = Duration::from_secs(20);
/// The limit on a node's peer streams, calls in flight and queued frames. It allows 500 for each
/// of six peers, because appends to a dead peer stay in flight until they time out. That is far below
/// the transport's own limits, so that leaks are detected.
const HELD_MAX: u64 = 3_000;
/// The corresponding limit once the faults have been over for a while.
const HELD_AT_REST: u64 = 500;

/// An entry's ID and the state machine's digest after applying it, as first observed.
type Applied = (EntryId, u64);

/// Observes a cluster over time and collects violations.
#[derive(Debug)]
pub(super) struct Observer {
    begin: Instant,
    checker: ClusterChecker,
    /// For each group and index, the result on the first state machine that applied the entry.
    applied: BTreeMap<(u64, u64), Applied>,
    /// The groups that must have a leader.
    permanent: Vec<u64>,
    /// The latest observed term and leader of each group.
    led: BTreeMap<u64, (u64, u64)>,
    /// Each node's last applied meta index, and the digest of its meta state at that index.
    meta: BTreeMap<u64, (Option<u64>, u64)>,
    trace: Trace,
    pub(super) healed: Option<Instant>,
    /// Whether every group had an established leader at the last observation.
    pub(super) all_led: bool,
    pub(super) elections: usize,
    pub(super) violations: Vec<String>,
    /// Whether diagnostics have been recorded for the first violation.
    explained: bool,
    /// The violations with their digits removed, for deduplication.
    kinds: BTreeSet<String>,
}

impl Observer {
    pub(super) fn new(trace: &Trace, permanent: Vec<u64>) -> Self {
        let limits = Limits {
            groups: Some(permanent.clone()),
            leader_within: LEADER_TIMEOUT,
            link_grace: LINK_GRACE,
            counts: vec![CountBound {
                what: "streams, calls and frames",
                at_most: HELD_MAX,
                at_rest: Some(HELD_AT_REST),
                rest_after: LEADER_TIMEOUT,
            }],
        };
        Self {
            begin: Instant::now(),
            checker: ClusterChecker::new(limits),
            applied: BTreeMap::new(),
            permanent,
            led: BTreeMap::new(),
            meta: BTreeMap::new(),
            trace: trace.clone(),
            healed: None,
            all_led: false,
            elections: 0,
            violations: Vec::new(),
            explained: false,
            kinds: BTreeSet::new(),
        }
    }

    /// Forgets all logs and votes, because a new cluster has replaced the old one.
    pub(super) fn start_over(&mut self) {
        *self = Self {
            begin: self.begin,
            elections: self.elections,
            violations: std::mem::take(&mut self.violations),
            ..Self::new(&self.trace, self.permanent.clone())
        };
    }

    /// Observes all nodes and records any violations.
    pub(super) fn check(&mut self, cluster: &Cluster) {
        for problem in cluster.problems() {
            self.violate(problem);
        }
        let observation = self.observe(cluster);
        self.record_leaders(&observation);
        for violation in self.checker.observe(&observation) {
            self.violate(violation);
        }
        if !self.explained && !self.violations.is_empty() {
            self.explained = true;
            self.explain(cluster);
        }
    }

    /// Checks the safeguards for nodes that cannot decode a new command. Call this only if no node
    /// is downgraded or leaves a group.
    pub(super) fn check_old_releases(&mut self, cluster: &Cluster) {
        let first = (1..=cluster.plan().nodes).map(|id| cluster.version(id).number());
        let lowest = first.min();
        for node in cluster.nodes() {
            if node.manager.lowest_release() > lowest {
                let id = node.id;
                self.violate(format_args!(
                    "node {id} overlooks a node with an old release"
                ));
            }
            for (name, hosted) in node.opened.all() {
                let promotions = hosted.internals().map(|(it, _)| it.promotions());
                for Promotion { node, added } in promotions.into_iter().flatten() {
                    let id = hosted.node(node);
                    let replica = cluster.running(id).and_then(|node| node.opened.get(&name));
                    let disk = replica.as_ref().and_then(Hosted::internals);
                    if disk.is_some_and(|(_, disk)| disk.last_index() < Some(added)) {
                        self.violate(format_args!(
                            "{name}: node {id} was promoted without entry {added}, which added it"
                        ));
                    }
                }
            }
        }
    }

    /// Checks that no needed link has been missing for long. Call this once only members are
    /// running.
    pub(super) fn linked(&mut self, cluster: &Cluster) {
        let Some(healed) = self.healed else { return };
        let is_rested = |node: &&Node| node.started.max(healed).elapsed() > LINK_TIMEOUT;
        let rested: Vec<_> = cluster.nodes().filter(is_rested).collect();
        for node in &rested {
            for mut link in node.transport.status() {
                // This field holds an `Instant`, whose printed value differs between runs.
                link.last_close = None;
                let peer = link.peer.get();
                let is_wanted = !matches!(link.state, LinkState::Up | LinkState::Idle);
                if is_wanted && rested.iter().any(|rested| rested.id == peer) {
                    let (id, state) = (node.id, link.state);
                    self.violate(format_args!("node {id} has no link to {peer}: {state:?}"));
                }
            }
        }
    }

    /// Checks that all nodes have the same state, once the cluster is idle.
    pub(super) fn converged(&mut self, cluster: &Cluster) {
        let observation = self.observe(cluster);
        for violation in self.checker.converged(&observation) {
            self.violate(violation);
        }
    }

    /// Records a violation, unless an earlier one differs from it only in its numbers.
    pub(super) fn violate(&mut self, violation: impl std::fmt::Display) {
        let at = self.begin.elapsed();
        let text = violation.to_string();
        let kind = text.replace(|letter: char| letter.is_ascii_digit(), "");
        if self.kinds.insert(kind) {
            self.trace.record(format_args!("violation: {text}"));
            self.violations.push(format!("at {at:?}: {text}"));
        }
    }

    /// Adds the status of all nodes and links to the trace, to help diagnose the first violation.
    /// It is not hashed, because a link's status contains readings of the machine's monotonic clock.
    pub(super) fn explain(&self, cluster: &Cluster) {
        for node in cluster.nodes() {
            let id = node.id;
            for link in node.transport.status() {
                self.trace.annotate(format_args!("node {id}: {link:?}"));
            }
            for group in node.manager.group_status() {
                self.trace.annotate(format_args!("node {id}: {group:?}"));
            }
            let formation = node.manager.formation();
            self.trace
                .annotate(format_args!("node {id}: {formation:?}"));
        }
    }

    fn observe(&mut self, cluster: &Cluster) -> Observation {
        let running = cluster.nodes().filter(|node| node.storage.power.is_on());
        let nodes = running.map(|node| self.node(cluster, node)).collect();
        Observation {
            at: self.begin.elapsed(),
            healed_since: self.healed.map(|healed| healed - self.begin),
            nodes,
        }
    }

    fn node(&mut self, cluster: &Cluster, node: &Node) -> NodeView {
        let in_cluster = node.manager.formation().is_ok();
        let meta = if cluster.plan().uses_api {
            let group = node.manager.operations(&meta_name()).ok();
            group.map(|group| view::status(node.id, &group.status()))
        } else {
            in_cluster.then(|| self.meta_group(node))
        };
        let mut groups: Vec<_> = meta.into_iter().collect();
        for (name, hosted) in node.opened.all() {
            self.compare(node.id, &name, &hosted);
            if let Some(error) = hosted.failure() {
                self.check_failure(node, &name, &error);
            }
            groups.push(match &hosted {
                Hosted::One(hosted) => view::group(hosted),
                Hosted::Two(hosted) => view::group(hosted),
                Hosted::Api(hosted) => view::status(node.id, &hosted.group.status()),
            });
        }
        if cluster.plan().uses_api {
            self.check_shards(node);
            groups.extend(self.named_shards(node));
        }
        let links = node.transport.status();
        let held = links.iter().map(|link| {
            let held = link.in_flight + link.peer_streams + link.queued_frames + link.waiting;
            held as u64
        });
        NodeView {
            node: node.id,
            boot: node.transport.boot(),
            disk: node.disk,
            groups,
            counts: vec![Count {
                what: "streams, calls and frames",
                value: held.sum(),
            }],
            ends: links
                .iter()
                .map(|link| EndView {
                    peer: link.peer.get(),
                    links: link.links,
                    draining: u32::try_from(link.draining).unwrap_or(u32::MAX),
                    link: link.link_id,
                    peer_boot: link.boot,
                    // The epoch starts lower again when a node's data is wiped or restored.
                    peer_epoch: link
                        .epoch
                        .zip(link.boot)
                        .map(|(epoch, boot)| (cluster.disk_of(boot) << 32) + epoch),
                    boots: Vec::new(),
                })
                .collect(),
        }
    }

    /// Checks that the product has found no replicas that differ.
    fn check_shards(&mut self, node: &Node) {
        for reason in node.manager.health().reasons {
            if matches!(reason, Reason::ReplicasDiffer { .. }) {
                self.violate(format_args!("the product reports that {reason}"));
            }
        }
    }

    /// Returns the views of the named shards on `node`, and checks that none has failed.
    fn named_shards(&mut self, node: &Node) -> Vec<GroupView> {
        let mut views = Vec::new();
        for status in node.manager.group_status() {
            if status.name.family() != TENANTS || node.cannot_load {
                continue;
            }
            if let Some(error) = failure_of(&status) {
                self.check_failure(node, &status.name, &error);
            }
            views.push(view::status(node.id, &status));
        }
        views
    }

    /// Reports the failure of a group, unless its node has an outdated release or a damaged log.
    fn check_failure(&mut self, node: &Node, name: &GroupName, error: &str) {
        let is_locked_out = node.version == Version::One && demands_release_two(error);
        if !is_locked_out && node.storage.failure().is_none() {
            self.violate(format_args!(
                "{name} has failed on node {}: {error}",
                node.id
            ));
        }
    }

    /// Checks that every node applies the same entry at each index and reaches the same digest.
    fn compare(&mut self, node: u64, name: &GroupName, hosted: &Hosted) {
        let steps = hosted.internals().map(|(registers, _)| registers.unseen());
        for step in steps.into_iter().flatten() {
            let key = (hosted.id(), step.id.index);
            let now = (step.id, step.digest);
            let first = *self.applied.entry(key).or_insert(now);
            if first != now {
                self.violate(format_args!(
                    "{name}: node {node} applied {} and has digest {:x}, another applied {} and had {:x}",
                    step.id, step.digest, first.0, first.1
                ));
            }
        }
    }

    fn meta_group(&mut self, node: &Node) -> GroupView {
        let applied = node.storage.meta.applied_id();
        let disk = node.meta_disk.view();
        let index = applied.as_ref().map(|id| id.index);
        let digest = match self.meta.get(&node.id) {
            Some((at, digest)) if *at == index => *digest,
            _ => hash(&node.storage.meta.content().unwrap_or_default()),
        };
        self.meta.insert(node.id, (index, digest));
        let status = node.manager.operations(&meta_name()).ok();
        let status = status.map(|group| group.status());
        let leader = status.as_ref().and_then(|status| status.leader);
        let mut view = GroupView {
            group: META,
            voters: status
                .into_iter()
                .flat_map(|status| status.voters)
                .collect(),
            applied: applied.as_ref().map(view::log_id),
            digest: Some(digest),
            ..GroupView::default()
        };
        view::disk(&mut view, disk);
        let established = view
            .vote
            .is_some_and(|vote| vote.committed && vote.node == node.id);
        view.leads = established && leader == Some(node.id);
        view
    }

    fn record_leaders(&mut self, observation: &Observation) {
        let groups = observation.nodes.iter().flat_map(|node| &node.groups);
        let groups: BTreeSet<_> = groups.map(|view| view.group).collect();
        let mut needed = self.permanent.iter().filter(|id| groups.contains(id));
        self.all_led = needed.all(|&id| observation.is_led(id));
        for node in &observation.nodes {
            for group in node.groups.iter().filter(|group| group.leads) {
                let now = (group.term, node.node);
                let before = self.led.insert(group.group, now);
                if before.is_none_or(|before| before < now) {
                    self.elections += 1;
                    let (term, leader) = now;
                    let number = group.group;
                    self.trace.record(format_args!(
                        "group {number} is led by {leader} in term {term}"
                    ));
                } else if before != Some(now) {
                    // This is a deposed leader that has not yet learned of its successor.
                    self.led.insert(group.group, before.unwrap_or(now));
                }
            }
        }
    }
}
