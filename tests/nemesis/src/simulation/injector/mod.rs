//! Applies steps to a cluster, and clears any remaining faults at the end.

mod calls;
mod careless;
mod disaster;
mod leaders;
mod lost_shards;
mod members;
mod network;
mod operations;
mod outage;
mod read_replicas;
mod releases;
mod repair;
mod scaling;
mod shards;
mod tolerance;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::atomic::Ordering;
use std::time::Duration;

use quicraft_manager::GroupName;
use quicraft_manager::storage::internal::SimulatedWork;
use quicraft_manager::zones::ZonePolicy;
use quicraft_tests::switch::{Conditions, address};
use rand::SeedableRng as _;
use rand::rngs::SmallRng;
use tokio::time::Instant;

pub(super) use self::careless::{Durability, Incident, Violated};
pub(super) use self::disaster::Promise;
pub(super) use self::outage::Majority;
use self::read_replicas::ReadReplicas;
use self::releases::Releases;
use self::repair::Repairs;
use self::tolerance::Tolerance;
use super::impairment::Impairment;
use super::schedule::Step;
use crate::clients::NamedClients;
use crate::cluster::{Cluster, Directory, Next, Protocol, Tail, zone_of};
use crate::disk::SyncTime;
use crate::kv::Version;

/// The timeout for a graceful shutdown.
const STOP: Duration = Duration::from_secs(2);
/// The address number from which new addresses are assigned to nodes that move. Each is used once.
const MOVES: u8 = 100;

/// Applies steps to a cluster and tracks the active faults.
#[derive(Debug)]
pub(super) struct Injector {
    pub(super) cluster: Cluster,
    /// The clients of the named shards, which must know what each disaster and mistake may lose.
    pub(super) named: NamedClients,
    /// The number of nodes ever started. IDs start at 1.
    nodes: u64,
    /// The nodes that should be members at the end.
    members: BTreeSet<u64>,
    read_replicas: ReadReplicas,
    groups: Vec<GroupName>,
    /// The number of active cuts in each direction.
    cuts: BTreeMap<(u64, u64), u32>,
    impairment: Vec<(u64, u64, Impairment)>,
    shown: BTreeMap<(IpAddr, IpAddr), Conditions>,
    suspended: BTreeSet<(u64, u64)>,
    /// The nodes that are low on disk space.
    filled: BTreeSet<u64>,
    /// The time by which all delayed datagrams and slow disk operations have finished.
    pub(super) drained: Instant,
    moves: u8,
    pub(super) repairs: Repairs,
    releases: Releases,
    /// The node that has lost its durable states, and may not have rebuilt them yet.
    stateless: Option<u64>,
    /// Whether the replicas have been spread evenly since the faults ended.
    has_balanced: bool,
    awaits_only_leaders: bool,
    /// The nodes whose operations the operator has tried to cancel.
    given_up: BTreeSet<u64>,
    /// How often the operator has asked to add or remove each node.
    change_requests: BTreeMap<u64, usize>,
    tolerance: Tolerance,
    /// Whether a new cluster has replaced the first one.
    is_rebuilt: bool,
    /// The time until which the operator's latest request for a role may take effect.
    forced_until: Instant,
    /// The source of the operator's choices that are not part of the schedule.
    habits: RefCell<SmallRng>,
}

impl Injector {
    pub(super) fn new(cluster: Cluster, named: NamedClients) -> Self {
        Self {
            named,
            nodes: cluster.plan().nodes,
            members: (1..=cluster.plan().nodes).collect(),
            read_replicas: ReadReplicas::default(),
            groups: cluster.plan().groups.clone(),
            repairs: Repairs::new(cluster.plan().seed),
            releases: Releases::default(),
            stateless: None,
            has_balanced: false,
            awaits_only_leaders: false,
            given_up: BTreeSet::new(),
            change_requests: BTreeMap::new(),
            tolerance: Tolerance::default(),
            is_rebuilt: false,
            forced_until: Instant::now(),
            habits: RefCell::new(SmallRng::seed_from_u64(cluster.plan().seed ^ 0x6861_6269)),
            cluster,
            cuts: BTreeMap::new(),
            impairment: Vec::new(),
            shown: BTreeMap::new(),
            suspended: BTreeSet::new(),
            filled: BTreeSet::new(),
            drained: Instant::now(),
            moves: MOVES,
        }
    }

    /// Applies one step.
    pub(in crate::simulation) async fn play(&mut self, step: Step) {
        let step = step.redirected(|node| self.cluster.current(node));
        match step {
            Step::Cut(..) | Step::Heal(..) | Step::Split(_) | Step::Rejoin(_) => self.cut(step),
            Step::Begin(a, b, impairment) => self.impairment.push((a, b, impairment)),
            Step::End(a, b, impairment) => {
                let place = self
                    .impairment
                    .iter()
                    .position(|&one| one == (a, b, impairment));
                if let Some(place) = place {
                    self.impairment.swap_remove(place);
                }
            }
            Step::Pause(node) => self.cluster.pause_if_running(node),
            Step::Resume(node) => self.cluster.resume(node),
            Step::Crash(node, tail) => self.cluster.crash(node, tail),
            Step::Stop(node) => self.cluster.stop(node, STOP).await,
            Step::Start(node) => self.start(node),
            Step::CrashAfter(..) | Step::CrashInSnapshot(..) => self.disk(step),
            Step::SlowDisk(..) | Step::HealthyDisk(_) | Step::Stall(..) => self.disk(step),
            Step::SlowShard(group, node, batch, lasts) => {
                self.slow_down(group, node, SimulatedWork::Apply, [batch, lasts])
            }
            Step::SlowCopies(group, node, each, lasts) => {
                self.slow_down(group, node, SimulatedWork::Copy, [each, lasts])
            }
            Step::Flood(group, node) => self.flood(group, node),
            Step::FillDisk(node) => {
                self.filled.insert(node);
                self.disk(step);
            }
            Step::FreeDisk(node) => {
                self.filled.remove(&node);
                self.disk(step);
            }
            Step::Skew(node, seconds) => self.cluster.clocks.skew(node, seconds),
            Step::SetClock(node, error) => self.cluster.wall.set(node, error),
            Step::SetClocksBack(milliseconds) => self.set_clocks_back(milliseconds),
            Step::LoseStates(node) => {
                self.cluster.crash(node, Tail::Kept);
                self.cluster.host(node).disk.lose_states();
                self.stateless = Some(node);
            }
            Step::Renew(node) => self.cluster.renew(node, None),
            Step::Expire(node, seconds) => {
                let valid = Duration::from_secs(u64::from(seconds));
                self.cluster.renew(node, Some(valid));
            }
            Step::Revoke(node) => self.cluster.revoke(node),
            Step::Rebind(node) => {
                self.moves = self.moves.checked_add(1).unwrap_or(MOVES);
                self.cluster.rebind(node, address(self.moves));
            }
            Step::RebindBack(node) => self.cluster.rebind(node, self.cluster.address(node)),
            Step::Suspend(a, b) => {
                self.suspended.insert((a, b));
                self.suspend(a, b, true);
            }
            Step::Unsuspend(a, b) => {
                self.suspended.remove(&(a, b));
                self.suspend(a, b, false);
            }
            Step::Duplicate(node, cloned) => {
                self.moves = self.moves.checked_add(1).unwrap_or(MOVES);
                let directory = if cloned {
                    Directory::Copy
                } else {
                    Directory::Empty
                };
                self.cluster.duplicate(node, self.moves, directory);
            }
            Step::StartOldCopy(node) => {
                self.moves = self.moves.checked_add(1).unwrap_or(MOVES);
                self.cluster.crash(node, Tail::Kept);
                self.cluster.duplicate(node, self.moves, Directory::Backup);
            }
            Step::EndDuplicate(node) => self.cluster.end_duplicate(node),
            Step::Transfer(..) | Step::Drain(_) | Step::Snapshot(..) | Step::Elect(..) => {
                self.lead(step);
            }
            Step::Add(node) => {
                self.nodes = self.nodes.max(node);
                self.members.insert(node);
                self.start(node);
                self.change_member(node);
            }
            Step::AddReadReplica(node) => self.add_read_replica(node),
            Step::Remove(node) => self.remove_member(node),
            Step::Cancel(node) => self.cancel_operations_of(node),
            Step::Install(node, version) => {
                self.cluster.stop(node, STOP).await;
                self.cluster.prepare(node, Next::Version(version));
                self.cluster.set_faulty(node, false);
            }
            Step::InstallFaulty(node) => {
                self.cluster.stop(node, STOP).await;
                self.cluster.prepare(node, Next::Version(Version::Two));
                self.cluster.set_faulty(node, true);
                self.repairs.count("faulty releases");
            }
            Step::HoldRelease(node) => self.hold_release(node),
            Step::ActivateRelease(node) => self.activate_release(node),
            Step::ChangeShards(by) => self.change_shards(by),
            Step::Rebuild(group, node) => self.rebuild_replica(group, node),
            Step::SetReplicas(by, replicas) => self.set_replicas(by, replicas.into()),
            Step::PauseRebalancing(by, is_paused) => self.pause_rebalancing(by, is_paused),
            Step::SetProtocol(node, protocol) => {
                self.cluster.stop(node, STOP).await;
                self.cluster.prepare(node, Next::Protocol(protocol));
            }
            Step::SetPreset(node, preset) => {
                self.cluster.stop(node, STOP).await;
                self.cluster.prepare(node, Next::Preset(preset));
            }
            Step::BackUp(node) if self.may_damage(node) => {
                self.cluster.stop(node, STOP).await;
                self.cluster.back_up(node);
            }
            Step::BackUp(_) => {}
            Step::CopyNode(node) if self.cluster.running(node).is_some() => {
                self.cluster.stop(node, STOP).await;
                self.cluster.keep_copy(node, self.members.clone());
                self.start(node);
            }
            Step::CopyNode(_) => {}
            Step::Damage(node, damage) => self.damage(node, damage),
            Step::CreateGroup(founder) => self.create_group(founder),
            Step::DeleteGroup(by) => self.delete_group(by),
            Step::PreferZone(node) => {
                self.set_zone_policy(node, ZonePolicy::leaders_in([zone_of(node)]));
            }
            Step::Manage(node) => {
                self.cluster.stop(node, STOP).await;
                self.cluster.prepare(node, Next::Managed);
            }
            Step::Move(node) => {
                self.moves = self.moves.checked_add(1).unwrap_or(MOVES);
                self.cluster.crash(node, Tail::Kept);
                self.cluster.prepare(node, Next::Address(self.moves));
            }
            Step::Swap(a, b) => self.cluster.swap_addresses(a, b),
            Step::FailDns => self.cluster.names.set_fail(true),
            Step::FreezeDns => self.cluster.names.freeze(),
            Step::SlowDns(milliseconds) => {
                let latency = Duration::from_millis(milliseconds.into());
                self.cluster.names.set_latency(latency);
            }
            Step::RestoreDns => self.cluster.names.heal(),
            Step::BackUpOnline(node) => self.cluster.back_up_online(node),
            Step::Disaster(_) | Step::Mistake(_) | Step::Outage(_) => {
                unreachable!("these steps also need the clients and the checker")
            }
            Step::ReadOnly | Step::ReadWrite => self
                .cluster
                .read_only
                .store(step == Step::ReadOnly, Ordering::Relaxed),
            Step::AnnounceAddress(node) => self.announce_address(node),
            Step::Place(place) => self.place(place),
            Step::Restart(node, tail) => self.restart(node, tail),
            Step::RestartLeader(group, tail) => {
                if let Some(leader) = self.leader(group) {
                    self.restart(leader, tail);
                }
            }
        }
        self.network();
    }

    fn start(&mut self, node: u64) {
        self.cluster.start(node);
        if self.filled.contains(&node) {
            self.disk(Step::FillDisk(node));
        }
        for (a, b) in self.suspended.clone() {
            if a == node {
                self.suspend(a, b, true);
            }
        }
    }

    /// Crashes and restarts a node if it is running.
    fn restart(&mut self, node: u64, tail: Tail) {
        if self.cluster.running(node).is_some() {
            self.cluster.crash(node, tail);
            self.start(node);
        }
    }

    fn disk(&self, step: Step) {
        let (node, change): (_, &dyn Fn(&crate::disk::Power)) = match step {
            Step::SlowDisk(node, milliseconds) => (node, &move |power| {
                let max = Duration::from_millis(u64::from(milliseconds));
                power.set_sync(SyncTime { min: max / 4, max });
            }),
            Step::CrashAfter(node, points) => (node, &move |power| power.fail_after(points)),
            Step::CrashInSnapshot(node, changes) => {
                (node, &move |power| power.fail_in_snapshot(changes))
            }
            Step::HealthyDisk(node) => (node, &|power| power.set_sync(SyncTime::HEALTHY)),
            Step::Stall(node, milliseconds) => (node, &move |power| {
                let until = Instant::now() + Duration::from_millis(u64::from(milliseconds));
                power.stall_until(until);
            }),
            Step::FillDisk(node) => (node, &|power| power.set_low_on_space(true)),
            Step::FreeDisk(node) => (node, &|power| power.set_low_on_space(false)),
            _ => return,
        };
        if let Some(node) = self.cluster.running(node) {
            change(&node.storage.power);
        }
    }

    /// Crashes the nodes that run release 1, and gives them release 2 for their next start.
    pub(super) fn finish_upgrade(&mut self) {
        for node in 1..=self.nodes {
            if self.cluster.version(node) == Version::One {
                self.cluster.crash(node, Tail::Kept);
                self.cluster.prepare(node, Next::Version(Version::Two));
            }
        }
    }

    /// Crashes the nodes that use the previous protocol version, and upgrades them for their next
    /// start. A run on the manager keeps such nodes.
    pub(super) fn finish_protocol_upgrade(&mut self) {
        if !self.cluster.plan().features.has_old_protocol {
            return;
        }
        for node in 1..=self.nodes {
            if self.cluster.protocol(node) == Protocol::Previous {
                self.cluster.crash(node, Tail::Kept);
                self.cluster
                    .prepare(node, Next::Protocol(Protocol::Current));
            }
        }
    }

    /// Clears all faults and starts all nodes. The effects of the faults last until `drained`.
    pub(in crate::simulation) fn heal(&mut self) {
        self.stop_suspect();
        self.heal_only(|_| true);
    }

    /// Clears the faults of the nodes that satisfy `heals` and of the paths between them, and starts
    /// those nodes.
    fn heal_only(&mut self, heals: impl Fn(u64) -> bool) {
        self.cluster.read_only.store(false, Ordering::Relaxed);
        self.drained = self.drained.max(Instant::now());
        self.cluster.names.heal();
        self.filled.retain(|&node| !heals(node));
        let lasts = |a, b| !heals(self.cluster.current(a)) || !heals(self.cluster.current(b));
        self.cuts.retain(|&(a, b), _| lasts(a, b));
        self.impairment.retain(|&(a, b, _)| lasts(a, b));
        let suspended = std::mem::take(&mut self.suspended).into_iter();
        let (lasting, ended): (BTreeSet<_>, _) = suspended.partition(|&(a, b)| lasts(a, b));
        self.suspended = lasting;
        for (a, b) in ended {
            self.suspend(a, b, false);
        }
        for node in (1..=self.nodes).filter(|&node| heals(node)) {
            self.cluster.clocks.skew(node, 0);
            self.cluster.wall.set(node, 0);
            self.cluster.end_duplicate(node);
            // The power may have failed while the operator was waiting for another node.
            let running = self.cluster.running(node);
            if running.is_some_and(|running| !running.storage.power.is_on()) {
                self.cluster.crash(node, Tail::Kept);
            }
            self.cluster.manage(node);
            self.start(node);
            self.cluster.resume(node);
            self.cluster.rebind(node, self.cluster.address(node));
            self.cluster.renew(node, None);
            if let Some(node) = self.cluster.running(node) {
                node.storage.power.set_sync(SyncTime::HEALTHY);
                node.storage.power.never_fail();
                node.storage.power.set_low_on_space(false);
                self.drained = self.drained.max(node.storage.power.busy_until());
            }
        }
        self.network();
    }

    /// Waits for a scheduled power failure and returns the affected node.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub(super) async fn failure(&mut self, tail: Tail) -> u64 {
        self.cluster.failure(tail).await
    }
}
