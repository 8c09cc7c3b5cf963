//! Generates the mistakes of a careless operator, and the copies and backups that they need.

use std::time::Duration;

use rand::RngExt as _;
use rand::seq::{IndexedRandom as _, SliceRandom as _};

use super::Generator;
use crate::simulation::mistake::{
    Absence, Casualties, Mistake, Repair, Restore, RiskyAction, StateDamage,
};
use crate::simulation::schedule::Step;

/// The number of mistakes in a run. The later ones meet the copies and backups from before the
/// earlier ones.
const MISTAKES: u32 = 3;

/// The time between the copies of two nodes. Clients write in between, so the copies differ.
const COPY_INTERVAL: Duration = Duration::from_millis(200);

/// The most changes of leader that the survivor of a repair misses. That exceeds the number of
/// elections between two repairs.
const MISSED_TERMS_MAX: u8 = 16;

impl Generator {
    /// Spreads the mistakes over a run that takes `lasts`. Every node is copied before each of them.
    pub(super) fn mistakes(&mut self, lasts: Duration) {
        let period = lasts * 9 / 10 / MISTAKES;
        let repaired = self.rng.random_range(0..self.groups);
        let unplanned = self.rng.random_range(0..MISTAKES);
        self.online_backup();
        let mut has_repaired = false;
        for number in 0..MISTAKES {
            let first = self.node();
            for offset in 0..self.nodes {
                let node = 1 + (first + offset) % self.nodes;
                let after = period * number + COPY_INTERVAL * offset as u32;
                self.step(after, Step::CopyNode(node));
            }
            self.close_fault();
            // The meta group must survive the loss of two nodes.
            let can_repair = self.features.has_repair && self.nodes >= 5;
            let action = if can_repair && number != unplanned {
                self.repair(repaired, !std::mem::replace(&mut has_repaired, true))
            } else {
                self.risky_action()
            };
            let mistake = self.mistake(action);
            self.step(period * (number + 1), Step::Mistake(mistake));
            self.close_fault();
        }
        self.obedience(period * MISTAKES);
    }

    /// Takes nodes away in several ways together, after the mistake at the time `at`. An obedient operator then has to
    /// bring the cluster back.
    fn obedience(&mut self, at: Duration) {
        let can_repair = self.features.has_repair && self.nodes >= 5;
        let lost = self.rng.random_range(0..=if can_repair { 2 } else { 1 });
        let crashed = self.rng.random_range(0..=2 - lost);
        let stopped = self.rng.random_range(0..=2 - lost - crashed);
        // Two restored nodes may admit each other, so only a third one that is running can detect them.
        let running = self.nodes as usize - lost - crashed - stopped;
        let restored = self
            .rng
            .random_range(0..=2)
            .min(if running > 2 { 2 } else { 1 });

        let mut nodes: Vec<_> = (1..=self.nodes).collect();
        nodes.shuffle(&mut self.rng);
        let mut nodes = nodes.into_iter();
        let mut take = |count| nodes.by_ref().take(count).map(|node| 1 << (node - 1)).sum();
        let casualties = Casualties {
            lost: take(lost),
            crashed: take(crashed),
            stopped: take(stopped),
            restored: take(restored),
        };
        let copied = (1..=self.nodes).filter(|node| casualties.restored & (1 << (node - 1)) != 0);
        for node in copied {
            self.step(at, Step::CopyNode(node));
        }
        let mistake = Mistake {
            action: RiskyAction::Obey(casualties),
            absence: None,
            damage: None,
        };
        self.step(at, Step::Mistake(mistake));
        self.close_fault();
    }

    pub(super) fn copy_node(&mut self) {
        let node = self.node();
        self.step(Duration::ZERO, Step::CopyNode(node));
    }

    /// The first repair tends to give up recent writes, and the second to be offered them again.
    fn repair(&mut self, group: u32, is_first: bool) -> RiskyAction {
        let lags = self.rng.random_ratio(if is_first { 3 } else { 1 }, 4);
        let has_backup = self.rng.random_ratio(if is_first { 1 } else { 3 }, 4);
        let missed_terms = if lags {
            self.rng.random_range(1..=MISSED_TERMS_MAX)
        } else {
            0
        };
        let oldest = if self.rng.random() { 0 } else { u8::MAX };
        RiskyAction::Repair(Repair {
            group,
            missed_terms,
            backup_age: has_backup.then(|| self.rng.random_range(0..=oldest)),
        })
    }

    fn risky_action(&mut self) -> RiskyAction {
        match self.rng.random_range(0..4) {
            0 => RiskyAction::Wait,
            1 | 2 if self.features.has_factor => {
                let factor = [1, 1, 2, 2, 4].choose(&mut self.rng);
                RiskyAction::SetFactor(factor.copied().unwrap_or(1))
            }
            _ => {
                let all = (1 << self.nodes) - 1;
                let nodes = match self.rng.random_range(0..3) {
                    0 => all & !(1 << (self.node() - 1)),
                    _ => self.rng.random_range(1..=all),
                };
                let finished = match self.rng.random_range(0..3) {
                    0 => self.rng.random_range(0..=all),
                    _ => nodes,
                };
                RiskyAction::Restore(Restore {
                    nodes,
                    finished,
                    is_hasty: self.rng.random_ratio(1, 4),
                })
            }
        }
    }

    /// Chooses the circumstances of `action`.
    fn mistake(&mut self, action: RiskyAction) -> Mistake {
        let restored = match action {
            RiskyAction::Restore(restore) => restore.nodes,
            _ => 0,
        };
        let intact: Vec<_> = (1..=self.nodes)
            .filter(|node| restored & (1 << (node - 1)) == 0)
            .collect();
        let node = intact.choose(&mut self.rng).copied();
        let absence = match (action, self.rng.random_range(0..6)) {
            // The meta group cannot spare a third node.
            (RiskyAction::Repair(_), _) => None,
            // A restored copy may be from before the switch, and would then admit the node.
            (RiskyAction::Wait | RiskyAction::SetFactor(_), 3) => node.map(Absence::RolledBack),
            (RiskyAction::Wait, _) | (_, 0) => node.map(Absence::Dead),
            (_, 1) => node.map(Absence::Down),
            (_, 2) => node.map(Absence::CutOff),
            _ => None,
        };
        let is_damaged = match action {
            RiskyAction::Wait | RiskyAction::SetFactor(_) => self.rng.random_ratio(7, 8),
            RiskyAction::Restore(_) | RiskyAction::Repair(_) => self.rng.random_ratio(1, 3),
            RiskyAction::Obey(_) => false,
        };
        let damage = is_damaged.then(|| StateDamage {
            group: self.rng.random_range(0..self.groups),
            node: self.node(),
            leads: self.rng.random_ratio(2, 3),
            is_unreadable: self.rng.random_ratio(2, 3),
        });
        Mistake {
            action,
            absence,
            damage,
        }
    }
}
