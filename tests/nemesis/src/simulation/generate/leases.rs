//! Generates multi-node fault sequences that attack two guarantees: a voter promises the leader not
//! to elect another node for a while, and a response confirms that the leader was still leading
//! when it was sent.

use std::time::Duration;

use rand::RngExt as _;
use rand::seq::{IteratorRandom as _, SliceRandom as _};

use super::Generator;
use crate::cluster::{Preset, Tail};
use crate::simulation::impairment::Impairment;
use crate::simulation::schedule::Step;

/// How long a voter refuses to elect another node after hearing from a leader, in milliseconds.
/// This is openraft's maximum election timeout.
const LEASE: u64 = 2_000;
/// The longest delay of a congested path, in milliseconds. It is just below the timeout of a link.
const QUEUED_MAX: u64 = 3_950;

impl Generator {
    /// Cuts a node off from one peer, and later from the others, which restart at that moment.
    ///
    /// If the node is the leader, its lease outlasts the voters' memory of having granted it.
    /// Clients do not write until the restart, so the first peer misses no entries and can be
    /// elected immediately.
    pub(super) fn restart_voters_under_lease(&mut self) {
        let (leader, apart) = self.pair();
        let before = self.milliseconds(LEASE, 2 * LEASE);
        let lasts = before + self.milliseconds(LEASE / 2, 3 * LEASE / 2);
        self.cut_off(leader, apart, Duration::ZERO, lasts);
        self.both(before, Step::ReadOnly, Step::ReadWrite);
        for node in 1..=self.nodes {
            if node != leader && node != apart && self.take_run(node, lasts) {
                let tail = self.tail();
                self.cut_off(leader, node, before, lasts);
                self.step(before, Step::Restart(node, tail));
            }
        }
    }

    /// Delays all traffic to a node, and shortly afterwards drops all traffic from it.
    ///
    /// If the node is the leader, the others elect a new one while their last responses are still
    /// in flight. Clients pause writing from the cut until the election, because openraft
    /// distinguishes responses by the end of the log.
    pub(super) fn late_responses(&mut self) {
        let (leader, late) = (
            self.node(),
            self.rng.random_range(QUEUED_MAX - 500..=QUEUED_MAX),
        );
        let (heard, lasts) = (
            self.milliseconds(5, 400),
            Duration::from_millis(late + LEASE),
        );
        let late = Impairment::Delay(late as u16);
        let elected = heard + self.milliseconds(3 * LEASE / 2, 7 * LEASE / 4);
        self.step(heard, Step::ReadOnly);
        self.step(elected, Step::ReadWrite);
        for other in (1..=self.nodes).filter(|&other| other != leader) {
            self.both(
                lasts,
                Step::Begin(other, leader, late),
                Step::End(other, leader, late),
            );
            self.step(heard, Step::Cut(leader, other));
            self.step(lasts, Step::Heal(leader, other));
        }
    }

    /// Restarts all nodes in turn, faster than leases expire.
    pub(super) fn quick_restarts(&mut self) {
        let mut nodes: Vec<_> = (1..=self.nodes).collect();
        nodes.shuffle(&mut self.rng);
        let mut after = Duration::ZERO;
        for node in nodes {
            if self.take_run(node, after) {
                let tail = self.tail();
                self.step(after, Step::Restart(node, tail));
                after += self.milliseconds(50, LEASE / 2);
            }
        }
    }

    /// Slows all disks down, and then cuts the power of all nodes at the same instant. A write
    /// survives only if a node has really synced it.
    pub(super) fn power_cut(&mut self) {
        let (sync, after) = (
            self.rng.random_range(20..=300),
            self.milliseconds(300, 1_500),
        );
        for node in 1..=self.nodes {
            if self.take_run(node, after) {
                let tail = [Tail::Torn, Tail::Lost][self.rng.random_range(0..2)];
                self.both(after, Step::SlowDisk(node, sync), Step::Restart(node, tail));
            }
        }
    }

    /// Restarts a group's leader before any follower notices its absence.
    pub(super) fn restart_of_a_leader(&mut self) {
        let (group, tail) = (self.rng.random_range(0..self.groups), self.tail());
        self.step(Duration::ZERO, Step::RestartLeader(group, tail));
    }

    /// Restarts a node with the other timeouts, working towards a cluster in which only one node is
    /// slow. The node stays down until any lease that it granted has expired, as the documentation
    /// of the presets requires.
    pub(super) fn change_preset(&mut self) {
        let (any, lasts) = (self.node(), self.milliseconds(LEASE, LEASE + 500));
        let node = if self.slow.len() > 1 {
            self.slow_node()
        } else {
            any
        };
        if !self.take_run(node, lasts) {
            return;
        }
        let preset = if self.slow.remove(&node) {
            [Preset::Fast, Preset::Fast, Preset::Adaptive][self.rng.random_range(0..3)]
        } else {
            self.slow.insert(node);
            Preset::Slow
        };
        self.both(lasts, Step::SetPreset(node, preset), Step::Start(node));
        self.now += lasts;
    }

    /// Returns a node with slow timeouts, or any node if there is none.
    fn slow_node(&mut self) -> u64 {
        let slow = self.slow.iter().copied().choose(&mut self.rng);
        slow.unwrap_or_else(|| self.node())
    }

    /// Makes a slow node the leader of all groups, and then cuts it off. Its lease may be longer
    /// than the time that the other nodes take to elect a new leader.
    pub(super) fn isolate_new_leader(&mut self) {
        let (leader, from) = (self.slow_node(), self.milliseconds(300, 1_000));
        let to = from + self.milliseconds(LEASE / 2, 3 * LEASE / 2);
        for group in 0..self.groups {
            self.step(Duration::ZERO, Step::Transfer(group, leader));
        }
        for other in (1..=self.nodes).filter(|&other| other != leader) {
            self.cut_off(leader, other, from, to);
        }
    }

    pub(super) fn cut_off(&mut self, a: u64, b: u64, from: Duration, to: Duration) {
        for (a, b) in [(a, b), (b, a)] {
            self.step(from, Step::Cut(a, b));
            self.step(to, Step::Heal(a, b));
        }
    }

    pub(super) fn tail(&mut self) -> Tail {
        [Tail::Kept, Tail::Torn, Tail::Lost][self.rng.random_range(0..3)]
    }
}
