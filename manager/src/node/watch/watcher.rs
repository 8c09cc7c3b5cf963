//! Samples a manager's groups, links and cluster, and feeds the results into events, metrics and
//! reports.

use std::collections::BTreeMap;
use std::ptr::addr_eq;
use std::slice::from_ref;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, Weak};
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::{BoxStream, FuturesUnordered, SelectAll};
use futures_util::{FutureExt as _, StreamExt as _};
use quicraft_transport::TransportHandle;
use quicraft_transport::internal::lock;
use quicraft_transport::internal::task::OwnedTask;
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, interval};

use super::FormationReport;
use super::event::{Event, Events};
use super::formation::{FormationStage, FormationTrack};
use super::gauges::{GroupGauges, NodeGauges};
use super::group_track::{GroupTrack, Seen};
use super::host::Host;
use super::link_watch::LinkWatch;
use super::membership::{standing_changes, standings};
use super::report::{LinkReport, NodeReport};
use crate::group::GroupSample;
use crate::node::group_table::GroupTable;
use crate::node::many::{Scan, pause_after_scan};
use crate::raft_config::TimingWarning;
use crate::{GroupName, GroupOperations, Meta};

/// The parts of a manager that the watcher reads.
pub(crate) trait Watched: Send + Sync {
    fn groups(&self) -> &GroupTable;
    /// Returns the progress of cluster formation, if a cluster was started on this node.
    fn formation(&self) -> Option<FormationReport>;
    /// Returns the lowest application release in the cluster, if it is known.
    fn lowest_release(&self) -> Option<u64>;
}

/// Runs the background tasks that produce a manager's events and metrics. Dropping the watcher
/// stops those tasks.
#[derive(Debug)]
pub(crate) struct Watcher {
    watch: Arc<Watch>,
    tasks: Mutex<JoinSet<()>>,
}

/// The state shared by the watcher's tasks and the manager.
#[derive(Debug)]
struct Watch {
    watched: OnceLock<Weak<dyn Watched>>,
    transport: TransportHandle,
    events: Events,
    host: OnceLock<Host>,
    meta: OnceLock<Meta>,
    /// The groups that have started, but whose changes the watcher has not subscribed to yet.
    added: Mutex<Vec<Weak<dyn GroupOperations>>>,
    /// The groups that have been removed since the last sample.
    removed: Mutex<Vec<GroupName>>,
    /// Notified when a group is added.
    wake: Notify,
    known: Mutex<Known>,
}

#[derive(Debug)]
struct Known {
    groups: BTreeMap<GroupName, KnownGroup>,
    links: LinkWatch,
    gauges: NodeGauges,
    formation: FormationTrack,
    /// The lowest release that the last event reported.
    release: Option<u64>,
}

#[derive(Debug)]
struct KnownGroup {
    group: Weak<dyn GroupOperations>,
    config: Arc<openraft::Config>,
    track: GroupTrack,
    gauges: GroupGauges,
}

impl Watcher {
    /// Creates a watcher that is idle until it is started.
    pub(crate) fn new(transport: &TransportHandle) -> Self {
        let watch = Arc::new(Watch {
            watched: OnceLock::new(),
            transport: transport.clone(),
            events: Events::new(transport.node_id()),
            host: OnceLock::new(),
            meta: OnceLock::new(),
            added: Mutex::default(),
            removed: Mutex::default(),
            wake: Notify::new(),
            known: Mutex::new(Known {
                groups: BTreeMap::new(),
                links: LinkWatch::default(),
                gauges: NodeGauges::new(),
                formation: FormationTrack::new(),
                release: None,
            }),
        });
        Self {
            watch,
            tasks: Mutex::default(),
        }
    }

    /// Starts a task that samples the manager's groups periodically, and also whenever a group
    /// changes. `every` is the sampling interval.
    ///
    /// The task ends as soon as `watched` cannot be upgraded, so the manager must be fully
    /// constructed before this call. Only the first call has an effect.
    pub(crate) fn start(&self, every: Duration, watched: Weak<dyn Watched>) {
        if self.watch.watched.set(watched).is_ok() {
            self.spawn(watch_groups(Arc::clone(&self.watch), every));
        }
    }

    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.spawn_owned(self.watch.transport.task_owner().own(task));
    }

    pub(crate) fn spawn_owned(&self, task: OwnedTask) {
        let runtime = self.watch.transport.runtime();
        self.tasks().spawn_on(task, runtime);
    }

    fn tasks(&self) -> MutexGuard<'_, JoinSet<()>> {
        // The set is consistent between calls, even after a panic.
        lock(&self.tasks)
    }

    /// Returns whether the watcher's tasks have been started and are all still running.
    pub(crate) fn runs(&self) -> bool {
        let mut tasks = self.tasks();
        let has_any_ended = tasks.try_join_next().is_some();
        !has_any_ended && !tasks.is_empty()
    }

    pub(crate) fn events(&self) -> &Events {
        &self.watch.events
    }

    /// Starts watching a group that has just started.
    pub(crate) fn add(&self, group: Weak<dyn GroupOperations>) {
        lock(&self.watch.added).push(group);
        self.watch.wake.notify_one();
    }

    /// Forgets a group that has been removed from the table, with the next sample.
    pub(crate) fn remove(&self, group: GroupName) {
        lock(&self.watch.removed).push(group);
    }

    /// Starts watching the `meta` group's applied state. Only the first call has an effect.
    pub(crate) fn follow(&self, meta: &Meta) {
        if self.watch.meta.set(meta.clone()).is_ok() {
            self.spawn(watch_cluster(Arc::clone(&self.watch), meta.clone()));
        }
    }

    /// Returns a current report of this node.
    pub(crate) fn report(&self, watched: &dyn Watched) -> NodeReport {
        self.watch.report(watched)
    }

    /// Stops the watcher's tasks, and resets the metrics of all groups to unknown values.
    pub(crate) fn stop(&self) {
        self.tasks().abort_all();
        self.watch.sample_active(&GroupTable::default());
    }
}

async fn watch_groups(watch: Arc<Watch>, every: Duration) {
    let mut ticks = interval(every);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut moves: SelectAll<BoxStream<'static, GroupName>> = SelectAll::new();
    let mut disturbed = FuturesUnordered::new();
    let mut next_formation_check = Instant::now();
    loop {
        tokio::select! {
            biased;
            _ = ticks.tick() => {
                let Some(watched) = watch.watched() else { return };
                disturbed.extend(watch.let_rest(watched.groups()));
                watch.sample_active(watched.groups());
                // A formed cluster stays formed until the revision of the `meta` state changes.
                let is_formed = watch.known().formation.stage() == FormationStage::Formed;
                if !is_formed && Instant::now() >= next_formation_check {
                    let report = watch.check_formation(&*watched);
                    // While groups are being created, the cluster is rarely formed.
                    let groups = report.map_or(0, |report| report.groups.len());
                    next_formation_check = Instant::now() + Scan::Status.pause(groups);
                }
                watch.check_release(&*watched);
            }
            Some(group) = disturbed.next() => {
                let Some(watched) = watch.watched() else { return };
                watched.groups().wake(&group);
            }
            () = watch.wake.notified() => moves.extend(watch.sample_added()),
            Some(group) = moves.next() => watch.sample_changed(&group),
        }
    }
}

/// Emits events for changes to the applied state of the `meta` group.
async fn watch_cluster(watch: Arc<Watch>, meta: Meta) {
    let mut changes = meta.changes();
    let mut revision = meta.revision();
    // Do not keep the state itself, or the next command would have to copy it.
    let mut known = standings(&changes.borrow_and_update());
    while changes.changed().await.is_ok() {
        let previous = std::mem::replace(&mut revision, meta.revision());
        if revision == previous {
            // Only named shards have changed. They serve before they are published, so the cluster
            // stays formed.
            continue;
        }
        let now = standings(&changes.borrow_and_update());
        for event in standing_changes(&known, &now, watch.transport.node_id().get()) {
            watch.events.raise(event);
        }
        known = now;
        let Some(watched) = watch.watched() else {
            return;
        };
        watch.check_formation(&*watched);
        drop(watched);
        let groups = changes.borrow().groups.len();
        pause_after_scan(Scan::Status, groups).await;
    }
}

impl Watch {
    fn watched(&self) -> Option<Arc<dyn Watched>> {
        self.watched.get()?.upgrade()
    }

    fn known(&self) -> MutexGuard<'_, Known> {
        // Poisoning is harmless, because every group is sampled again each time.
        lock(&self.known)
    }

    /// Samples the groups that were added, and returns a stream of change notifications for each.
    fn sample_added(&self) -> Vec<BoxStream<'static, GroupName>> {
        let added = std::mem::take(&mut *lock(&self.added));
        let added: Vec<_> = added.iter().filter_map(Weak::upgrade).collect();
        self.known().sample(&added, &self.events);
        added
            .iter()
            .map(|group| {
                let name = group.name().clone();
                group.moves().map(move |()| name.clone()).boxed()
            })
            .collect()
    }

    /// Samples one group after it has changed.
    fn sample_changed(&self, name: &GroupName) {
        let mut known = self.known();
        if let Some(group) = known
            .groups
            .get(name)
            .and_then(|entry| entry.group.upgrade())
        {
            known.sample(&[group], &self.events);
        }
    }

    /// Lets the active groups that have fallen asleep rest. Returns a future for each of them, which
    /// yields the group's name when the group has to become active again.
    fn let_rest(&self, table: &GroupTable) -> Vec<BoxFuture<'static, GroupName>> {
        let mut disturbances = Vec::new();
        for group in table.active() {
            let Some(disturbed) = group.until_disturbed() else {
                continue;
            };
            let name = group.name().clone();
            let mut known = self.known();
            known.sample(from_ref(&group), &self.events);
            let Some(report) = known
                .groups
                .get(&name)
                .and_then(|entry| entry.track.report())
            else {
                continue;
            };
            table.rest(&group, report.followers.is_some());
            disturbances.push(disturbed.map(|()| name).boxed());
        }
        disturbances
    }

    /// Samples the active groups and all links, and forgets groups that no longer exist.
    fn sample_active(&self, table: &GroupTable) -> Vec<LinkReport> {
        let links = self.transport.status();
        let mut known = self.known();
        let active = table.active();
        let counts = table.counts();
        known.sample(&active, &self.events);
        for name in std::mem::take(&mut *lock(&self.removed)) {
            if !table.is_running(&name) {
                known.groups.remove(&name);
            }
        }
        // This scan is needed only if a group was sampled after its removal, or the watcher stops.
        if known.groups.len() > counts.all {
            known.groups.retain(|name, _| table.is_running(name));
        }

        let Known {
            groups,
            links: link_watch,
            gauges,
            ..
        } = &mut *known;
        let active: Vec<_> = active
            .iter()
            .filter_map(|group| groups.get(group.name()))
            .collect();
        gauges.set(
            counts,
            active.iter().filter_map(|group| group.track.report()),
        );
        let me = self.transport.node_id().get();
        let timing = link_watch.observe(&links, |peer, round_trip| {
            timing_warning(&active, me, peer, round_trip)
        });
        for event in timing {
            self.events.raise(event);
        }
        links.iter().map(LinkReport::of).collect()
    }

    /// Checks the progress of cluster formation, and emits an event if it has changed.
    fn check_formation(&self, watched: &dyn Watched) -> Option<FormationReport> {
        let report = watched.formation()?;
        if let Some(event) = self.known().formation.turn(&report) {
            self.events.raise(event);
        }
        Some(report)
    }

    fn check_release(&self, watched: &dyn Watched) {
        let to = watched.lowest_release();
        let mut known = self.known();
        known.gauges.set_releases(self.transport.release(), to);
        let from = std::mem::replace(&mut known.release, to);
        if from != to {
            self.events.raise(Event::ClusterReleaseChanged { from, to });
        }
    }

    fn report(&self, watched: &dyn Watched) -> NodeReport {
        let links = self.sample_active(watched.groups());
        self.known()
            .sample(&watched.groups().resting(), &self.events);
        let formation = self.check_formation(watched);
        let node = self.transport.node_id().get();
        let meta = self.meta.get().map(Meta::state);
        let known = self.known();
        let reports = known
            .groups
            .values()
            .filter_map(|group| group.track.report());
        NodeReport {
            node,
            uid: meta.as_ref().map_or(0, |meta| meta.uid),
            boot: self.transport.boot(),
            standing: meta.and_then(|meta| meta.standing(node)),
            formation: known.formation.stage(),
            pending: formation.map_or_else(BTreeMap::new, |formation| formation.pending()),
            groups: reports.cloned().collect(),
            timing: known.links.warnings(),
            links,
            host: self.host.get_or_init(Host::new).facts(),
        }
    }
}

/// Returns a warning if `round_trip` is too long for the timeouts of a group in which both this
/// node and `peer` are voters.
///
/// If several groups are affected, the warning is for the group with the shortest heartbeat
/// interval.
fn timing_warning(
    groups: &[&KnownGroup],
    me: u64,
    peer: u64,
    round_trip: Duration,
) -> Option<TimingWarning> {
    let both_vote = |group: &KnownGroup| {
        group.track.report().is_some_and(|report| {
            let voters = &report.status.voters;
            voters.contains(&me) && voters.contains(&peer)
        })
    };
    groups
        .iter()
        .filter(|group| both_vote(group))
        .filter_map(|group| TimingWarning::of(peer, &group.config, round_trip))
        .min_by_key(|warning| warning.heartbeat)
}

impl KnownGroup {
    fn new(group: &Arc<dyn GroupOperations>, sample: &GroupSample) -> Self {
        Self {
            group: Arc::downgrade(group),
            config: Arc::clone(&sample.config),
            track: GroupTrack::default(),
            gauges: GroupGauges::new(group.name()),
        }
    }

    /// Returns whether this is `group`, and not an earlier group with the same name.
    fn is(&self, group: &Arc<dyn GroupOperations>) -> bool {
        // The weak reference keeps the allocation alive, so no other group can have the same
        // address.
        addr_eq(self.group.as_ptr(), Arc::as_ptr(group))
    }

    /// Returns the changes since the previous sample, and updates the group's metrics.
    fn observe(&mut self, sample: GroupSample) -> Seen {
        let is_unused = sample.unused;
        let seen = self.track.observe(sample, Instant::now());
        if let Some(report) = self.track.report() {
            self.gauges.set(seen.elections, report, is_unused);
        }
        seen
    }
}

impl Known {
    /// Samples `groups` and emits events for their changes.
    fn sample(&mut self, groups: &[Arc<dyn GroupOperations>], events: &Events) {
        // Collect by follower, so that one event covers all affected groups.
        let mut died: BTreeMap<u64, (Duration, Vec<GroupName>)> = BTreeMap::new();
        let mut back: BTreeMap<u64, Vec<GroupName>> = BTreeMap::new();
        for group in groups {
            let name = group.name();
            let sample = group.sample();
            let seen = match self.groups.get_mut(name).filter(|known| known.is(group)) {
                Some(known) => known.observe(sample),
                None => {
                    let mut known = KnownGroup::new(group, &sample);
                    let seen = known.observe(sample);
                    self.groups.insert(name.clone(), known);
                    seen
                }
            };
            for event in seen.events {
                events.raise(event);
            }
            for (peer, silent) in seen.died {
                let (_, groups) = died.entry(peer).or_insert((silent, Vec::new()));
                groups.push(name.clone());
            }
            for peer in seen.back {
                back.entry(peer).or_default().push(name.clone());
            }
        }
        for (peer, (silent, groups)) in died {
            events.raise(Event::PeerDead {
                peer,
                groups,
                silent,
            });
        }
        for (peer, groups) in back {
            events.raise(Event::PeerAlive { peer, groups });
        }
    }
}
