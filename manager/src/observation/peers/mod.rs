//! Collects what this node knows about each node of its cluster, including itself, in one
//! [`Table`]. Every choice of a leader or a voter is made from that table, and so is the
//! [verdict](GroupVerdict) on each group.
//!
//! The module sends nothing. The transport provides the links, `timing` the slowness, `compare` the
//! evidence against replicas, and `monitor` the reports that it receives with its probes.

mod history;
mod report;
mod table;
mod verdict;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::{Arc, Mutex, Weak};

use quicraft_transport::internal::lock;
use quicraft_transport::{NodeId, TransportHandle};
use tokio::time::Instant;

use self::history::{History, Place};
pub(crate) use self::report::{Condition, Disk, Trouble};
pub(crate) use self::table::{Fitness, Link, Row, Table};
pub use self::verdict::{GroupVerdict, Voter, VoterState};
use crate::RaftManagerConfig;
use crate::data::meta::{Meta, MetaState, NodeStanding};
use crate::observation::compare::Findings;
use crate::observation::timing::Probes;
use crate::requests::forward::reaches;

/// The observations from which tables are built.
pub(crate) struct Peers {
    transport: TransportHandle,
    config: Arc<RaftManagerConfig>,
    probes: Weak<Probes>,
    findings: Arc<Findings>,
    state: Mutex<State>,
}

/// The result of asking a node for its condition.
struct Probe {
    at: Instant,
    outcome: ProbeOutcome,
}

enum ProbeOutcome {
    Reported(Report),
    Silent,
}

impl Probe {
    const fn report(&self) -> Option<&Report> {
        match &self.outcome {
            ProbeOutcome::Reported(report) => Some(report),
            ProbeOutcome::Silent => None,
        }
    }
}

#[derive(Default)]
struct State {
    /// The latest probe of each node.
    probes: HashMap<u64, Probe>,
    histories: HashMap<u64, History>,
    /// The IDs of the groups that this node has failed to open.
    unopened: BTreeSet<u64>,
    /// The operations that this node carries out, by ID.
    operations: BTreeMap<u64, LocalOperation>,
}

/// The facts that a node has reported about itself.
struct Report {
    disk: Disk,
    condition: Arc<Condition>,
}

#[derive(Default)]
struct LocalOperation {
    /// The number of calls that carry out the operation.
    calls: usize,
    /// The latest progress that any of the calls has set.
    progress: String,
}

impl Peers {
    pub(crate) fn new(
        transport: TransportHandle,
        config: Arc<RaftManagerConfig>,
        probes: Weak<Probes>,
        findings: Arc<Findings>,
    ) -> Self {
        Self {
            transport,
            config,
            probes,
            findings,
            state: Mutex::default(),
        }
    }

    fn me(&self) -> u64 {
        self.transport.node_id().get()
    }

    /// Makes later tables cover the nodes of this cluster.
    pub(crate) fn follow(&self, meta: &Meta) {
        self.findings.follow(meta);
    }

    /// Returns the locally applied cluster state, which is empty if there is no cluster.
    pub(crate) fn cluster(&self) -> Arc<MetaState> {
        self.findings.cluster()
    }

    /// Records the report of `node`, which may be this node.
    pub(crate) fn record(&self, node: u64, disk: Disk, condition: Condition) {
        let report = Report {
            disk,
            condition: Arc::new(condition),
        };
        self.record_probe(node, ProbeOutcome::Reported(report));
    }

    /// Records that `node` has not responded, although its link may not have timed out yet.
    pub(crate) fn record_silence(&self, node: u64) {
        self.record_probe(node, ProbeOutcome::Silent);
    }

    fn record_probe(&self, node: u64, outcome: ProbeOutcome) {
        let probe = Probe {
            at: Instant::now(),
            outcome,
        };
        lock(&self.state).probes.insert(node, probe);
    }

    /// Returns whether each connected peer has a link to `node`, as far as it has recently reported that.
    pub(crate) fn links_to(&self, node: u64) -> BTreeMap<u64, bool> {
        let mut links: BTreeMap<u64, bool> = lock(&self.state)
            .probes
            .iter()
            .filter_map(|(&peer, probe)| {
                let report = probe.report()?;
                if probe.at.elapsed() > self.config.health_grace {
                    return None;
                }
                Some((peer, !report.condition.down.contains(&node)))
            })
            .collect();
        links.retain(|&peer, _| self.reports_links(peer));
        links
    }

    /// Returns whether `peer` is another node and is connected, so that it reports its links.
    pub(crate) fn reports_links(&self, peer: u64) -> bool {
        peer != self.me() && reaches(&self.transport, peer)
    }

    /// Returns whether this node's latest attempt to open the group `id` has failed.
    pub(crate) fn has_failed_to_open(&self, id: u64) -> bool {
        lock(&self.state).unopened.contains(&id)
    }

    /// Returns whether this node's latest attempt to open any of its groups has failed.
    pub(crate) fn has_unopened(&self) -> bool {
        !lock(&self.state).unopened.is_empty()
    }

    /// Records whether this node's latest attempt to open the group `id` has failed.
    pub(crate) fn record_opening(&self, id: u64, has_failed: bool) {
        let mut state = lock(&self.state);
        if has_failed {
            state.unopened.insert(id);
        } else {
            state.unopened.remove(&id);
        }
    }

    /// Records that a replica move to `node` has succeeded, or has been given up because of `node`.
    pub(crate) fn record_move(&self, node: u64, has_succeeded: bool) {
        let boot = self.boot(node);
        let mut state = lock(&self.state);
        let history = state.histories.entry(node).or_default();
        if has_succeeded {
            history.succeed();
        } else {
            history.give_up(boot, Instant::now());
        }
    }

    /// Returns the number of moves to `node` that have been given up in a row.
    pub(crate) fn strikes(&self, node: u64) -> u32 {
        let state = lock(&self.state);
        state.histories.get(&node).map_or(0, History::strikes)
    }

    /// Returns the boot ID of the process of `node` that was last connected.
    pub(crate) fn boot(&self, node: u64) -> Option<u128> {
        if node == self.me() {
            return Some(self.transport.boot());
        }
        let peer = NodeId::new(node).ok()?;
        self.transport.peer(peer).status().boot
    }

    /// Reports that this node carries out the operation `id`, until the guard is dropped.
    pub(crate) fn carry_out(&self, id: u64) -> CarryingOut<'_> {
        lock(&self.state).operations.entry(id).or_default().calls += 1;
        CarryingOut { peers: self, id }
    }

    /// Sets the progress that this node reports for the operation `id`.
    pub(crate) fn set_progress(&self, id: u64, progress: String) {
        if let Some(operation) = lock(&self.state).operations.get_mut(&id) {
            operation.progress = progress;
        }
    }

    /// Returns the condition that this node reports to its peers.
    pub(crate) fn own_condition(&self) -> Condition {
        let cluster = self.cluster();
        let condition = lock(&self.state).condition_of_self(self.me());
        let down = cluster
            .admitted()
            .map(|entry| entry.record.node)
            .filter(|&node| !reaches(&self.transport, node))
            .collect();
        Condition {
            down,
            doubts: self.findings.own_doubts(),
            ..condition
        }
    }

    /// Returns whether this node's own row shows any reason to give up leaderships. This is much
    /// cheaper than building a table.
    pub(crate) fn is_troubled(&self) -> bool {
        if !self.findings.own_doubts().is_empty() {
            return true;
        }
        lock(&self.state)
            .report_of(self.me())
            .is_some_and(|report| {
                report.disk == Disk::Stalled || !report.condition.troubles.is_empty()
            })
    }

    /// Returns the current observations.
    pub(crate) fn table(&self) -> Table {
        let cluster = self.cluster();
        let config = &self.config;
        let now = Instant::now();

        let mut nodes: BTreeSet<u64> = self
            .transport
            .roster()
            .members()
            .into_iter()
            .map(NodeId::get)
            .collect();
        nodes.extend(cluster.admitted().map(|entry| entry.record.node));
        nodes.insert(self.me());
        let mut table = Table {
            rows: nodes
                .iter()
                .map(|&node| (node, self.row(&cluster, node)))
                .collect(),
            removed: cluster
                .nodes
                .values()
                .filter(|entry| entry.standing == NodeStanding::Removed)
                .map(|entry| entry.record.node)
                .collect(),
            doubts: self.findings.doubts(),
            ..Table::default()
        };

        let mut state = lock(&self.state);
        state.histories.retain(|node, _| nodes.contains(node));
        state.probes.retain(|node, _| nodes.contains(node));
        for (&node, row) in &mut table.rows {
            if let Some(probe) = state.probes.get(&node)
                && now - probe.at <= config.health_grace
            {
                match &probe.outcome {
                    ProbeOutcome::Reported(report) => {
                        row.disk = report.disk;
                        row.condition = Arc::clone(&report.condition);
                    }
                    ProbeOutcome::Silent => row.link = Link::Down,
                }
            }
            if node == self.me() {
                row.condition = Arc::new(state.condition_of_self(node));
            }

            let history = state.histories.entry(node).or_default();
            let place = Place {
                has_joined: cluster.standing(node) != Some(NodeStanding::Joining),
                zone: cluster.zone(node).cloned(),
            };
            let time_in_place = history.record_place(place, now);
            if time_in_place < config.rebalance_delay {
                table.is_growing = true;
            }
            if let Some(limit) = config.rebuild_after {
                history.record_health(row.is_working(), limit, now);
                row.is_lost = history.has_failed_for(limit);
            }
            row.is_avoided = history.is_avoided(|| self.boot(node), config.change_timeout, now);
        }
        table
    }

    /// Returns the facts about `node` that do not come from its reports.
    fn row(&self, cluster: &MetaState, node: u64) -> Row {
        let link = if !reaches(&self.transport, node) {
            Link::Down
        } else if self
            .probes
            .upgrade()
            .is_some_and(|probes| probes.is_slow(node) || probes.has_slow_line(node))
        {
            Link::Slow
        } else {
            Link::Up
        };
        let has_left = cluster.standing(node).is_some() && !cluster.is_joining_or_member(node);
        Row {
            link,
            is_stopping: has_left || cluster.is_vacating(node) || cluster.operations.drains(node),
            ..Row::default()
        }
    }
}

impl State {
    /// Returns the latest report of `node`, however old, unless the node has since failed to respond.
    fn report_of(&self, node: u64) -> Option<&Report> {
        self.probes.get(&node)?.report()
    }

    fn condition_of_self(&self, me: u64) -> Condition {
        let mut condition = match self.report_of(me) {
            Some(report) => Condition::clone(&report.condition),
            None => Condition::default(),
        };
        for &id in &self.unopened {
            condition.troubles.insert(id, Trouble::Failed);
        }
        condition.operations = self
            .operations
            .iter()
            .map(|(&id, operation)| (id, operation.progress.clone()))
            .collect();
        condition
    }
}

/// The guard that [`Peers::carry_out`] returns.
pub(crate) struct CarryingOut<'a> {
    peers: &'a Peers,
    id: u64,
}

impl Drop for CarryingOut<'_> {
    fn drop(&mut self) {
        let mut state = lock(&self.peers.state);
        debug_assert!(
            state.operations.contains_key(&self.id),
            "an operation is listed while it has a guard"
        );
        let Some(operation) = state.operations.get_mut(&self.id) else {
            return;
        };
        operation.calls -= 1;
        if operation.calls == 0 {
            state.operations.remove(&self.id);
        }
    }
}
