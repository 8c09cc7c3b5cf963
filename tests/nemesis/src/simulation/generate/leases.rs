//! Generates multi-node fault sequences that attack two guarantees: a voter promises the leader not
//! to elect another node for a while, and a response confirms that the leader was still leading
//! when it was sent.

use std::time::Duration;

use rand::RngExt as _;
use rand::seq::SliceRandom as _;

use super::Generator;
use crate::cluster::Tail;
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

    /// Restarts a group's leader before any follower notices its absence.
    pub(super) fn restart_of_a_leader(&mut self) {
        let (group, tail) = (self.rng.random_range(0..self.groups), self.tail());
        self.step(Duration::ZERO, Step::RestartLeader(group, tail));
    }

    fn cut_off(&mut self, a: u64, b: u64, from: Duration, to: Duration) {
        for (a, b) in [(a, b), (b, a)] {
            self.step(from, Step::Cut(a, b));
            self.step(to, Step::Heal(a, b));
        }
    }

    fn tail(&mut self) -> Tail {
        [Tail::Kept, Tail::Torn, Tail::Lost][self.rng.random_range(0..3)]
    }
}
