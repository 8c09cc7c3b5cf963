//! Generates the faults of a simulation run from a seed.
//!
//! - `mix`: the kinds of fault that a run uses.
//! - `slow`: slow and partial faults.
//! - `network`: faults on network paths.
//! - `nodes`: faults in nodes, their disks and their certificates.
//! - `damage`: losses of stored data, at the moments when they are most dangerous.
//! - `disasters`: online backups, and the loss of a cluster or its majority.
//! - `mistakes`: the actions of a careless operator.
//! - `outages`: the lasting failure of a minority, with which every run ends.
//! - `groups`: operator requests.
//! - `leases`: sequences of faults across several nodes that attack leases and read confirmations.
//! - `upgrades`: changes to the software and the addresses of nodes.

mod damage;
mod disasters;
mod groups;
mod leases;
mod mistakes;
mod mix;
mod network;
mod nodes;
mod outages;
mod slow;
mod upgrades;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use super::schedule::{Fault, Schedule, Step};
use super::spec::{Kind, SimulationSpec, round, slot};
use crate::cluster::Features;

/// Generates faults in sequence. Two faults that would undo each other never overlap on one node.
struct Generator {
    rng: StdRng,
    kind: Kind,
    features: Features,
    nodes: u64,
    groups: u32,
    now: Duration,
    faults: Vec<Fault>,
    steps: Vec<(Duration, Step)>,
    /// The time until which each node is paused, down or duplicated.
    run_free: BTreeMap<u64, Duration>,
    /// The time until which each node's certificate is affected by a fault.
    certificate_free: BTreeMap<u64, Duration>,
    /// The number of nodes added so far.
    added: u64,
    /// The nodes removed so far.
    removed: BTreeSet<u64>,
    /// The nodes that have slow timeouts.
    slow: BTreeSet<u64>,
    /// Whether the groups were taken over.
    is_taken_over: bool,
    /// The node that keeps the previous protocol version for the whole run.
    never_upgraded: Option<u64>,
    /// The one node that may lose its durable states. Its clock may be years wrong, and in a cluster
    /// of five so may that of the next node.
    unreliable: u64,
}

impl Schedule {
    /// Generates the fault schedule for `seed`.
    pub fn generate(seed: u64, spec: &SimulationSpec) -> Self {
        let mut generator = Generator {
            rng: StdRng::seed_from_u64(seed),
            kind: spec.kind,
            features: spec.features,
            nodes: spec.nodes,
            groups: spec.groups,
            now: Duration::from_millis(500),
            faults: Vec::new(),
            steps: Vec::new(),
            run_free: BTreeMap::new(),
            certificate_free: BTreeMap::new(),
            added: 0,
            removed: BTreeSet::new(),
            slow: (1..=spec.nodes).collect(),
            is_taken_over: spec.kind.starts_unmanaged(seed),
            unreliable: 1 + seed / 2 % spec.nodes,
            never_upgraded: spec.kind.keeps_an_old_node(seed).then_some(1),
        };
        match spec.kind {
            Kind::Takeovers => {}
            _ if generator.is_taken_over => generator.take_over_all(),
            Kind::Losses | Kind::Restores => {}
            Kind::Node => generator.opening(round(seed), spec.lasts()),
            Kind::Careless => {
                if spec.features.has_releases {
                    generator.hold_release();
                }
                generator.mistakes(spec.lasts());
            }
            Kind::Disasters => generator.disaster(spec.lasts()),
            _ => generator.growth(),
        }
        if spec.has_zones(seed) {
            generator.zone_preferences(spec.lasts());
        }
        generator.close_fault();
        if spec.kind == Kind::Moves && slot(seed) == 11 {
            generator.remove_behind_partition();
            generator.close_fault();
        }
        let mix = mix::choose(spec, &mut generator.rng);
        let misses_replacement = spec.kind == Kind::Moves && slot(seed) == 7;
        // That outage needs every node to vote in every group, which other moves would undo.
        while !misses_replacement && generator.now < spec.lasts() {
            generator.fault(&mix);
            let ended = generator.close_fault();
            if spec.kind == Kind::Restarts {
                // An overlapping fault would spoil these multi-node sequences, so run them one at a
                // time.
                generator.now = generator.now.max(ended);
            }
            generator.now += generator
                .rng
                .random_range(Duration::ZERO..=spec.kind.rest_max());
        }
        if misses_replacement {
            generator.outage_after_missed_replacement(spec.lasts());
        } else if spec.kind != Kind::Careless {
            generator.outage(spec.lasts());
        }
        generator.close_fault();
        Self {
            faults: generator.faults,
        }
    }
}

impl Generator {
    /// Generates the steps that the features of a `Node` run need once.
    fn opening(&mut self, round: u64, lasts: Duration) {
        if self.features.has_read_replica {
            self.add_read_replica(lasts);
            self.close_fault();
        }
        // Nodes with an older protocol version do not report their replicas.
        let ships_faulty_release = self.features.has_releases
            && round % 4 == 2
            && !self.features.has_old_protocol
            && !self.features.has_disaster;
        if ships_faulty_release {
            self.ship_faulty_release();
            self.close_fault();
        }
        if self.features.has_disaster {
            self.online_backup();
            self.disaster(lasts);
            self.close_fault();
        } else if self.features.has_factor {
            self.add_node();
            self.close_fault();
        }
        match self.features.has_releases && !ships_faulty_release {
            true if round % 8 == 1 => self.upgrade_without_one_node(),
            true => self.hold_release(),
            false => {}
        }
    }

    /// Groups the steps generated since the last call into one fault. Returns the time at which it
    /// ends.
    fn close_fault(&mut self) -> Duration {
        let steps = std::mem::take(&mut self.steps);
        let ended = steps.iter().map(|&(at, _)| at).max();
        if !steps.is_empty() {
            let number = self.faults.len() + 1;
            self.faults.push(Fault { number, steps });
        }
        ended.unwrap_or_default()
    }

    fn milliseconds(&mut self, from: u64, to: u64) -> Duration {
        Duration::from_millis(self.rng.random_range(from..=to))
    }

    fn node(&mut self) -> u64 {
        self.rng.random_range(1..=self.nodes)
    }

    fn pair(&mut self) -> (u64, u64) {
        let a = self.node();
        let b = self.rng.random_range(1..self.nodes);
        (a, if b < a { b } else { b + 1 })
    }

    fn step(&mut self, after: Duration, step: Step) {
        self.steps.push((self.now + after, step));
    }

    /// Adds a step now, and another that undoes it after `lasts`.
    fn both(&mut self, lasts: Duration, done: Step, undone: Step) {
        self.step(Duration::ZERO, done);
        self.step(lasts, undone);
    }

    fn take(free: &mut BTreeMap<u64, Duration>, now: Duration, node: u64, lasts: Duration) -> bool {
        let free = free.entry(node).or_default();
        let taken = *free <= now;
        if taken {
            *free = now + lasts + Duration::from_millis(1);
        }
        taken
    }

    fn take_run(&mut self, node: u64, lasts: Duration) -> bool {
        Self::take(&mut self.run_free, self.now, node, lasts)
    }

    fn take_certificate(&mut self, node: u64, lasts: Duration) -> bool {
        Self::take(&mut self.certificate_free, self.now, node, lasts)
    }

    /// Generates a fault that starts now, unless its target is affected by a conflicting fault.
    fn fault(&mut self, mix: &[mix::Weighted]) {
        if self.kind == Kind::Presets && self.slow.len() > 1 {
            self.change_preset();
        } else if let Ok((_, generate)) = mix.choose_weighted(&mut self.rng, |it| it.0) {
            generate(self);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::mem::{Discriminant, discriminant};

    use quicraft_manager::GroupRole;

    use super::*;
    use crate::cluster::{Damage, Preset, Tail};
    use crate::kv::Version;
    use crate::simulation::schedule::{Disaster, Place, Remedy};
    use crate::simulation::{Impairment, Mistake, RiskyAction};

    #[test]
    fn seed_determines_the_schedule() {
        let schedule = |seed| SimulationSpec::of(Kind::Node, seed).schedule(seed);
        assert_eq!(schedule(7), schedule(7));
        assert_ne!(schedule(7), schedule(8));
    }

    #[test]
    fn most_seeds_run_through_the_quicraft_crate() {
        assert!((1..=40).filter(|&seed| Kind::of(seed).uses_api()).count() > 20);
    }

    const PLACE: Place = Place {
        node: 1,
        groups: 1,
        role: Some(GroupRole::Voter),
        by: 1,
    };

    /// Four hundred runs cover every kind of fault that the simulator supports.
    #[test]
    fn four_hundred_seeds_cover_every_kind_of_fault() {
        let all = [
            Step::Cut(1, 2),
            Step::Split(1),
            Step::Pause(1),
            Step::Crash(1, Tail::Kept),
            Step::CrashAfter(1, 0),
            Step::CrashInSnapshot(1, 0),
            Step::Stop(1),
            Step::SlowDisk(1, 1),
            Step::Stall(1, 1),
            Step::SlowShard(0, 1, 1, 1),
            Step::SlowCopies(0, 1, 1, 1),
            Step::Flood(0, 1),
            Step::Skew(1, 1),
            Step::SetClock(1, 1),
            Step::SetClocksBack(1),
            Step::ChangeShards(1),
            Step::LoseStates(1),
            Step::Renew(1),
            Step::Expire(1, 1),
            Step::Revoke(1),
            Step::Rebind(1),
            Step::Suspend(1, 2),
            Step::Duplicate(1, true),
            Step::StartOldCopy(1),
            Step::Transfer(0, 1),
            Step::Drain(1),
            Step::Snapshot(0, 1),
            Step::Elect(0, 1),
            Step::Add(6),
            Step::AddReadReplica(6),
            Step::Remove(1),
            Step::Place(PLACE),
            Step::Restart(1, Tail::Kept),
            Step::RestartLeader(0, Tail::Kept),
            Step::Install(1, Version::Two),
            Step::Move(1),
            Step::FailDns,
            Step::ReadOnly,
            Step::AnnounceAddress(1),
            Step::SetPreset(1, Preset::Fast),
            Step::BackUp(1),
            Step::CopyNode(1),
            Step::Mistake(Mistake {
                action: RiskyAction::Wait,
                absence: None,
                damage: None,
            }),
            Step::Damage(1, Damage::Wiped),
            Step::CreateGroup(1),
            Step::DeleteGroup(1),
            Step::PreferZone(1),
            Step::FillDisk(1),
            Step::Swap(1, 2),
            Step::FreezeDns,
            Step::SlowDns(1),
            Step::BackUpOnline(1),
            Step::HoldRelease(1),
            Step::ActivateRelease(1),
            Step::Rebuild(0, 1),
            Step::SetReplicas(1, 3),
            Step::PauseRebalancing(1, true),
            Step::Disaster(Disaster {
                node: 1,
                remedy: Remedy::Restore,
                crash_after: None,
            }),
        ];
        let impairments = [
            Impairment::Loss(1),
            Impairment::Delay(1),
            Impairment::Jitter(1),
            Impairment::Reordering(1),
            Impairment::Duplication(1),
            Impairment::Corruption(1),
            Impairment::Bandwidth(1),
            Impairment::ShortQueue(1),
            Impairment::Mtu(1),
            Impairment::LostBatches,
            Impairment::LostMarks,
        ];
        let schedules =
            (1..=400).map(|seed| SimulationSpec::of(Kind::of(seed), seed).schedule(seed));
        let steps: Vec<_> = schedules.flat_map(|schedule| schedule.steps()).collect();
        let generated: Vec<Discriminant<Step>> =
            steps.iter().map(|(_, step)| discriminant(step)).collect();
        for step in all {
            assert!(generated.contains(&discriminant(&step)), "{step:?}");
        }
        for wanted in impairments {
            let generated = steps.iter().any(|(_, step)| {
                matches!(step, Step::Begin(_, _, impairment) if discriminant(impairment) == discriminant(&wanted))
            });
            assert!(generated, "{wanted:?}");
        }
    }
}
