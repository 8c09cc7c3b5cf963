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

use futures_util::future::{BoxFuture, join_all};
use quicraft_storage::DiskLevel;
use quicraft_transport::GroupId;
use quicraft_transport::internal::lock;
use tokio::sync::watch;
use tokio::time::Instant;

use self::assess::{Assessment, Assessor};
use self::confinement::{Missed, Situation, Verdict};
use self::gauges::HealthGauges;
use self::probe::Response;
use self::resources::Shortages;
use crate::data::config::ASK_TIMEOUT;
use crate::data::health::limits::{FORMATION_INTERVAL, PROBE_INTERVAL};
use crate::data::health::{DiskWatch, Health, LowDiskSpace, Reason, Vitals};
use crate::group::GroupSample;
use crate::node::directory::Directory;
use crate::node::local_groups::LocalGroups;
use crate::node::many::{Scan, scan_interval};
use crate::observation::clock::ClusterClock;
use crate::observation::peers::{Condition, Disk, Table, Trouble};
use crate::requests::control::{self, method};
use crate::requests::forward::link_problem;
use crate::{Event, FormationState, GroupName, MetaState, NodeAt, NodeStanding};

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
    /// The groups whose local replicas have no contact with a leader that has a quorum.
    pub(crate) without_quorum: watch::Sender<Vec<GroupName>>,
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

/// The results of earlier assessments that the next one depends on. See [`State`] for the fields.
#[derive(Clone, Copy)]
struct Previous {
    formed_at: Option<Instant>,
    was_ready: bool,
    has_served: bool,
    is_impaired: bool,
}

/// The reasons that an assessment collects before it locks the state.
struct Gathered {
    /// The reason why this node as a whole cannot serve.
    of_node: Option<Reason>,
    other_cluster: Option<Reason>,
    restored: Option<Reason>,
    awaited_link: Option<Reason>,
    of_snapshots: Vec<Reason>,
}

impl Monitor {
    pub(crate) fn new(directory: Directory, clock: Arc<ClusterClock>) -> Self {
        let me = directory.local.me();
        let grace = directory.local.config.health_grace;
        Self {
            directory,
            clock,
            me,
            started: Instant::now(),
            is_any_low: AtomicBool::new(false),
            is_almost_full: AtomicBool::new(false),
            bypassed: watch::Sender::default(),
            without_quorum: watch::Sender::default(),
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
        vitals.free_bytes = lock(&self.state)
            .disks
            .iter()
            .filter_map(DiskWatch::level)
            .map(|level| level.free)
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
            control::ask(transport, node, method::VITALS, &(), deadline)
                .await
                .ok()
        })
    }

    /// Probes `nodes` now, and returns the table afterwards. A node that has just died then counts
    /// as down, although its link has not timed out yet.
    pub(crate) async fn refresh(
        &self,
        nodes: impl IntoIterator<Item = u64>,
        deadline: Instant,
    ) -> Table {
        let local = self.local();
        let started = Instant::now();
        let deadline = deadline.min(started + ASK_TIMEOUT);
        let probe = async |peer| match probe::send(&local.transport, peer, deadline).await {
            Some(response) => self.record(peer, response),
            // If the deadline had already passed, the missing response is not the peer's fault.
            None if deadline <= started => {}
            None => local.peers.record_silence(peer),
        };
        let peers: BTreeSet<u64> = nodes.into_iter().filter(|&node| node != self.me).collect();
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
        let Some(&node) = voters.iter().flatten().find(|node| low.contains(node)) else {
            return Ok(());
        };

        let id = self
            .directory
            .find(group)
            .map_or(0, |client| client.id().get());
        if can_commit_without(&self.local().peers.table(), id, &voters, &low) {
            return Ok(());
        }
        Err(LowDiskSpace {
            group: group.clone(),
            node: NodeAt::of(&self.local().transport, node),
        })
    }

    /// While a disk is almost full, makes the local groups refuse entries if they can commit
    /// without this node. The other groups keep storing entries here, because they need this node
    /// to commit deletes. They refuse new data where it is proposed instead.
    fn spare_disk(&self) {
        let is_almost_full = lock(&self.state).disks.iter().any(is_almost_full);
        let was_almost_full = self.is_almost_full.swap(is_almost_full, Ordering::Relaxed);
        if !is_almost_full && !was_almost_full {
            return;
        }

        let low = self.low_on_space();
        let table = self.local().peers.table();
        let meta = self.directory.state().and_then(|state| state.meta.clone());
        let mut spared = Vec::new();
        for group in self.local().running() {
            // The meta group keeps storing entries, because it is small and is needed to replace or
            // remove this node.
            let is_meta = meta.as_ref() == Some(group.name());
            let voters = group.sample().voter_sets;
            let is_spared = is_almost_full
                && !is_meta
                && can_commit_without(&table, group.id().get(), &voters, &low);
            if let Ok(hosted) = self.local().hosted(group.name()) {
                hosted.client.origin.set_spared(is_spared);
            }
            if is_spared {
                spared.push(group.id().get());
            }
        }
        lock(&self.state).spared = spared;
    }

    /// Adds a disk. Returns `false` if the disk was already being watched.
    fn add_disk(&self, disk: &DiskWatch) -> bool {
        let mut state = lock(&self.state);
        if state.disks.iter().any(|known| known.is(disk)) {
            return false;
        }
        state.disks.push(disk.clone());
        true
    }

    fn record(&self, peer: u64, mut response: Response) {
        let disk = response.disk(peer);
        let condition = take(&mut response.condition);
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
        if !self.is_any_low.load(Ordering::Relaxed) {
            return BTreeSet::new();
        }
        lock(&self.state).low_on_space(self.me)
    }

    /// Returns this node's response to a probe, based on the latest assessment.
    pub(crate) fn peer_report(&self) -> PeerReport {
        let state = lock(&self.state);
        let led = state.groups.led.iter().map(|(&id, evidence)| {
            let age = u32::try_from(evidence.at.elapsed().as_millis()).unwrap_or(u32::MAX);
            (id, (age, evidence.committed))
        });
        // Only first-hand reports are forwarded, so that an outdated report cannot circulate.
        let mut low_on_space: Vec<u64> = state
            .assessor
            .responses
            .iter()
            .filter(|(peer, response)| response.low_on_space().contains(peer))
            .map(|(&peer, _)| peer)
            .collect();
        if state.is_low() {
            low_on_space.push(self.me);
        }
        PeerReport {
            led: led.collect(),
            low_on_space,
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
        let local = self.local();
        let table = &local.table;
        // Also sample the resting followers whose leader reports the group as awake, because a
        // follower whose Raft is stuck looks as if it were at rest.
        let awake = lock(&self.state).assessor.awake_elsewhere();
        let replicas = table.active_and(awake.into_iter().map(GroupId::new));
        let previous = lock(&self.state).previous();
        let cluster = self.directory.state();
        let is_exempt = self.exempt_groups(cluster.as_deref(), previous.has_served);
        let has_clients = |sample: &GroupSample| {
            !is_exempt(&sample.status.name) && !is_in_transit(cluster.as_deref(), self.me, sample)
        };
        let is_unpublished = |id| {
            cluster
                .as_ref()
                .is_some_and(|state| state.is_unpublished(id))
        };
        let samples: Vec<_> = replicas
            .into_iter()
            .filter(|replica| !is_unpublished(replica.id().get()))
            .map(|replica| replica.sample())
            .filter(|sample| sample.status.failure.is_some() || has_clients(sample))
            .filter(|sample| !sample.closing)
            .collect();
        debug_assert!(
            samples.is_sorted_by_key(|sample| &sample.status.name),
            "the lists of groups in a report must be sorted"
        );

        let disks = lock(&self.state).disks.clone();
        let counts = table.counts();
        let of_snapshots = snapshots::reasons(local, &disks);
        let (of_node, is_node_out) = self.reason_of_node(samples.len() + counts.resting);
        let awaited_link = match &cluster {
            Some(cluster) if !previous.has_served => self.awaited_link(cluster),
            _ => None,
        };
        let other_cluster = self
            .directory
            .cluster()
            .and_then(|progress| other_cluster::update(local, &progress));
        let is_out = is_node_out || other_cluster.is_some();
        let gathered = Gathered {
            of_node,
            other_cluster,
            restored: self.restored(),
            awaited_link,
            of_snapshots,
        };

        let interval = scan_interval(FORMATION_INTERVAL, counts.all);
        let formed_at = previous.formed_at.filter(|at| at.elapsed() < interval);
        // Stop at the first pending group if the node is unready and impaired. One pending group
        // that other nodes serve is enough to keep the node from becoming ready. A group that
        // cannot be opened must be reported in any case.
        let is_brief = !previous.was_ready && previous.is_impaired && !local.peers.has_unopened();
        let pending = if gathered.of_node.is_none() && formed_at.is_none() {
            pending_groups(&self.directory, &is_exempt, is_brief)
        } else {
            BTreeMap::new()
        };
        let knows_all_pending = !is_brief || pending.is_empty();
        let may_confine = gathered.of_node.is_none()
            && gathered.other_cluster.is_none()
            && gathered.awaited_link.is_none()
            && knows_all_pending;
        let is_formed = gathered.of_node.is_none() && pending.is_empty();

        let mut state = lock(&self.state);
        state.formed_at = if is_formed {
            Some(formed_at.unwrap_or_else(Instant::now))
        } else {
            None
        };
        state.current_until =
            Instant::now() + Scan::Status.pause(samples.len()).min(PROBE_INTERVAL);
        state.assessor.group_count = counts.all;
        let mut groups = state.assessor.assess(
            &samples,
            pending,
            previous.was_ready,
            |name| table.has_rested(name),
            Instant::now(),
        );
        groups.asleep += counts.resting_led;
        groups.to_probe.extend(local.probed_peers());

        let mut health = Health {
            reasons: self.list_reasons(&mut state, gathered, &groups, cluster.as_deref(), &disks),
            groups_without_leader: groups.without_leader.clone(),
            ..Health::default()
        };
        if let Some(cluster) = &cluster {
            self.confine(&mut state, cluster, &groups, &mut health);
            if !may_confine || is_stalled(&health) {
                health.is_confined = false;
            }
        }

        if *self.without_quorum.borrow() != groups.no_quorum {
            self.without_quorum.send_replace(groups.no_quorum.clone());
        }

        let disk = Disk::new(is_stalled(&health), state.is_low());
        let condition = state.condition(local, take(&mut groups.troubles), is_out);
        local.peers.record(self.me, disk, condition);
        state.publish(local, groups, &health);
        health
    }

    /// Returns the reason for a node that was restored, and still waits to catch up.
    fn restored(&self) -> Option<Reason> {
        let progress = self.directory.cluster()?;
        progress.restore.is_waiting().then_some(Reason::Restored)
    }

    /// Returns all reasons of a report, in the order in which they are shown.
    fn list_reasons(
        &self,
        state: &mut State,
        gathered: Gathered,
        groups: &Assessment,
        cluster: Option<&MetaState>,
        disks: &[DiskWatch],
    ) -> Vec<Reason> {
        let local = self.local();
        let mut reasons = Vec::new();
        for disk in &state.disks {
            reasons.extend(Reason::of_disk(disk, local.config.disk_deadline));
        }
        if let Some(failure) = local.transport.failed_task() {
            reasons.push(Reason::TaskFailed {
                failure: failure.clone(),
            });
        }

        match gathered.of_node {
            // Report nothing about the groups, because their state only results from this reason.
            Some(reason @ (Reason::Stopping | Reason::Excluded { .. })) => reasons.push(reason),
            of_node => {
                reasons.extend(gathered.other_cluster);
                reasons.extend(gathered.restored);
                reasons.extend(of_node);
                reasons.extend(state.reasons_of(groups, local, cluster));
                let is_starting = reasons
                    .iter()
                    .any(|reason| matches!(reason, Reason::Starting { .. }));
                if !is_starting {
                    reasons.extend(gathered.awaited_link);
                }
                reasons.extend(gathered.of_snapshots);
                reasons.extend(local.findings.reason());
                state.shortages.update_inodes(disks);
                reasons.extend(state.shortages.reasons());
                reasons.extend(state.wrong_address());
            }
        }

        reasons.extend(self.update_low_peers(state));
        reasons.extend(self.clock.reason());
        reasons
    }

    /// Returns a predicate that selects the groups that do not affect this node's health.
    ///
    /// A new group has no clients before it is bootstrapped. If its bootstrap node fails first, that
    /// must not take the other nodes out of service, or keep them out after a restart.
    fn exempt_groups(
        &self,
        cluster: Option<&MetaState>,
        has_served: bool,
    ) -> impl Fn(&GroupName) -> bool {
        let absent = match cluster {
            Some(cluster) if !has_served && cluster.groups.values().any(|group| !group.founded) => {
                let table = self.local().peers.table();
                let grace = self.local().config.health_grace;
                lock(&self.state)
                    .missed
                    .update(cluster, &table, grace, Instant::now())
            }
            _ => {
                // Missing nodes are not tracked in this case, so reset their grace periods.
                lock(&self.state).missed = Missed::default();
                BTreeSet::new()
            }
        };
        move |name| {
            let Some(group) = cluster.and_then(|cluster| cluster.groups.get(name)) else {
                return false;
            };
            let awaits_other_node = !group.founded && group.founder != self.me;
            awaits_other_node && (has_served || absent.contains(&group.founder))
        }
    }

    /// Returns the reason why this node as a whole cannot serve, if there is one, and whether that
    /// reason will last. `running` is the number of its groups.
    fn reason_of_node(&self, running: usize) -> (Option<Reason>, bool) {
        if self.local().table.is_stopping() {
            let is_out = true;
            return (Some(Reason::Stopping), is_out);
        }
        let progress = self.directory.cluster();
        let unserved = progress
            .as_ref()
            .and_then(|progress| progress.check_groups().err())
            .map(|error| Reason::Starting {
                detail: error.to_string(),
            });
        let is_out = unserved.is_some() || progress.is_some_and(|progress| !progress.is_running());
        (membership(&self.directory, running).or(unserved), is_out)
    }

    /// Records in `health` how far the trouble of `groups` affects the whole node.
    fn confine(
        &self,
        state: &mut State,
        cluster: &MetaState,
        groups: &Assessment,
        health: &mut Health,
    ) {
        state.failed_at_start = groups
            .failed
            .keys()
            .filter(|&name| !state.has_served || state.failed_at_start.contains(name))
            .cloned()
            .collect();

        let mut verdict = Verdict::default();
        if !health.is_ready() {
            let table = self.local().peers.table();
            let barred = self.local().findings.barred();
            let outvoted: Vec<_> = cluster
                .groups
                .iter()
                .filter(|(_, group)| barred.contains(&group.id))
                .map(|(name, _)| name.clone())
                .collect();
            let situation = Situation {
                me: self.me,
                cluster,
                table: &table,
                groups,
                outvoted: &outvoted,
                has_served: state.has_served,
            };
            health.is_restart_futile = groups.failed.keys().all(|name| {
                state.failed_at_start.contains(name) || situation.has_failed_elsewhere(name)
            });
            verdict = situation.verdict();
        }

        state.is_impaired = verdict.is_impaired;
        health.is_confined = verdict.is_confined;
        if *self.bypassed.borrow() != verdict.bypassed {
            self.bypassed.send_replace(verdict.bypassed);
        }
    }

    /// Records whether any node is low on space, and returns the reason that names such peers.
    fn update_low_peers(&self, state: &State) -> Option<Reason> {
        let low = state.low_on_space(self.me);
        self.is_any_low.store(!low.is_empty(), Ordering::Relaxed);
        let nodes: Vec<_> = low.into_iter().filter(|&node| node != self.me).collect();
        if nodes.is_empty() {
            return None;
        }
        Some(Reason::PeersLowOnSpace { nodes })
    }
}

impl State {
    const fn previous(&self) -> Previous {
        Previous {
            formed_at: self.formed_at,
            was_ready: self.was_ready,
            has_served: self.has_served,
            is_impaired: self.is_impaired,
        }
    }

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
        let mut add_trouble = |id: u64, trouble: Trouble| {
            let worst = troubles.entry(id).or_insert(trouble);
            *worst = trouble.max(*worst);
        };
        for id in local.findings.barred() {
            add_trouble(id, Trouble::Outvoted);
        }
        for &id in &self.spared {
            add_trouble(id, Trouble::Full);
        }

        // The room is measured from the level at which a disk that is low accepts writes again.
        let is_low = true;
        let signed = |bytes| i64::try_from(bytes).unwrap_or(i64::MAX);
        let room = self
            .disks
            .iter()
            .filter_map(DiskWatch::level)
            .map(|level| signed(level.free) - signed(level.needed(is_low)))
            .min();
        Condition {
            is_out,
            room,
            troubles,
            is_impaired: self.is_impaired,
            copies: self.disks.iter().flat_map(DiskWatch::copies).collect(),
            ..Condition::default()
        }
    }

    fn low_on_space(&self, me: u64) -> BTreeSet<u64> {
        let mut low: BTreeSet<u64> = self
            .assessor
            .responses
            .values()
            .flat_map(Response::low_on_space)
            .copied()
            .filter(|&node| node != me)
            .collect();
        if self.is_low() {
            low.insert(me);
        }
        low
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
        let mut reasons = Vec::new();

        let (contradicted, failed): (Vec<_>, Vec<_>) =
            groups.failed.keys().cloned().partition(|name| {
                local
                    .hosted(name)
                    .is_ok_and(|hosted| hosted.client.origin.is_contradicted())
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
            let cause = |node: u64| {
                // A node that responds is unavailable only if its disk is stalled.
                if self.assessor.responses.contains_key(&node) {
                    "its disk is stalled".to_owned()
                } else {
                    link_problem(&local.transport, node)
                }
            };
            reasons.push(Reason::NoQuorum {
                groups: groups.no_quorum.clone(),
                unavailable: groups
                    .unavailable
                    .iter()
                    .map(|&node| (node, cause(node)))
                    .collect(),
            });
        }
        if !groups.catching_up.is_empty() {
            reasons.push(Reason::CatchingUp {
                groups: groups.catching_up.clone(),
            });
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
            reasons.push(Reason::Starting {
                detail: format!("group {group}: {cause}"),
            });
        }
        reasons
    }

    /// Stores a new report, and reflects it in the gauges, the events and the errors of requests.
    fn publish(&mut self, local: &LocalGroups, groups: Assessment, health: &Health) {
        self.gauges.set(health, groups.asleep);
        // Request errors quote only the concerns, which exclude `Reason::Starting`. That reason
        // itself quotes the errors of this node's requests.
        local.concerns.set(health.concerns().cloned().collect());

        let kinds = health.concerns().map(Reason::kind);
        let previous_kinds = self.health.concerns().map(Reason::kind);
        let is_stopping = health.reasons.contains(&Reason::Stopping);
        if kinds.ne(previous_kinds) && !is_stopping {
            local.raise(Event::HealthChanged {
                reasons: health.concerns().cloned().collect(),
            });
        }

        self.was_ready = health.is_ready();
        if self.was_ready {
            self.has_served = true;
        }
        self.groups = groups;
        self.health = health.clone();
    }
}

/// Returns whether the group with the ID `id` can commit without the nodes that are `low` on space.
fn can_commit_without(
    table: &Table,
    id: u64,
    voters: &[BTreeSet<u64>],
    low: &BTreeSet<u64>,
) -> bool {
    voters.iter().all(|set| {
        table
            .verdict(id, set.iter().copied())
            .can_commit_without(&|node| low.contains(&node))
    })
}

/// Returns whether less than half of the reserve is left. Until then, a node that is low on space
/// keeps storing entries, because they may be the deletes that free its disk.
fn is_almost_full(disk: &DiskWatch) -> bool {
    disk.level().is_some_and(DiskLevel::is_almost_full)
}

/// Returns whether rebalancing is moving the replica in `sample` to the node `me`, or has moved it
/// away. No client depends on such a replica, so it must not take the node out of service.
fn is_in_transit(state: Option<&MetaState>, me: u64, sample: &GroupSample) -> bool {
    let Some(state) = state else {
        return false;
    };
    let name = &sample.status.name;
    let is_leader = sample.followers.is_some();
    !is_leader
        && state.replication_factor(name).is_some()
        && state.holders(name).all(|holder| holder != me)
}

fn is_stalled(health: &Health) -> bool {
    health
        .reasons
        .iter()
        .any(|reason| matches!(reason, Reason::DiskStalled { .. }))
}

/// Returns the reason why this node as a whole cannot serve, if there is one. `running` is the number
/// of its groups.
fn membership(directory: &Directory, running: usize) -> Option<Reason> {
    let starting = |detail: String| Reason::Starting { detail };
    let excluded = |detail: String| Reason::Excluded { detail };
    let Some(cluster) = directory.cluster() else {
        if running > 0 {
            return None;
        }
        return Some(starting("no group is running".to_owned()));
    };
    let me = directory.local.me();
    let state = cluster.meta.state();
    match (cluster.node_state(&state, me), state.standing(me)) {
        (FormationState::Failed(cause), _) => Some(excluded(cause)),
        (_, Some(NodeStanding::Removed)) => Some(excluded("it was removed".to_owned())),
        (_, Some(NodeStanding::Leaving)) => Some(excluded("it is being removed".to_owned())),
        (FormationState::Pending(cause), _) => {
            let mut parts = vec![cause];
            for (node, reason) in cluster.awaited_peers() {
                parts.push(format!("node {node}: {reason}"));
            }
            Some(starting(parts.join("; ")))
        }
        (FormationState::Done, _) => None,
    }
}

/// Returns the groups whose formation is incomplete and that are not exempt, each with the cause.
/// If `is_brief` is set, returns only the first such group.
fn pending_groups(
    directory: &Directory,
    is_exempt: impl Fn(&GroupName) -> bool,
    is_brief: bool,
) -> BTreeMap<GroupName, String> {
    let Some(cluster) = directory.cluster() else {
        return BTreeMap::new();
    };
    let state = cluster.meta.state();
    let mut pending = BTreeMap::new();
    for (name, formation) in cluster.group_states(&state) {
        if is_exempt(name) {
            continue;
        }
        if let FormationState::Pending(cause) | FormationState::Failed(cause) = formation {
            pending.insert(name.clone(), cause);
            if is_brief {
                break;
            }
        }
    }
    pending
}
