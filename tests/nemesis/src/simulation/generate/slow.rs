//! Generates slow and partial faults, which leave a node neither working nor clearly dead.
//!
//! Their sizes range from well below the shortest timeout in the product (300 ms, after which a peer
//! counts as failed) to above the timeouts of links, requests, disks and probes (3 to 10 s).

use std::time::Duration;

use rand::RngExt as _;

use super::Generator;
use crate::simulation::impairment::Impairment;
use crate::simulation::schedule::Step;

/// The longest delay, stall or pause, in milliseconds.
const LONGEST: u16 = 12_000;
/// The number of steps in which a gradual delay builds up.
const RAMP_STEPS: u16 = 8;

impl Generator {
    /// Returns a number in which every order of magnitude between the bounds is equally likely.
    fn wide(&mut self, from: u16, to: u16) -> u16 {
        let logarithm = self
            .rng
            .random_range(f64::from(from).ln()..=f64::from(to).ln());
        (logarithm.exp() as u16).clamp(from, to)
    }

    /// Returns the paths to one node, from one node, both of these, or between one pair of nodes.
    fn paths_of_one_node(&mut self) -> Vec<(u64, u64)> {
        let (node, peer) = self.pair();
        let others = (1..=self.nodes).filter(|&other| other != node);
        let incoming = others.clone().map(|other| (other, node));
        let outgoing = others.map(|other| (node, other));
        match self.rng.random_range(0..6) {
            0..=2 => incoming.collect(),
            3 => outgoing.collect(),
            4 => incoming.chain(outgoing).collect(),
            _ => vec![(node, peer), (peer, node)],
        }
    }

    fn impair(&mut self, paths: &[(u64, u64)], how: Impairment, from: Duration, to: Duration) {
        for &(a, b) in paths {
            self.step(from, Step::Begin(a, b, how));
            self.step(to, Step::End(a, b, how));
        }
    }

    /// Delays datagrams, either suddenly or like a queue that fills up.
    pub(super) fn long_delay(&mut self) {
        let (paths, delay) = (self.paths_of_one_node(), self.wide(50, LONGEST));
        let lasts = self.milliseconds(1_000, 8_000);
        let steps = [1, 1, RAMP_STEPS][self.rng.random_range(0..3)];
        for step in 0..steps {
            let from = lasts * u32::from(step) / u32::from(steps + 1);
            self.impair(&paths, Impairment::Delay(delay / steps), from, lasts);
        }
    }

    pub(super) fn heavy_loss(&mut self) {
        let (paths, lasts) = (self.paths_of_one_node(), self.milliseconds(1_000, 10_000));
        let loss = Impairment::Loss(self.rng.random_range(30..=95));
        self.impair(&paths, loss, Duration::ZERO, lasts);
    }

    /// Slows down the syncs of one node or of all nodes, or makes one disk hang.
    pub(super) fn slow_disk(&mut self) {
        let (node, lasts) = (self.node(), self.milliseconds(500, 8_000));
        let (sync, stall) = (self.wide(5, 5_000), self.wide(50, LONGEST));
        let nodes = match self.rng.random_range(0..5) {
            0 | 1 => return self.step(Duration::ZERO, Step::Stall(node, stall)),
            2 => 1..=self.nodes,
            _ => node..=node,
        };
        for node in nodes {
            self.both(lasts, Step::SlowDisk(node, sync), Step::HealthyDisk(node));
        }
    }

    /// Makes a shard's state machine slow or stuck, on one node or on all nodes.
    pub(super) fn slow_shard(&mut self) {
        let (group, node) = (self.rng.random_range(0..self.groups), self.node());
        let (batch, lasts) = (self.wide(20, LONGEST), self.wide(500, LONGEST));
        let nodes = match self.rng.random_ratio(1, 3) {
            true => 1..=self.nodes,
            false => node..=node,
        };
        for node in nodes {
            self.step(Duration::ZERO, Step::SlowShard(group, node, batch, lasts));
        }
    }

    /// Makes saving and loading a shard slow on all nodes, while a node restarts and may need a copy.
    pub(super) fn slow_copies(&mut self) {
        let (group, each) = (
            self.rng.random_range(0..self.groups),
            self.wide(200, LONGEST),
        );
        for node in 1..=self.nodes {
            self.step(Duration::ZERO, Step::SlowCopies(group, node, each, LONGEST));
        }
        self.stop_and_start();
    }

    pub(super) fn flood(&mut self) {
        let (group, node) = (self.rng.random_range(0..self.groups), self.node());
        self.step(Duration::ZERO, Step::Flood(group, node));
    }

    pub(super) fn low_space(&mut self) {
        let (node, lasts) = (self.node(), self.milliseconds(500, 8_000));
        self.both(lasts, Step::FillDisk(node), Step::FreeDisk(node));
    }

    /// Pauses a node once or repeatedly, like a CPU quota or a machine that is swapping.
    pub(super) fn pauses(&mut self) {
        let (node, lasts) = (self.node(), self.milliseconds(0, 8_000));
        let pause = Duration::from_millis(self.wide(50, LONGEST).into());
        let period = pause + Duration::from_millis(self.wide(20, 2_000).into());
        if !self.take_run(node, lasts + pause) {
            return;
        }
        let mut at = Duration::ZERO;
        while at <= lasts {
            self.step(at, Step::Pause(node));
            self.step(at + pause, Step::Resume(node));
            at += period;
        }
    }

    /// Restarts two nodes at each other's addresses. Their names may follow only later.
    pub(super) fn swap_addresses(&mut self) {
        let ((a, b), down) = (self.pair(), self.milliseconds(100, 2_000));
        if !(self.take_run(a, down) && self.take_run(b, down)) {
            return;
        }
        let late = down + Duration::from_millis(self.wide(50, LONGEST).into());
        self.both(late, Step::FreezeDns, Step::RestoreDns);
        self.step(Duration::ZERO, Step::Swap(a, b));
        self.step(down, Step::Start(a));
        self.step(down, Step::Start(b));
    }

    /// Makes name lookups slow, while a node restarts and needs them.
    pub(super) fn slow_names(&mut self) {
        let (latency, lasts) = (self.wide(50, LONGEST), self.milliseconds(1_000, 8_000));
        self.both(lasts, Step::SlowDns(latency), Step::RestoreDns);
        self.stop_and_start();
    }
}
