//! Generates a random fault schedule from a seed and applies it to a cluster.

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::time::{Instant, sleep_until};

use super::callers::Callers;
use super::cluster::SimCluster;
use crate::cluster::{MS, host_name, node_id};
use crate::switch::address;

/// One step of a schedule, which injects or clears a fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Step {
    /// Blocks all traffic between two nodes.
    Cut(u64, u64),
    /// Blocks traffic from the first node to the second.
    CutOneWay(u64, u64),
    /// Undoes `Cut` or `CutOneWay`.
    Mend(u64, u64),
    /// Pauses a node like SIGSTOP.
    Pause(u64),
    /// Resumes a node like SIGCONT.
    Resume(u64),
    /// Kills a node like `kill -9`.
    Crash(u64),
    /// Shuts a node down gracefully.
    Stop(u64),
    /// Restarts a node at its bound address.
    Restart(u64),
    /// Restarts a node at an address that its peers do not know yet.
    RestartElsewhere(u64),
    /// Changes a node's address while its socket stays open.
    Rebind(u64),
    /// Points a node's host name to its current address.
    Rename(u64),
    /// Suspends the second node in the first node's roster.
    SuspendPeer(u64, u64),
    /// Undoes `SuspendPeer`.
    ResumePeer(u64, u64),
    /// Gives a node new credentials.
    Renew(u64),
}

/// A list of steps in chronological order.
#[derive(Clone, PartialEq, Eq)]
pub struct Schedule {
    steps: Vec<(Duration, Step)>,
}

impl fmt::Debug for Schedule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (at, step) in &self.steps {
            writeln!(f, "  {at:>9?}  {step:?}")?;
        }
        Ok(())
    }
}

/// Generates faults in sequence, so that two of the same kind never overlap on one node or pair.
struct Generator {
    rng: StdRng,
    nodes: u64,
    pace: u64,
    now: Duration,
    steps: Vec<(Duration, Step)>,
    node_free: BTreeMap<u64, Duration>,
    pair_free: BTreeMap<(u64, u64), Duration>,
}

impl Generator {
    /// Returns a random duration of `from` to `to` milliseconds, divided by the pace.
    fn between(&mut self, from: u64, to: u64) -> Duration {
        let millis = (from / self.pace)..=(to / self.pace);
        Duration::from_millis(self.rng.random_range(millis))
    }

    /// Returns two different random nodes.
    fn pair(&mut self) -> (u64, u64) {
        let a = self.rng.random_range(1..=self.nodes);
        let b = self.rng.random_range(1..self.nodes);
        // `b` was chosen from a range without `a`, so the IDs from `a` on move up by one.
        if b < a { (a, b) } else { (a, b + 1) }
    }

    fn step(&mut self, after: Duration, step: Step) {
        self.steps.push((self.now + after, step));
    }

    /// Reserves a pair of nodes for `lasts`. Returns `false` if another fault still affects the
    /// pair.
    fn take_pair(&mut self, a: u64, b: u64, lasts: Duration) -> bool {
        let free_at = self.pair_free.entry((a.min(b), a.max(b))).or_default();
        if *free_at > self.now {
            return false;
        }
        *free_at = self.now + lasts + MS;
        true
    }

    fn take_node(&mut self, node: u64, lasts: Duration) -> bool {
        let free_at = self.node_free.entry(node).or_default();
        if *free_at > self.now {
            return false;
        }
        *free_at = self.now + lasts + MS;
        true
    }

    /// Adds a fault that starts now. Returns `false` if the chosen node or pair already has one.
    fn fault(&mut self) -> bool {
        let (a, b) = self.pair();
        match self.rng.random_range(0..9) {
            kind @ (0 | 1) => {
                let lasts = self.between(100, 6_000);
                if !self.take_pair(a, b, lasts) {
                    return false;
                }
                let cut = if kind == 0 {
                    Step::Cut(a, b)
                } else {
                    Step::CutOneWay(a, b)
                };
                self.step(Duration::ZERO, cut);
                self.step(lasts, Step::Mend(a, b));
            }
            2 => {
                let lasts = self.between(50, 5_000);
                if !self.take_node(a, lasts) {
                    return false;
                }
                self.step(Duration::ZERO, Step::Pause(a));
                self.step(lasts, Step::Resume(a));
            }
            kind @ (3..=5) => {
                let lasts = self.between(0, 4_000);
                let renamed = lasts + self.between(0, 2_000);
                if !self.take_node(a, renamed) {
                    return false;
                }
                let (end, start) = match kind {
                    3 => (Step::Crash(a), Step::Restart(a)),
                    4 => (Step::Crash(a), Step::RestartElsewhere(a)),
                    _ => (Step::Stop(a), Step::Restart(a)),
                };
                self.step(Duration::ZERO, end);
                self.step(lasts, start);
                self.step(renamed, Step::Rename(a));
            }
            6 => {
                let renamed = self.between(0, 2_000);
                if !self.take_node(a, renamed) {
                    return false;
                }
                self.step(Duration::ZERO, Step::Rebind(a));
                self.step(renamed, Step::Rename(a));
            }
            7 => {
                let lasts = self.between(50, 3_000);
                if !self.take_pair(a, b, lasts) {
                    return false;
                }
                self.step(Duration::ZERO, Step::SuspendPeer(a, b));
                self.step(lasts, Step::ResumePeer(a, b));
            }
            _ => self.step(Duration::ZERO, Step::Renew(a)),
        }
        true
    }
}

impl Schedule {
    /// Generates a schedule of `faults` faults, some of which overlap. At a `pace` of 1 they last
    /// up to six seconds. At 20, most last about as long as a handshake.
    ///
    /// # Panics
    ///
    /// If `pace` is 0.
    pub fn draw(seed: u64, nodes: u64, faults: usize, pace: u64) -> Self {
        assert!(pace > 0, "the pace must be greater than 0");
        let mut generator = Generator {
            rng: StdRng::seed_from_u64(seed),
            nodes,
            pace,
            now: Duration::from_millis(500 / pace),
            steps: Vec::new(),
            node_free: BTreeMap::new(),
            pair_free: BTreeMap::new(),
        };
        let mut generated = 0;
        while generated < faults {
            if generator.fault() {
                generated += 1;
            }
            let pause = generator.between(0, 2_000);
            generator.now += pause;
        }
        let mut steps = generator.steps;
        steps.sort_by_key(|(at, _)| *at);
        Self { steps }
    }

    /// Applies each step at its offset from now, and returns the time of the last one.
    pub async fn play(&self, cluster: &mut SimCluster, callers: &Callers) -> Instant {
        let start = Instant::now();
        let mut injector = Injector {
            cluster,
            callers,
            cuts: BTreeMap::new(),
            moves: 100,
        };
        for (at, step) in &self.steps {
            sleep_until(start + *at).await;
            injector.play(*step).await;
        }
        Instant::now()
    }
}

/// Applies steps to a cluster.
struct Injector<'a> {
    cluster: &'a mut SimCluster,
    callers: &'a Callers,
    /// The IP addresses of each pair when it was cut. A node may move before the cut is undone.
    cuts: BTreeMap<(u64, u64), Vec<(IpAddr, IpAddr)>>,
    /// The number of the last address that a node moved to. Each address is used only once.
    moves: u8,
}

impl Injector<'_> {
    async fn play(&mut self, step: Step) {
        let cluster = &mut *self.cluster;
        match step {
            Step::Cut(a, b) | Step::CutOneWay(a, b) => {
                let hosts = (cluster.ip(a), cluster.ip(b));
                self.cuts.entry((a, b)).or_default().push(hosts);
                match step {
                    Step::Cut(..) => cluster.cut(a, b),
                    _ => cluster.cut_one_way(a, b),
                }
            }
            Step::Mend(a, b) => {
                for (a, b) in self.cuts.remove(&(a, b)).unwrap_or_default() {
                    cluster.switch.unblock(a, b);
                }
            }
            Step::Pause(node) => cluster.pause(node),
            Step::Resume(node) => cluster.resume(node),
            Step::Crash(node) => {
                never_two_links(cluster, node);
                self.callers.leave(node);
                cluster.crash(node).await;
            }
            Step::Stop(node) => {
                never_two_links(cluster, node);
                let report = cluster.stop(node, 500 * MS).await;
                assert!(report.tasks_ended, "node {node}: {report:?}");
                self.callers.leave(node);
            }
            Step::Restart(node) => cluster.restart(node).await,
            Step::RestartElsewhere(node) => {
                self.moves += 1;
                cluster.restart_at(node, address(self.moves)).await;
            }
            Step::Rebind(node) => {
                self.moves += 1;
                cluster.rebind(node, address(self.moves));
            }
            Step::Rename(node) => {
                let address = cluster.seen(node);
                cluster.names.set(&host_name(node), vec![address]);
            }
            Step::SuspendPeer(at, peer) => {
                self.change_roster(at, |roster| roster.suspend(node_id(peer)))
            }
            Step::ResumePeer(at, peer) => {
                self.change_roster(at, |roster| roster.resume(node_id(peer)))
            }
            Step::Renew(node) => cluster.renew(node),
        }
        if let Step::Restart(_) | Step::RestartElsewhere(_) = step {
            self.callers.follow(self.cluster);
        }
    }

    /// Changes the roster of node `at`, if it is running.
    fn change_roster(&self, at: u64, change: impl FnOnce(&quicraft_transport::Roster) -> bool) {
        if let Some(node) = self.cluster.nodes().find(|node| node.id == at) {
            assert!(
                change(node.transport.roster()),
                "the roster knows all nodes"
            );
        }
    }
}

/// Checks the link counters of a node that is about to stop, before they are lost.
fn never_two_links(cluster: &SimCluster, node: u64) {
    for link in cluster.node(node).transport.status() {
        assert!(link.links_max <= 1, "node {node}: {link:#?}");
    }
}
