//! Generates faults on the network paths between nodes.

use rand::RngExt as _;

use super::Generator;
use crate::simulation::impairment::Impairment;
use crate::simulation::schedule::Step;

/// The impairments that drop only certain kinds of datagram. QUIC requires 1,200 bytes, and jumbo frames
/// carry 8,952.
const FILTERS: [Impairment; 5] = [
    Impairment::Mtu(1_200),
    Impairment::Mtu(1_452),
    Impairment::Mtu(8_952),
    Impairment::LostBatches,
    Impairment::LostMarks,
];

impl Generator {
    pub(super) fn partition(&mut self) {
        let lasts = self.milliseconds(100, 6_000);
        let (a, b) = self.pair();
        match self.rng.random_range(0..4) {
            0 => self.both(lasts, Step::Cut(a, b), Step::Heal(a, b)),
            1 => {
                self.both(lasts, Step::Cut(a, b), Step::Heal(a, b));
                self.both(lasts, Step::Cut(b, a), Step::Heal(b, a));
            }
            2 => {
                // One node either receives nothing or can reach no other node.
                let deaf = self.rng.random();
                for other in (1..=self.nodes).filter(|&other| other != a) {
                    let (from, to) = if deaf { (other, a) } else { (a, other) };
                    self.both(lasts, Step::Cut(from, to), Step::Heal(from, to));
                }
            }
            _ => {
                let side = self.rng.random_range(1..(1 << self.nodes) - 1);
                self.both(lasts, Step::Split(side), Step::Rejoin(side));
            }
        }
    }

    pub(super) fn impairment(&mut self) {
        let lasts = self.milliseconds(500, 8_000);
        let rng = &mut self.rng;
        let impairment = match rng.random_range(0..9) {
            0 => Impairment::Loss(rng.random_range(1..=40)),
            1 => Impairment::Delay(rng.random_range(1..=300)),
            2 => Impairment::Jitter(rng.random_range(1..=200)),
            3 => Impairment::Reordering(rng.random_range(1..=50)),
            4 => Impairment::Duplication(rng.random_range(1..=50)),
            5 => Impairment::Corruption(rng.random_range(1..=20)),
            6 => Impairment::Bandwidth(rng.random_range(1..=20)),
            7 => Impairment::ShortQueue(rng.random_range(3..=60)),
            _ => FILTERS[rng.random_range(0..FILTERS.len())],
        };
        let pairs: Vec<_> = if rng.random_bool(0.5) {
            let nodes = 1..=self.nodes;
            nodes
                .clone()
                .flat_map(|a| nodes.clone().map(move |b| (a, b)))
                .filter(|(a, b)| a != b)
                .collect()
        } else {
            vec![self.pair()]
        };
        for (a, b) in pairs {
            self.both(
                lasts,
                Step::Begin(a, b, impairment),
                Step::End(a, b, impairment),
            );
        }
    }

    pub(super) fn suspend_peer(&mut self) {
        let lasts = self.milliseconds(50, 4_000);
        let (a, b) = self.pair();
        self.both(lasts, Step::Suspend(a, b), Step::Unsuspend(a, b));
    }
}
