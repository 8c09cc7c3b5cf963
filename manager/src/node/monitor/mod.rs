//! Builds the health report from the manager's groups, cluster and disks, and publishes it.

mod assess;
mod confinement;
mod gauges;
mod links;
pub(crate) mod other_cluster;
mod probe;
mod process;
mod quorum;
mod resources;
mod snapshots;
mod tasks;

use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use futures_util::future::{BoxFuture, join_all};
use quicraft_storage::DiskLevel;
use quicraft_transport::GroupId;
use tokio::sync::watch;
use tokio::time::Instant;

use self::assess::{Assessment, Assessor};
use self::confinement::{Missed, Situation, Verdict};
use self::gauges::HealthGauges;
use self::probe::Response;
use self::resources::Shortages;
use crate::data::health::limits::{FORMATION_INTERVAL, PROBE_INTERVAL};
use crate::data::health::{DiskWatch, Health, LowDiskSpace, Reason, Vitals};
use crate::lock::lock;
use crate::node::directory::Directory;
use crate::node::local_groups::LocalGroups;
use crate::node::many::{Scan, scan_interval};
use crate::observation::clock::ClusterClock;
use crate::observation::compare::Doubt;
use crate::observation::peers::{Condition, Disk, Table, Trouble};
use crate::requests::control::{self, method};
use crate::requests::forward::link_problem;
use crate::{Event, FormationState, GroupName, GroupSample, MetaState, NodeAt, NodeStanding};

pub(crate) use self::probe::PeerReport;
pub(crate) use self::resources::measure_process;
pub(crate) use self::tasks::{monitor_health, watch_disk};

/// The health state of one node.
pub(crate) struct Monitor {
    directory: Directory,
    clock: Arc<ClusterClock>,
    me: u64,
    started: Instant,
    /// Whether any node is low on space, so that writes need no lock while none is.
    is_any_low: AtomicBool,
    /// Whether one of this node's disks was almost full at the last call to `spare_disk`.
    is_almost_full: AtomicBool,
    /// The groups whose local replicas cannot serve, although another replica can.
    pub(crate) bypassed: watch::Sender<BTreeSet<GroupName>>,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    assessor: Assessor,
    disks: Vec<DiskWatch>,
    /// The IDs of the groups that store no entries here, because a disk is almost full.
    spared: Vec<u64>,
    gauges: HealthGauges,
    /// The latest assessment and report. Both are empty at first.
    groups: Assessment,
    health: Health,
    was_ready: bool,
    /// Whether any report since the start has been ready.
    has_served: bool,
    /// Whether the latest assessment found trouble in a group that other nodes serve.
    is_impaired: bool,
    /// The groups that had failed before the node was first ready.
    failed_at_start: BTreeSet<GroupName>,
    /// The time until which callers get `health` instead of a new report.
    current_until: Instant,
    /// When this node and all its groups were last found to be formed, unless a later check failed.
    formed_at: Option<Instant>,
    missed: Missed,
    shortages: Shortages,
    /// The problem with each member that cannot be dialled at its recorded address.
    wrong_addresses: BTreeMap<u64, String>,
}

impl Monitor {
    pub(crate) fn new(directory: Directory, clock: Arc<ClusterClock>) -> Self {
        let (me, grace) = (directory.local.me(), directory.local.config.health_grace);
        Self {
            directory,
            clock,
            me,
            started: Instant::now(),
            is_any_low: AtomicBool::new(false),
            is_almost_full: AtomicBool::new(false),
            bypassed: watch::Sender::default(),
            state: Mutex::new(State {
                assessor: Assessor::new(me, grace),
                disks: Vec::new(),
                spared: Vec::new(),
                gauges: HealthGauges::new(),
                groups: Assessment::default(),
                health: Health::default(),
                was_ready: false,
                has_served: false,
                is_impaired: true,
                failed_at_start: BTreeSet::new(),
                current_until: Instant::now(),
                missed: Missed::default(),
                formed_at: None,
                shortages: Shortages::default(),
                wrong_addresses: BTreeMap::new(),
            }),
        }
    }

    fn local(&self) -> &LocalGroups {
        &self.directory.local
    }

    /// Returns the reasons in the health report of `node` that need an operator's attention.
    pub(crate) async fn concerns_of(&self, node: u64, deadline: Instant) -> Option<Vec<String>> {
        if node == self.local().me() {
            return Some(self.assess().concerns().map(Reason::to_string).collect());
        }
        let response = probe::send(&self.local().transport, node, deadline).await?;
        Some(response.report?.concerns)
    }

    /// Returns this node's vitals, apart from the size of its data.
    pub(crate) fn vitals(&self) -> Vitals {
        let mut vitals = Vitals::new(&self.assess(), &self.local().transport);
        let disks = &lock(&self.state).disks;
        vitals.free_bytes = disks
            .iter()
            .filter_map(DiskWatch::level)
            .map(|it| it.free)
            .min();
        vitals
    }

    /// Returns the vitals of `node` if it responds by `deadline`.
    pub(crate) fn vitals_of(&self, node: u64, deadline: Instant) -> BoxFuture<'_, Option<Vitals>> {
        Box::pin(async move {
            let transport = &self.local().transport;
            if node == self.me {
                return Some(self.vitals());
            }
            if control::is_outdated(transport, node) {
                return self
                    .concerns_of(node, deadline)
                    .await
                    .map(Vitals::from_text);
            }
            let reply = control::call(transport, node, method::VITALS, Bytes::new(), deadline);
            Vitals::decode(&reply.await.ok()?)
        })
    }

    /// Probes `nodes` now, and returns the table afterwards. A node that has just died then counts
    /// as down, although its link has not timed out yet.
    pub(crate) async fn refresh(
        &self,
        nodes: impl IntoIterator<Item = u64>,
        deadline: Instant,
    ) -> Table {
        let (local, peers, started) = (self.local(), nodes.into_iter(), Instant::now());
        let deadline = deadline.min(started + local.config.ask_timeout);
        let probe = async |peer| match probe::send(&local.transport, peer, deadline).await {
            Some(response) => self.record(peer, response),
            // A probe that had no time says nothing about the peer.
            None if deadline <= started => {}
            None => local.peers.record_silence(peer),
        };
        let peers = BTreeSet::from_iter(peers.filter(|&it| it != self.me));
        join_all(peers.into_iter().map(probe)).await;
        local.peers.table()
    }

    /// Checks that `group` can commit without the voters that are known to be low on disk space.
    pub(crate) fn check_space(&self, group: &GroupName) -> Result<(), LowDiskSpace> {
        let low = self.low_on_space();
        if low.is_empty() {
            return Ok(());
        }
        let voters = self.directory.voters_of(group);
        let can_commit = || {
            let id = self.directory.find(group).map_or(0, |it| it.id().get());
            can_commit_without(&self.local().peers.table(), id, &voters, &low)
        };
        match voters.iter().flatten().find(|node| low.contains(node)) {
            Some(&node) if !can_commit() => Err(LowDiskSpace {
                group: group.clone(),
                node: NodeAt::of(&self.local().transport, node),
            }),
            _ => Ok(()),
        }
    }

    /// While a disk is almost full, makes the local groups refuse entries if they can commit without
    /// this node. The other groups refuse new data at its source, and need this node to commit
    /// deletes.
    fn spare_disk(&self) {
        let is_almost_full = lock(&self.state).disks.iter().any(is_almost_full);
        let was_almost_full = self.is_almost_full.swap(is_almost_full, Ordering::Relaxed);
        if !is_almost_full && !was_almost_full {
            return;
        }
        let (low, table) = (self.low_on_space(), self.local().peers.table());
        let meta = self.directory.state().and_then(|state| state.meta.clone());
        let mut groups = self.local().running();
        groups.retain(|group| {
            // The meta group is small, and the node needs it to be replaced or removed.
            let is_meta = meta.as_ref() == Some(group.name());
            let voters = group.sample().voter_sets;
            let is_spared = is_almost_full
                && !is_meta
                && can_commit_without(&table, group.id().get(), &voters, &low);
            if let Ok((_, client)) = self.local().hosted(group.name()) {
                client.origin.set_spared(is_spared);
            }
            is_spared
        });
        lock(&self.state).spared = groups.iter().map(|it| it.id().get()).collect();
    }

    /// Adds a disk. Returns `false` if the disk was already being watched.
    fn add_disk(&self, disk: &DiskWatch) -> bool {
        let disks = &mut lock(&self.state).disks;
        let is_new = !disks.iter().any(|known| known.is(disk));
        disks.extend(is_new.then(|| disk.clone()));
        is_new
    }

    fn record(&self, peer: u64, mut response: Response) {
        let (disk, condition) = (response.disk(peer), take(&mut response.condition));
        self.local().peers.record(peer, disk, condition);
        let mut state = lock(&self.state);
        if !response.low_on_space().is_empty() {
            self.is_any_low.store(true, Ordering::Relaxed);
        }
        state.assessor.responses.insert(peer, response);
    }

    /// Records the members that cannot be dialled at their recorded addresses, each with the details.
    pub(crate) fn set_wrong_addresses(&self, problems: BTreeMap<u64, String>) {
        lock(&self.state).wrong_addresses = problems;
    }

    pub(crate) fn set_memory_limit(&self, bytes: u64) {
        lock(&self.state).shortages.memory_limit = Some(bytes);
    }

    fn peers_to_probe(&self) -> BTreeSet<u64> {
        lock(&self.state).groups.to_probe.clone()
    }

    /// Returns the nodes that are known to be low on disk space.
    pub(crate) fn low_on_space(&self) -> BTreeSet<u64> {
        match self.is_any_low.load(Ordering::Relaxed) {
            true => lock(&self.state).low_on_space(self.me),
            false => BTreeSet::new(),
        }
    }

    /// Returns this node's response to a probe, based on the latest assessment.
    pub(crate) fn peer_report(&self) -> PeerReport {
        let state = lock(&self.state);
        let led = state.groups.led.iter().map(|(&id, evidence)| {
            let age = u32::try_from(evidence.at.elapsed().as_millis()).unwrap_or(u32::MAX);
            (id, (age, evidence.committed))
        });
        // Only first-hand reports are forwarded, so that an outdated report cannot circulate.
        let responses = state.assessor.responses.iter();
        let low = responses.filter(|(peer, it)| it.low_on_space().contains(peer));
        let own = state.is_low().then_some(self.me);
        PeerReport {
            led: led.collect(),
            low_on_space: low.map(|(&peer, _)| peer).chain(own).collect(),
            is_stalled: is_stalled(&state.health),
            concerns: state.health.concerns().map(Reason::to_string).collect(),
        }
    }

    /// Returns a current report. A report that had to sample many groups is reused for a moment,
    /// so that frequent callers cannot slow down a node that is already busy.
    pub(crate) fn health(&self) -> Health {
        let is_stopping = self.local().table.is_stopping();
        let state = lock(&self.state);
        if Instant::now() < state.current_until && !is_stopping {
            return state.health.clone();
        }
        drop(state);
        self.assess()
    }

    /// Builds a new report, and updates the gauges and the log from it.
    fn assess(&self) -> Health {
        let (local, table) = (self.local(), &self.local().table);
        // A follower whose Raft is stuck seems to be at rest. Only its leader knows better.
        let awake = lock(&self.state).assessor.awake_elsewhere();
        let groups = table.active_and(awake.into_iter().map(GroupId::new));
        let (formed_at, was_ready, has_served, was_impaired) = {
            let it = lock(&self.state);
            (it.formed_at, it.was_ready, it.has_served, it.is_impaired)
        };
        let cluster = self.directory.state();
        let is_exempt = self.exempt_groups(cluster.as_deref(), has_served);
        let has_clients = |it: &GroupSample| {
            !is_exempt(&it.status.name) && !is_in_transit(cluster.as_deref(), self.me, it)
        };
        let samples = groups.into_iter().map(|group| group.sample());
        let samples = samples.filter(|it| it.status.failure.is_some() || has_clients(it));
        let samples: Vec<_> = samples.filter(|sample| !sample.closing).collect();
        let disks = lock(&self.state).disks.clone();
        let (counts, of_snapshots) = (table.counts(), snapshots::reasons(local, &disks));
        let (of_node, is_out) = self.reason_of_node(samples.len() + counts.resting);
        let awaited_link = cluster.as_deref().filter(|_| !has_served);
        let awaited_link = awaited_link.and_then(|cluster| self.awaited_link(cluster));
        let progress = self.directory.cluster();
        let other_cluster = progress.and_then(|progress| other_cluster::update(local, &progress));
        let is_out = is_out || other_cluster.is_some();
        let restored = self
            .directory
            .cluster()
            .filter(|progress| progress.restore.is_waiting());
        let restored = restored.map(|_| Reason::Restored);
        let interval = scan_interval(FORMATION_INTERVAL, counts.all);
        let formed_at = formed_at.filter(|at| at.elapsed() < interval);
        // One pending group that other nodes serve is enough to keep the node from becoming ready.
        let is_brief = !was_ready && was_impaired;
        let pending = match (&of_node, formed_at) {
            (None, None) => pending_groups(&self.directory, &is_exempt, is_brief),
            _ => BTreeMap::new(),
        };
        let is_whole = of_node.is_none()
            && other_cluster.is_none()
            && awaited_link.is_none()
            && (!is_brief || pending.is_empty());
        let mut state = lock(&self.state);
        let is_formed = of_node.is_none() && pending.is_empty();
        state.formed_at = is_formed.then(|| formed_at.unwrap_or_else(Instant::now));
        state.current_until =
            Instant::now() + Scan::Status.pause(samples.len()).min(PROBE_INTERVAL);
        let has_rested = |name: &GroupName| table.has_rested(name);
        let assessor = &mut state.assessor;
        assessor.group_count = counts.all;
        let mut groups = assessor.assess(&samples, pending, was_ready, has_rested, Instant::now());
        groups.asleep += counts.resting_led;
        groups.to_probe.extend(local.probed_peers());

        let deadline = local.config.disk_deadline;
        let of_disk = |disk| Reason::of_disk(disk, deadline);
        let mut reasons: Vec<_> = state.disks.iter().flat_map(of_disk).collect();
        let failure = local.transport.failed_task().cloned();
        reasons.extend(failure.map(|failure| Reason::TaskFailed { failure }));
        match of_node {
            // The state of the groups is only a consequence of these reasons.
            Some(reason @ (Reason::Stopping | Reason::Excluded { .. })) => reasons.push(reason),
            of_node => {
                reasons.extend(other_cluster.into_iter().chain(restored).chain(of_node));
                reasons.extend(state.reasons_of(&groups, local, cluster.as_deref()));
                let is_starting = reasons
                    .iter()
                    .any(|reason| matches!(reason, Reason::Starting { .. }));
                reasons.extend(awaited_link.filter(|_| !is_starting));
                reasons.extend(of_snapshots.chain(local.findings.reason()));
                state.shortages.update_inodes(&disks);
                reasons.extend(state.shortages.reasons().chain(state.wrong_address()));
            }
        }
        reasons.extend(self.update_low_peers(&state));
        reasons.extend(self.clock.reason());

        let mut health = Health {
            reasons,
            groups_without_leader: groups.without_leader.clone(),
            ..Health::default()
        };
        if let Some(cluster) = &cluster {
            self.confine(&mut state, cluster, &groups, &mut health);
            health.is_confined &= is_whole && !is_stalled(&health);
        }
        let disk = Disk::new(is_stalled(&health), state.is_low());
        let condition = state.condition(local, take(&mut groups.troubles), is_out);
        local.peers.record(self.me, disk, condition);
        state.publish(local, groups, &health);
        health
    }

    /// Returns a test for the groups that do not affect this node's health.
    ///
    /// A new group has no clients before it is bootstrapped. If its bootstrap node fails first, that
    /// must not take the other nodes out of service, or keep them out after a restart.
    fn exempt_groups(
        &self,
        cluster: Option<&MetaState>,
        has_served: bool,
    ) -> impl Fn(&GroupName) -> bool {
        let has_new = |cluster: &&MetaState| cluster.groups.values().any(|it| !it.founded);
        let absent = match cluster.filter(|_| !has_served).filter(has_new) {
            Some(cluster) => {
                let (table, grace) = (self.local().peers.table(), self.local().config.health_grace);
                let missed = &mut lock(&self.state).missed;
                missed.update(cluster, &table, grace, Instant::now())
            }
            None => {
                // Nodes are not watched meanwhile, so their grace period must start again.
                lock(&self.state).missed = Missed::default();
                BTreeSet::new()
            }
        };
        move |name| {
            let group = cluster.and_then(|it| it.groups.get(name));
            let new = group.filter(|it| !it.founded && it.founder != self.me);
            new.is_some_and(|it| has_served || absent.contains(&it.founder))
        }
    }

    /// Returns the reason why this node as a whole cannot serve, if there is one, and whether that
    /// reason will last. `running` is the number of its groups.
    fn reason_of_node(&self, running: usize) -> (Option<Reason>, bool) {
        if self.local().table.is_stopping() {
            return (Some(Reason::Stopping), true);
        }
        let progress = self.directory.cluster();
        let misfit = progress.as_ref().and_then(|it| it.misfit());
        let is_out = misfit.is_some() || progress.is_some_and(|it| !it.is_running());
        let misfit = misfit.map(|detail| Reason::Starting { detail });
        (membership(&self.directory, running).or(misfit), is_out)
    }

    /// Records in `health` how far the trouble of `groups` affects the whole node.
    fn confine(
        &self,
        state: &mut State,
        cluster: &MetaState,
        groups: &Assessment,
        health: &mut Health,
    ) {
        let mut verdict = Verdict::default();
        let is_old = |name: &GroupName| !state.has_served || state.failed_at_start.contains(name);
        state.failed_at_start = groups
            .failed
            .keys()
            .filter(|it| is_old(it))
            .cloned()
            .collect();
        if !health.is_ready() {
            let (me, table) = (self.me, &self.local().peers.table());
            let outvoted = cluster
                .groups
                .iter()
                .filter(|(_, group)| table.is_outvoted(me, group.id));
            let (outvoted, has_served) = (
                &Vec::from_iter(outvoted.map(|it| it.0.clone())),
                state.has_served,
            );
            let situation = Situation {
                me,
                cluster,
                table,
                groups,
                outvoted,
                has_served,
            };
            let recurs =
                |it| state.failed_at_start.contains(it) || situation.has_failed_elsewhere(it);
            health.is_restart_futile = groups.failed.keys().all(recurs);
            verdict = situation.verdict();
        }
        (state.is_impaired, health.is_confined) = (verdict.is_impaired, verdict.is_confined);
        if *self.bypassed.borrow() != verdict.bypassed {
            self.bypassed.send_replace(verdict.bypassed);
        }
    }

    /// Records whether any node is low on space, and returns the reason that names such peers.
    fn update_low_peers(&self, state: &State) -> Option<Reason> {
        let low = state.low_on_space(self.me);
        self.is_any_low.store(!low.is_empty(), Ordering::Relaxed);
        let nodes: Vec<_> = low.into_iter().filter(|&it| it != self.me).collect();
        (!nodes.is_empty()).then_some(Reason::PeersLowOnSpace { nodes })
    }
}

impl State {
    fn is_low(&self) -> bool {
        self.disks.iter().any(DiskWatch::is_low)
    }

    /// Returns this node's condition, given the `troubles` that the samples of its groups show.
    fn condition(
        &self,
        local: &LocalGroups,
        mut troubles: BTreeMap<u64, Trouble>,
        is_out: bool,
    ) -> Condition {
        let outvoted = local
            .findings
            .own_doubts()
            .into_iter()
            .filter(|&(_, doubt)| doubt == Doubt::Outvoted)
            .map(|(id, _)| (id, Trouble::Outvoted));
        for (id, trouble) in outvoted.chain(self.spared.iter().map(|&id| (id, Trouble::Full))) {
            let worst = troubles.entry(id).or_insert(trouble);
            *worst = trouble.max(*worst);
        }
        let levels = self.disks.iter().filter_map(DiskWatch::level);
        let signed = |bytes| i64::try_from(bytes).unwrap_or(i64::MAX);
        Condition {
            is_out,
            room: levels
                .map(|it| signed(it.free) - signed(it.needed(true)))
                .min(),
            troubles,
            is_impaired: self.is_impaired,
            copies: self.disks.iter().flat_map(DiskWatch::copies).collect(),
            ..Condition::default()
        }
    }

    fn low_on_space(&self, me: u64) -> BTreeSet<u64> {
        let reported = self.assessor.responses.values();
        let reported = reported.flat_map(Response::low_on_space).copied();
        let peers = reported.filter(|&node| node != me);
        peers.chain(self.is_low().then_some(me)).collect()
    }

    fn wrong_address(&self) -> Option<Reason> {
        Some(Reason::WrongAddress {
            detail: self.wrong_addresses.values().next()?.clone(),
            nodes: self.wrong_addresses.keys().copied().collect(),
        })
    }

    fn reasons_of(
        &self,
        groups: &Assessment,
        local: &LocalGroups,
        cluster: Option<&MetaState>,
    ) -> Vec<Reason> {
        let transport = &local.transport;
        let mut reasons = Vec::new();
        let (contradicted, failed): (Vec<_>, Vec<_>) =
            groups.failed.keys().cloned().partition(|name| {
                let hosted = local.hosted(name);
                hosted.is_ok_and(|(_, client)| client.origin.is_contradicted())
            });
        if !contradicted.is_empty() {
            reasons.push(Reason::Contradicted {
                groups: contradicted,
            });
        }
        if let Some(error) = failed.first().and_then(|name| groups.failed.get(name)) {
            reasons.push(Reason::GroupFailed {
                groups: failed,
                error: error.clone(),
            });
        }
        if !groups.no_quorum.is_empty() {
            let cause = |&node: &u64| match self.assessor.responses.contains_key(&node) {
                true => (node, "its disk is stalled".to_owned()),
                false => (node, link_problem(transport, node)),
            };
            reasons.push(Reason::NoQuorum {
                groups: groups.no_quorum.clone(),
                unavailable: groups.unavailable.iter().map(cause).collect(),
            });
        }
        if !groups.catching_up.is_empty() {
            let groups = groups.catching_up.clone();
            reasons.push(Reason::CatchingUp { groups });
        }
        let (unopened, starting): (Vec<_>, Vec<_>) =
            groups.starting.iter().partition(|(name, _)| {
                let record = cluster.and_then(|cluster| cluster.groups.get(name));
                record.is_some_and(|record| local.peers.has_failed_to_open(record.id))
            });
        if let Some(&(_, error)) = unopened.first() {
            reasons.push(Reason::CannotOpen {
                groups: unopened.iter().map(|&(name, _)| name.clone()).collect(),
                error: error.clone(),
            });
        }
        if let Some((group, cause)) = starting.first() {
            let detail = format!("group {group}: {cause}");
            reasons.push(Reason::Starting { detail });
        }
        reasons
    }

    /// Stores a new report, and reflects it in the gauges, the events and the errors of requests.
    fn publish(&mut self, local: &LocalGroups, groups: Assessment, health: &Health) {
        self.gauges.set(health, groups.asleep);
        // A node that is starting quotes the errors of its own requests, so those must not quote it.
        local.concerns.set(health.concerns().cloned().collect());
        let labels = |health: &Health| health.concerns().map(Reason::label).collect::<Vec<_>>();
        let is_stopping = health.reasons.contains(&Reason::Stopping);
        if labels(health) != labels(&self.health) && !is_stopping {
            let reasons = health.concerns().cloned().collect();
            local.raise(Event::HealthChanged { reasons });
        }
        self.was_ready = health.is_ready();
        self.has_served |= self.was_ready;
        (self.groups, self.health) = (groups, health.clone());
    }
}

/// Returns whether the group with the ID `id` can commit without the nodes that are `low` on space.
fn can_commit_without(
    table: &Table,
    id: u64,
    voters: &[BTreeSet<u64>],
    low: &BTreeSet<u64>,
) -> bool {
    let mut verdicts = voters.iter().map(|it| table.judge(id, it.iter().copied()));
    verdicts.all(|it| it.can_commit_without(&|node| low.contains(&node)))
}

/// Returns whether less than half of the reserve is left. Until then, a node that is low on space
/// keeps storing entries, because they may be the deletes that free its disk.
fn is_almost_full(disk: &DiskWatch) -> bool {
    disk.level().is_some_and(DiskLevel::is_almost_full)
}

/// Returns whether rebalancing is moving the replica in `sample` to the node `me`, or has moved it
/// away. No client depends on such a replica, so it must not take the node out of service.
fn is_in_transit(state: Option<&MetaState>, me: u64, sample: &GroupSample) -> bool {
    let (name, is_leader) = (&sample.status.name, sample.followers.is_some());
    let state = state.filter(|state| state.replication_factor(name).is_some());
    !is_leader && state.is_some_and(|state| state.holders(name).all(|it| it != me))
}

fn is_stalled(health: &Health) -> bool {
    let mut reasons = health.reasons.iter();
    reasons.any(|reason| matches!(reason, Reason::DiskStalled { .. }))
}

/// Returns the reason why this node as a whole cannot serve, if there is one. `running` is the number
/// of its groups.
fn membership(directory: &Directory, running: usize) -> Option<Reason> {
    let starting = |detail: String| Reason::Starting { detail };
    let excluded = |detail: String| Reason::Excluded { detail };
    let Some(cluster) = directory.cluster() else {
        return (running == 0).then(|| starting("no group is running".to_owned()));
    };
    let (me, state) = (directory.local.me(), cluster.meta.state());
    match (cluster.node_state(&state, me), state.standing(me)) {
        (FormationState::Failed(cause), _) => Some(excluded(cause)),
        (_, Some(NodeStanding::Removed)) => Some(excluded("it was removed".to_owned())),
        (_, Some(NodeStanding::Leaving)) => Some(excluded("it is being removed".to_owned())),
        (FormationState::Pending(cause), _) => {
            let peers = cluster.awaited_peers().into_iter();
            let peers = peers.map(|(node, why)| format!("; node {node}: {why}"));
            Some(starting(peers.fold(cause, |all, peer| all + &peer)))
        }
        (FormationState::Done, _) => None,
    }
}

/// Returns the groups whose formation is incomplete and that are not exempt, each with the cause.
/// Returns only the first one if the search `is_brief`.
fn pending_groups(
    directory: &Directory,
    is_exempt: impl Fn(&GroupName) -> bool,
    is_brief: bool,
) -> BTreeMap<GroupName, String> {
    let Some(cluster) = directory.cluster() else {
        return BTreeMap::new();
    };
    let state = cluster.meta.state();
    let groups = cluster
        .group_states(&state)
        .filter(|(name, _)| !is_exempt(name));
    let pending = groups.filter_map(|(name, state)| match state {
        FormationState::Done => None,
        FormationState::Pending(cause) | FormationState::Failed(cause) => {
            Some((name.clone(), cause))
        }
    });
    pending
        .take(if is_brief { 1 } else { usize::MAX })
        .collect()
}
