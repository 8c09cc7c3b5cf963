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

use quicraft_transport::{NodeId, TransportHandle};
use tokio::time::Instant;

use self::history::History;
pub(crate) use self::report::{Condition, DOUBTS_SINCE, Disk, Trouble};
pub(crate) use self::table::{Fitness, Link, Row, Table};
pub use self::verdict::{GroupVerdict, Voter, VoterState};
use crate::RaftManagerConfig;
use crate::data::meta::{Meta, MetaState, NodeStanding};
use crate::lock::lock;
use crate::observation::compare::Findings;
use crate::observation::timing::Probes;
use crate::requests::control::is_outdated;
use crate::requests::forward::reaches;

/// The observations from which tables are built.
pub(crate) struct Peers {
    transport: TransportHandle,
    config: Arc<RaftManagerConfig>,
    probes: Weak<Probes>,
    findings: Arc<Findings>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The latest report of each node, or `None` if the node failed to respond, with its time.
    reports: HashMap<u64, (Instant, Option<Report>)>,
    histories: HashMap<u64, History>,
    /// The IDs of the groups that this node has failed to open.
    unopened: BTreeSet<u64>,
    /// The number of calls that carry out each operation on this node, and their latest progress.
    operations: BTreeMap<u64, (usize, String)>,
}

type Report = (Disk, Arc<Condition>);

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
        let report = (Instant::now(), Some((disk, Arc::new(condition))));
        lock(&self.state).reports.insert(node, report);
    }

    /// Records that `node` has not responded, although its link may not have timed out yet.
    pub(crate) fn record_silence(&self, node: u64) {
        let silence = (Instant::now(), None);
        lock(&self.state).reports.insert(node, silence);
    }

    /// Returns whether each connected peer has a link to `node`, as far as it has recently reported that.
    pub(crate) fn links_to(&self, node: u64) -> BTreeMap<u64, bool> {
        let state = lock(&self.state);
        let reports = state.reports.iter().filter_map(|(&peer, (at, report))| {
            let (_, condition) = report
                .as_ref()
                .filter(|_| at.elapsed() <= self.config.health_grace)?;
            Some((peer, !condition.down.contains(&node)))
        });
        let mut links: BTreeMap<_, _> = reports.collect();
        drop(state);
        links.retain(|&peer, _| self.reports_links(peer));
        links
    }

    /// Returns whether `peer` is another node, is connected, and has a version that reports its links.
    pub(crate) fn reports_links(&self, peer: u64) -> bool {
        peer != self.me() && reaches(&self.transport, peer) && !is_outdated(&self.transport, peer)
    }

    /// Returns whether this node's latest attempt to open the group `id` has failed.
    pub(crate) fn has_failed_to_open(&self, id: u64) -> bool {
        lock(&self.state).unopened.contains(&id)
    }

    /// Records whether this node's latest attempt to open the group `id` has failed.
    pub(crate) fn record_opening(&self, id: u64, has_failed: bool) {
        let unopened = &mut lock(&self.state).unopened;
        match has_failed {
            true => unopened.insert(id),
            false => unopened.remove(&id),
        };
    }

    /// Records that a move to `node` has succeeded, or has been given up through its fault.
    pub(crate) fn record_move(&self, node: u64, has_succeeded: bool) {
        let (boot, mut state) = (self.boot(node), lock(&self.state));
        let history = state.histories.entry(node).or_default();
        match has_succeeded {
            true => history.succeed(),
            false => history.give_up(boot, Instant::now()),
        }
    }

    /// Returns the number of moves to `node` that have been given up in a row.
    pub(crate) fn strikes(&self, node: u64) -> u32 {
        let state = lock(&self.state);
        state.histories.get(&node).map_or(0, History::strikes)
    }

    /// Returns the boot ID of the process of `node` that was last connected.
    pub(crate) fn boot(&self, node: u64) -> Option<u128> {
        match node == self.me() {
            true => Some(self.transport.boot()),
            false => self.transport.peer(NodeId::new(node).ok()?).status().boot,
        }
    }

    /// Reports that this node carries out the operation `id`, until the guard is dropped.
    pub(crate) fn carry_out(&self, id: u64) -> CarryingOut<'_> {
        lock(&self.state).operations.entry(id).or_default().0 += 1;
        CarryingOut { peers: self, id }
    }

    /// Sets the progress that this node reports for the operation `id`.
    pub(crate) fn set_progress(&self, id: u64, progress: String) {
        if let Some(operation) = lock(&self.state).operations.get_mut(&id) {
            operation.1 = progress;
        }
    }

    /// Returns the condition that this node reports to its peers.
    pub(crate) fn own_condition(&self) -> Condition {
        let (cluster, condition) = (
            self.cluster(),
            lock(&self.state).condition_of_self(self.me()),
        );
        let members = cluster.admitted().map(|it| it.record.node);
        let down = members
            .filter(|&it| !reaches(&self.transport, it))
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
        let state = lock(&self.state);
        let report = state.reports.get(&self.me()).and_then(|it| it.1.as_ref());
        report.is_some_and(|it| it.0 == Disk::Stalled || !it.1.troubles.is_empty())
    }

    /// Returns the current observations.
    pub(crate) fn table(&self) -> Table {
        let (cluster, config, now) = (self.cluster(), &self.config, Instant::now());
        let members = self.transport.roster().members().into_iter();
        let admitted = cluster.admitted().map(|it| it.record.node);
        let mut nodes = BTreeSet::from_iter(members.map(NodeId::get).chain(admitted));
        nodes.insert(self.me());
        let mut table = Table {
            rows: nodes
                .iter()
                .map(|&it| (it, self.row(&cluster, it)))
                .collect(),
            doubts: self.findings.doubts(),
            ..Table::default()
        };
        let mut state = lock(&self.state);
        state.histories.retain(|node, _| nodes.contains(node));
        state.reports.retain(|node, _| nodes.contains(node));
        for (&node, row) in &mut table.rows {
            match state.reports.get(&node) {
                Some((at, _)) if now - *at > config.health_grace => {}
                Some((_, Some(report))) => (row.disk, row.condition) = report.clone(),
                Some((_, None)) => row.link = Link::Down,
                None => {}
            }
            if node == self.me() {
                row.condition = Arc::new(state.condition_of_self(node));
            }
            let history = state.histories.entry(node).or_default();
            let has_joined = cluster.standing(node) != Some(NodeStanding::Joining);
            let place = (has_joined, cluster.zone(node).cloned());
            table.is_growing |= history.placed_for(place, now) < config.rebalance_delay;
            let is_lost = |limit| history.is_lost(row.is_working(), limit, now);
            row.is_lost = config.rebuild_after.is_some_and(is_lost);
            row.is_avoided = history.is_avoided(|| self.boot(node), config.change_timeout, now);
        }
        table
    }

    /// Returns the facts about `node` that do not come from its reports.
    fn row(&self, cluster: &MetaState, node: u64) -> Row {
        let is_slow = || self.probes.upgrade().is_some_and(|it| it.is_slow(node));
        let has_left = cluster.standing(node).is_some() && !cluster.stays(node);
        Row {
            link: match reaches(&self.transport, node) {
                false => Link::Down,
                true if is_slow() => Link::Slow,
                true => Link::Up,
            },
            is_stopping: has_left || cluster.is_vacating(node) || cluster.operations.drains(node),
            ..Row::default()
        }
    }
}

impl State {
    fn condition_of_self(&self, me: u64) -> Condition {
        let report = self.reports.get(&me).and_then(|it| it.1.as_ref());
        let mut condition = report.map_or_else(Condition::default, |it| Condition::clone(&it.1));
        let unopened = self.unopened.iter().map(|&id| (id, Trouble::Failed));
        condition.troubles.extend(unopened);
        let operations = self.operations.iter();
        condition.operations = operations.map(|(&id, it)| (id, it.1.clone())).collect();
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
        lock(&self.peers.state)
            .operations
            .retain(|&id, (calls, _)| {
                *calls -= usize::from(id == self.id);
                *calls > 0
            });
    }
}
