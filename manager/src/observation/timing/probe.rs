//! Probes the nodes that share a group with this node, and responds to their probes.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, ready};
use quicraft_transport::internal::{Codec as _, RaftCodec, chance, lock};
use quicraft_transport::link::{CallLane, Request};
use quicraft_transport::openraft_010::CodecError;
use quicraft_transport::service::{CallContext, Service};
use quicraft_transport::{
    CallError, GroupId, Lane, LinkStatus, NodeId, Peer, Refusal, RefusalCode, TransportHandle,
};
use tokio::time::{Instant, MissedTickBehavior, interval};

use super::detector::Detector;
use super::lateness::{Lateness, Load, Traffic};
use super::limits::{IDLE_ELECTION_INTERVAL, PROBE_TIMEOUT};
use super::line::{Exchange, Line, LineReport, LinkQueues, OwnLine, are_most_clear};
use super::roles::{Changes, Cursor, OwnRoles, PeerRoles};
use super::wakeups::{Wakeups, notify_of_slow_leader};
use super::{PeerView, Role, Signals};
use crate::data::config::PROBES;
use crate::requests::forward::encoded;

/// The method of a probe. No group uses this method number, so a node with fixed timing refuses a
/// probe even if it runs a group with the ID [`PROBES`].
const PROBE: u16 = 0x200;

/// The first protocol version in which the response to a probe ends with a [`LineReport`].
const LINES_SINCE: u16 = 10;

/// The state of adaptive timing that all groups of a node share.
pub(crate) struct Probes {
    transport: TransportHandle,
    timeout_min: Duration,
    roles: Mutex<OwnRoles>,
    line: Mutex<OwnLine>,
    groups: Mutex<BTreeMap<u64, Arc<Signals>>>,
    wakeups: Arc<Wakeups>,
    peers: Mutex<BTreeMap<u64, Weak<PeerProbe>>>,
    /// The earliest time at which another idle group may start an election.
    next_election: Mutex<Instant>,
    /// The duration of the last successful election in any of this node's groups.
    last_election: Mutex<Duration>,
    started: Instant,
}

/// The liveness and roles of one peer. The peer is probed until this value is dropped.
pub(crate) struct PeerProbe(Mutex<Probed>);

impl PeerProbe {
    fn state(&self) -> MutexGuard<'_, Probed> {
        lock(&self.0)
    }
}

struct Probed {
    detector: Detector,
    lateness: Lateness,
    queues: LinkQueues,
    /// The state of the peer's line, as the peer has last reported it.
    line: Line,
    /// The result of [`Probes::is_slow`], as of the last update.
    is_slow: bool,
    /// `None` if the peer uses fixed timing, or has not responded yet.
    roles: Option<PeerRoles>,
}

/// The groups that the outcome of a probe affects.
enum Affected {
    All,
    Only(Vec<u64>),
}

impl Probes {
    pub(crate) fn new(transport: TransportHandle, timeout_min: Duration) -> Self {
        Self {
            transport,
            timeout_min,
            roles: Mutex::new(OwnRoles::new(chance::random())),
            line: Mutex::default(),
            groups: Mutex::default(),
            wakeups: Arc::default(),
            peers: Mutex::default(),
            next_election: Mutex::new(Instant::now()),
            last_election: Mutex::default(),
            started: Instant::now(),
        }
    }

    /// Returns the shortest possible failure timeout.
    pub(crate) const fn timeout_min(&self) -> Duration {
        self.timeout_min
    }

    /// Returns the longest failure timeout of any peer.
    pub(crate) fn longest_timeout(&self) -> Duration {
        lock(&self.peers)
            .values()
            .filter_map(Weak::upgrade)
            .map(|probe| probe.state().detector.timeout())
            .fold(self.timeout_min, Duration::max)
    }

    /// Returns the nodes that are being probed.
    pub(crate) fn peers(&self) -> Vec<u64> {
        lock(&self.peers)
            .iter()
            .filter(|(_, probe)| probe.strong_count() > 0)
            .map(|(&node, _)| node)
            .collect()
    }

    /// Adds a group, whose `signals` are then notified of changes in its peers.
    pub(crate) fn open(&self, group: GroupId, signals: Arc<Signals>) {
        lock(&self.groups).insert(group.get(), signals);
    }

    /// Reports this node's role in a group to its peers, or its absence after the group has stopped.
    /// Does nothing if the group has been opened again with other `signals`.
    pub(crate) fn announce(&self, group: GroupId, signals: &Arc<Signals>, role: Role) {
        let mut groups = lock(&self.groups);
        let is_current = groups
            .get(&group.get())
            .is_some_and(|known| Arc::ptr_eq(known, signals));
        if !is_current {
            return;
        }
        lock(&self.roles).set(group.get(), role);
        if role == Role::Absent {
            groups.remove(&group.get());
        }
    }

    /// Starts probing `node`, unless another group already does.
    pub(crate) fn watch(self: &Arc<Self>, node: NodeId) -> Arc<PeerProbe> {
        let mut peers = lock(&self.peers);
        if let Some(probe) = peers.get(&node.get()).and_then(Weak::upgrade) {
            return probe;
        }
        let probe = Arc::new(PeerProbe(Mutex::new(self.unprobed())));
        peers.retain(|_, probe| probe.strong_count() > 0);
        peers.insert(node.get(), Arc::downgrade(&probe));
        let probing = Arc::clone(self).probe(self.transport.peer(node), Arc::downgrade(&probe));
        self.transport.task_owner().spawn(async move {
            probing.await;
        });
        probe
    }

    /// Returns the liveness of `node` and its role in `group`. A node that has not been probed yet counts
    /// as alive.
    pub(crate) fn view(&self, node: u64, group: GroupId) -> PeerView {
        match self.peer(node) {
            Some(probe) => probe.state().view(group),
            None => self.unprobed().view(group),
        }
    }

    /// Returns whether `node` is slow, while a majority of this node and its peers is punctual. If
    /// most peers are late, the cause is this node or the whole network.
    pub(crate) fn is_slow(&self, node: u64) -> bool {
        self.peer(node).is_some_and(|probe| probe.state().is_slow)
    }

    /// Returns whether the line of `node`, which may be this node, is full or recovering while most lines
    /// are clear.
    pub(crate) fn has_slow_line(&self, node: u64) -> bool {
        let line = if node == self.transport.node_id().get() {
            self.own_line()
        } else {
            self.peer(node)
                .map_or(Line::Clear, |probe| probe.state().line)
        };
        line != Line::Clear && are_most_clear(&self.lines())
    }

    fn own_line(&self) -> Line {
        lock(&self.line).state(Instant::now())
    }

    /// Returns the lines of this node and its peers. The report of a failed peer is out of date, so its
    /// line counts as clear.
    fn lines(&self) -> Vec<Line> {
        let mut lines = vec![self.own_line()];
        for probe in lock(&self.peers).values().filter_map(Weak::upgrade) {
            let probed = probe.state();
            let is_alive = probed.detector.is_alive();
            lines.push(if is_alive { probed.line } else { Line::Clear });
        }
        lines
    }

    /// Records an exchange with a peer, and updates the state of this node's line. `exchange` is `None` if
    /// the peer does not report its clock.
    fn record_exchange(&self, probe: &PeerProbe, exchange: Option<Exchange>) {
        match exchange {
            Some(exchange) => probe.state().queues.record(exchange),
            None => probe.state().queues = LinkQueues::default(),
        }
        let mut queued = Vec::new();
        // One link without a queue settles the question, and spares the visit to every peer.
        let is_queued = probe.state().queues.is_queued();
        if is_queued {
            for probe in lock(&self.peers).values().filter_map(Weak::upgrade) {
                let probed = probe.state();
                if probed.detector.is_alive() {
                    queued.push(probed.queues.is_queued());
                }
            }
        }

        let now = Instant::now();
        let mut line = lock(&self.line);
        let was_clear = line.state(now) == Line::Clear;
        line.record(&queued, now);
        if was_clear && line.state(now) == Line::Full {
            tracing::warn!(
                target: "quicraft::timing", node = %self.transport.node_id(),
                "data queues on all links of this node, so nodes with faster lines will lead for a \
                 while; check this machine's bandwidth"
            );
        }
    }

    fn is_majority_punctual(&self) -> bool {
        // This node counts as punctual.
        let mut all = 1;
        let mut punctual = 1;
        let peers = lock(&self.peers);
        for probe in peers.values().filter_map(Weak::upgrade) {
            let probed = probe.state();
            all += 1;
            if probed.detector.is_alive() && probed.lateness.is_punctual() {
                punctual += 1;
            }
        }
        punctual > all / 2
    }

    /// Returns the time since `node` last responded, if it is alive and reports that it runs
    /// `group`.
    pub(crate) fn since_confirmed(&self, node: u64, group: GroupId) -> Option<Duration> {
        let probe = self.peer(node)?;
        let probed = probe.state();
        let view = probed.view(group);
        if !view.is_present() || view.role.is_none() {
            return None;
        }
        Some(probed.detector.silence())
    }

    /// Returns the time from which all groups of this node count their ticks.
    pub(crate) const fn started(&self) -> Instant {
        self.started
    }

    /// Reserves the next free time at which an idle group may start an election.
    pub(crate) fn reserve_election(&self, now: Instant) -> Instant {
        let mut next = lock(&self.next_election);
        let reserved = now.max(*next);
        *next = reserved + IDLE_ELECTION_INTERVAL;
        reserved
    }

    /// Records the duration of a successful election. The groups of a node share their disks, so it
    /// also predicts the elections of the other groups.
    pub(crate) fn record_election(&self, took: Duration) {
        *lock(&self.last_election) = took;
    }

    /// Returns the duration of the last successful election in any of this node's groups.
    pub(crate) fn last_election(&self) -> Duration {
        *lock(&self.last_election)
    }

    fn peer(&self, node: u64) -> Option<Arc<PeerProbe>> {
        lock(&self.peers).get(&node)?.upgrade()
    }

    fn unprobed(&self) -> Probed {
        Probed {
            detector: Detector::new(self.timeout_min),
            lateness: Lateness::new(),
            queues: LinkQueues::default(),
            line: Line::Clear,
            is_slow: false,
            roles: None,
        }
    }

    /// Probes `peer` once per interval, with one probe in flight, until no group needs it.
    async fn probe(self: Arc<Self>, peer: Peer, probe: Weak<PeerProbe>) -> Option<()> {
        let mut ticks = interval(self.unprobed().detector.interval());
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut timer_delay = ticks.tick().await.elapsed();
        let tick = |probed: &mut Probed| {
            probed.detector.tick(peer.rtt());
            Affected::Only(Vec::new())
        };
        let mut previous = Traffic::of(&peer.status());
        while let Some(cursor) = probe.upgrade().map(|probe| probe.state().cursor()) {
            let before = Traffic::of(&peer.status());
            let sent = Instant::now();
            let mut asking = pin!(ask(&peer, cursor));
            let response = loop {
                tokio::select! {
                    biased;
                    response = &mut asking => break response,
                    due = ticks.tick() => {
                        timer_delay = timer_delay.max(due.elapsed());
                        self.update(&peer, &probe, tick)?;
                    }
                }
            };
            if let Ok(Response { changes, report }) = response {
                let received = Instant::now();
                let round_trip = received - sent;
                let status = peer.status();
                let after = Traffic::of(&status);
                let load = match after.load_since(before, previous) {
                    Load::Bulk if report.is_some() => Load::ReportedBulk,
                    load => load,
                };
                self.update(&peer, &probe, |probed| {
                    probed
                        .lateness
                        .responded(round_trip, load, after, self.timeout_min);
                    probed.line = report.map_or(Line::Clear, |report| report.line);
                    probed.responded(round_trip, changes)
                })?;
                let probe = probe.upgrade()?;
                let is_congested =
                    load == Load::ReportedBulk && probe.state().lateness.has_lasting_delay();
                let exchange = report.map(|report| Exchange {
                    link: status.link_id,
                    sent,
                    peer_clock: Duration::from_micros(report.clock_micros),
                    received,
                    timer_delay,
                    is_congested,
                    snapshot_bytes: snapshot_bytes(&status),
                });
                self.record_exchange(&probe, exchange);
            }
            previous = before;
            timer_delay = ticks.tick().await.elapsed();
            self.update(&peer, &probe, tick)?;
        }
        None
    }

    /// Notifies a peer's followers that the peer has become slow. They need no notice of its recovery,
    /// because a follower that campaigns has a timer.
    fn notify_followers(&self, probe: &PeerProbe) {
        let led: Option<Vec<_>> = probe
            .state()
            .roles
            .as_ref()
            .map(|roles| roles.led().collect());
        let groups = lock(&self.groups);
        let followers: Vec<_> = match led {
            Some(led) => led.iter().filter_map(|group| groups.get(group)).collect(),
            None => groups.values().collect(),
        };
        notify_of_slow_leader(&followers);
    }

    /// Applies `change` to the state of a peer, and wakes the groups that it affects. Returns `None`
    /// if no group needs the peer any longer.
    fn update(
        &self,
        peer: &Peer,
        probe: &Weak<PeerProbe>,
        change: impl FnOnce(&mut Probed) -> Affected,
    ) -> Option<()> {
        let probe = probe.upgrade()?;
        // `is_majority_punctual` locks every probe, so call it before locking this probe.
        let line = probe.state().line;
        let is_late = match line {
            // A full line makes probes late too, but that is no reason to move if most lines are as slow.
            Line::Full => are_most_clear(&self.lines()),
            Line::Clear | Line::Recovering => probe.state().lateness.is_slow(),
        };
        let slow = is_late && self.is_majority_punctual();

        let mut probed = probe.state();
        let was_alive = probed.detector.is_alive();
        let was_slow = probed.is_slow;
        probed.is_slow = slow;
        let mut affected = change(&mut probed);
        let alive = probed.detector.is_alive();
        let timeout = probed.detector.timeout();
        drop(probed);

        if alive != was_alive {
            affected = Affected::All;
        }
        if slow && !was_slow {
            self.notify_followers(&probe);
        }
        if alive != was_alive || slow != was_slow {
            tracing::debug!(
                target: "quicraft::timing",
                node = %self.transport.node_id(), peer = %peer.id(), alive, slow, ?line, ?timeout,
                "the condition of a peer has changed"
            );
        }

        let groups = lock(&self.groups);
        let has_deferred = match affected {
            Affected::All => self.wakeups.notify(groups.values()),
            Affected::Only(changed) => {
                let changed = changed.iter().filter_map(|group| groups.get(group));
                self.wakeups.notify(changed)
            }
        };
        drop(groups);
        if has_deferred {
            let wakeups = Arc::clone(&self.wakeups);
            let waking = async move { wakeups.run().await };
            self.transport.task_owner().spawn(waking);
        }
        Some(())
    }
}

impl Probed {
    fn cursor(&self) -> Cursor {
        self.roles
            .as_ref()
            .map(PeerRoles::cursor)
            .unwrap_or_default()
    }

    fn view(&self, group: GroupId) -> PeerView {
        PeerView {
            alive: self.detector.is_alive(),
            timeout: self.detector.timeout(),
            round_trip: self.detector.round_trip(),
            role: self.roles.as_ref().map(|roles| roles.get(group.get())),
        }
    }

    /// Records a response. `changes` is `None` if the peer uses fixed timing.
    fn responded(&mut self, round_trip: Duration, changes: Option<Changes>) -> Affected {
        self.detector.responded(round_trip);
        let has_switched_timing = match changes {
            Some(_) => self.roles.is_none(),
            None => self.roles.is_some(),
        };
        let changed = match changes {
            Some(changes) => self.roles.get_or_insert_default().apply(changes),
            None => {
                self.roles = None;
                Vec::new()
            }
        };
        if has_switched_timing {
            Affected::All
        } else {
            Affected::Only(changed)
        }
    }
}

/// The peer did not respond to a probe.
struct NoResponse;

/// The response to a probe. It is empty if the peer is alive but uses fixed timing.
#[derive(Default)]
struct Response {
    changes: Option<Changes>,
    report: Option<LineReport>,
}

impl Response {
    /// Decodes a response that has arrived on a link with the protocol version `version`.
    fn decode(bytes: &[u8], version: u16) -> Result<Self, CodecError> {
        if version < LINES_SINCE {
            return Ok(Self {
                changes: Some(RaftCodec::decode(bytes)?),
                report: None,
            });
        }
        let (changes, report) = RaftCodec::decode(bytes)?;
        Ok(Self {
            changes: Some(changes),
            report: Some(report),
        })
    }
}

/// Returns the bytes that a link has received on its Snapshot lane.
fn snapshot_bytes(status: &LinkStatus) -> u64 {
    let snapshots = status.lanes.iter().find(|lane| lane.lane == Lane::Snapshot);
    snapshots.map_or(0, |lane| lane.received_bytes)
}

/// Sends one probe.
async fn ask(peer: &Peer, cursor: Cursor) -> Result<Response, NoResponse> {
    let request = Request::new(PROBES, PROBE, encoded(&cursor).map_err(|_| NoResponse)?);
    let deadline = Instant::now() + PROBE_TIMEOUT;
    match peer.call(CallLane::Control, request, deadline).await {
        Ok(response) => {
            let version = peer.version().ok_or(NoResponse)?;
            Response::decode(&response, version).map_err(|_| NoResponse)
        }
        Err(CallError::Refused { refusal, .. })
            if matches!(
                refusal.code,
                RefusalCode::UnknownGroup | RefusalCode::UnknownMethod
            ) =>
        {
            Ok(Response::default())
        }
        Err(_) => Err(NoResponse),
    }
}

impl Probes {
    fn respond(&self, context: &CallContext, body: &[u8]) -> Result<Bytes, Refusal> {
        let method = context.method;
        if method != PROBE {
            let text = format!("method {method} is not a probe");
            return Err(Refusal::new(RefusalCode::UnknownMethod, text));
        }
        let known = RaftCodec::decode(body)
            .map_err(|error| Refusal::new(RefusalCode::Undecodable, error.in_full()))?;
        let changes = lock(&self.roles).since(known);
        let response = if context.version < LINES_SINCE {
            encoded(&changes)
        } else {
            let clock = self.started.elapsed();
            let report = LineReport {
                clock_micros: u64::try_from(clock.as_micros()).unwrap_or(u64::MAX),
                line: self.own_line(),
            };
            encoded(&(changes, report))
        };
        response.map_err(|error| Refusal::new(RefusalCode::Internal, error.in_full()))
    }
}

impl Service for Probes {
    fn call(
        &self,
        context: CallContext,
        body: Bytes,
    ) -> BoxFuture<'static, Result<Bytes, Refusal>> {
        ready(self.respond(&context, &body)).boxed()
    }
}
