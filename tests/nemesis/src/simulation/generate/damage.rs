//! Generates losses of stored data. Most of them strike while the damaged node holds one of the only
//! two copies of recent writes, and the node with the other copy is unreachable.

use std::time::Duration;

use quicraft_transport::internal::limits::AGE_INTERVAL;
use rand::RngExt as _;

use super::Generator;
use crate::cluster::Damage;
use crate::disk::FileDamage;
use crate::simulation::schedule::Step;

/// The time before which a fault is usually the first damage of its run.
const EARLY: Duration = Duration::from_secs(8);

const LOSSES: [Damage; 14] = [
    Damage::Files(FileDamage::AllDeleted),
    Damage::Files(FileDamage::NewestDeleted),
    Damage::Files(FileDamage::OneDeleted),
    Damage::Files(FileDamage::Truncated),
    Damage::Files(FileDamage::Zeroed),
    Damage::Files(FileDamage::BitFlip),
    Damage::BitFlipInUse,
    Damage::BitFlipInUse,
    Damage::IncarnationLost,
    Damage::Wiped,
    Damage::Wiped,
    Damage::Unmounted,
    Damage::Unmounted,
    Damage::Unmounted,
];

impl Generator {
    pub(super) fn lose_data(&mut self) {
        let (node, kind) = (self.node(), self.rng.random_range(0..LOSSES.len()));
        // A node opens a group that was taken over before it knows that it has lost its disk.
        let is_wiped = self.is_taken_over && (self.now < EARLY || self.rng.random());
        self.damage(
            node,
            if is_wiped {
                Damage::Wiped
            } else {
                LOSSES[kind]
            },
        );
    }

    /// Backs a node up, lets it run for a while, and restores it. Early in a run, the node may instead
    /// return to one of the copies that are taken while it runs.
    pub(super) fn restore(&mut self) {
        if self.now < EARLY && self.rng.random() {
            // Peers recognise a copy only if they have stayed connected to the node since it was taken.
            self.now += AGE_INTERVAL * 5 / 2;
            let node = self.node();
            return self.damage(node, Damage::RolledBack);
        }
        let (mut node, lasts) = (self.node(), self.milliseconds(0, 200));
        if self.nodes > 3 && self.rng.random() {
            // The backup lacks groups that the node has rejoined by the time of the restore.
            node = self.nodes;
            let away = self.milliseconds(1_000, 3_000);
            self.spare_voter_leaves_for(away + lasts + Duration::from_millis(500));
            self.now += away;
        }
        self.both(lasts, Step::BackUp(node), Step::Start(node));
        let runs = self.milliseconds(1_000, 4_000);
        self.now += runs;
        self.damage(node, Damage::Restored);
    }

    /// Damages a node and restarts it. No other fault begins in the meantime.
    fn damage(&mut self, node: u64, damage: Damage) {
        let mut lasts = self.milliseconds(0, 500);
        let (mut from, mut to) = (Duration::ZERO, Duration::ZERO);
        if self.rng.random_ratio(3, 4) {
            from = self.milliseconds(1_000, 3_000);
            to = from + self.milliseconds(5_000, 7_000);
            self.leave_with_lagging_node(node, from, to);
        }
        self.step(from, Step::Damage(node, damage));
        if damage == Damage::BitFlipInUse {
            // A leader reads its log to serve the lagging node.
            for group in 0..self.groups {
                self.step(Duration::from_millis(300), Step::Transfer(group, node));
            }
            lasts += self.milliseconds(0, 4_000);
            let tail = self.tail();
            self.step(from + lasts, Step::Crash(node, tail));
        }
        self.step(from + lasts, Step::Start(node));
        self.now += to.max(from + lasts);
    }

    /// Lets another node miss all writes until `from`, and then lets `node` reach only that node
    /// until `to`. If `node` votes, the two can elect a leader that lacks acknowledged writes.
    fn leave_with_lagging_node(&mut self, node: u64, from: Duration, to: Duration) {
        let lagging = (node + self.rng.random_range(0..self.nodes - 1)) % self.nodes + 1;
        let drained = Duration::from_millis(200);
        self.step(Duration::ZERO, Step::Drain(lagging));
        self.cut_off(lagging, node, drained, from);
        for other in (1..=self.nodes).filter(|other| ![node, lagging].contains(other)) {
            self.cut_off(lagging, other, drained, to);
            self.cut_off(node, other, from, to);
        }
        if self.rng.random() {
            // The lagging node then knows only what it has stored about the damaged node.
            let tail = self.tail();
            self.step(from, Step::Restart(lagging, tail));
        }
    }
}
