//! Long random event sequences that combine all faults, on three nodes. The three pairs have
//! independent state machines, but a node crashes, pauses or stops in all of its pairs together.

use crate::scenarios::pair;
use crate::steps::Action;
use crate::world::{CLONE, Scenario, World};

/// The nodes of each pair, smaller first.
const PAIRS: [[usize; 2]; 3] = [[0, 1], [0, 2], [1, 2]];
/// A budget that exceeds the length of any walk.
const ENOUGH: u8 = 250;

/// A seeded pseudorandom number generator (splitmix64).
struct Random(u64);

impl Random {
    fn below(&mut self, bound: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut word = self.0;
        word = (word ^ (word >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        word = (word ^ (word >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        ((word ^ (word >> 31)) % bound as u64) as usize
    }
}

/// Builds a step for the process with a given index.
type OfNode = fn(usize) -> Action;

/// If `action` affects a whole node rather than one pair, returns the process index and a
/// constructor for the same step in other pairs.
fn of_node(action: Action) -> Option<(usize, OfNode)> {
    match action {
        Action::Crash { place } => Some((place, |place| Action::Crash { place })),
        Action::Start { place } => Some((place, |place| Action::Start { place })),
        Action::Pause { place } => Some((place, |place| Action::Pause { place })),
        Action::Continue { place } => Some((place, |place| Action::Continue { place })),
        Action::Stop { place } => Some((place, |place| Action::Stop { place })),
        Action::Exit { place } => Some((place, |place| Action::Exit { place })),
        _ => None,
    }
}

struct Walk {
    scenario: Scenario,
    pairs: [World; 3],
    random: Random,
    /// Faults are considered in one of every `calm` steps.
    calm: usize,
    /// Whether steps are described, which is too slow to do before a seed has failed.
    is_traced: bool,
    trace: Vec<String>,
}

impl Walk {
    fn new(scenario: &Scenario, seed: u64, is_traced: bool) -> Self {
        let mut random = Random(seed);
        let mut scenario = scenario.clone();
        scenario.stable_links = random.below(2) == 0;
        scenario.has_epochs = random.below(4) > 0;
        scenario.idle = random.below(3) == 0;
        scenario.eager = match random.below(4) {
            0 if scenario.idle => [true, false],
            1 if scenario.idle => [false; 2],
            _ => [true; 2],
        };
        // A node that has been seen with an epoch is never admitted without one.
        scenario.clone = scenario
            .clone
            .map(|epoch| if scenario.has_epochs { epoch } else { 0 });
        let world = World::new(&scenario);
        Self {
            pairs: [world.clone(), world.clone(), world],
            calm: 3 + random.below(20),
            is_traced,
            trace: Vec::new(),
            scenario,
            random,
        }
    }

    /// Takes random steps, then runs every pair to quiescence.
    fn walk(&mut self, steps_max: usize) -> Result<(), String> {
        let steps = self.random.below(steps_max);
        for _ in 0..steps {
            let pair = self.random.below(PAIRS.len());
            let Some(action) = self.choose(pair) else {
                continue;
            };
            self.take(pair, action)?;
            if let Some((place, at)) = of_node(action).filter(|(place, _)| *place < CLONE) {
                let node = PAIRS[pair][place];
                let others = (0..PAIRS.len()).filter(|other| *other != pair);
                for other in others.collect::<Vec<_>>() {
                    if let Some(place) = PAIRS[other].iter().position(|known| *known == node) {
                        self.take(other, at(place))?;
                    }
                }
            }
        }
        for world in &self.pairs {
            world.settle(&self.scenario, &mut self.trace)?;
        }
        Ok(())
    }

    fn choose(&mut self, pair: usize) -> Option<Action> {
        let world = &self.pairs[pair];
        let mut natural = Vec::new();
        world.natural(&mut natural);
        let mut all = world.steps(&self.scenario);
        let quiet = self.random.below(self.calm) > 0;
        if quiet && !natural.is_empty() {
            all.retain(|action| natural.iter().any(|(_, known)| known == action));
        }
        if all.is_empty() {
            return None;
        }
        Some(all[self.random.below(all.len())])
    }

    fn take(&mut self, pair: usize, action: Action) -> Result<(), String> {
        let world = &mut self.pairs[pair];
        if self.is_traced {
            let step = world.describe(action);
            self.trace.push(format!("pair {:?}: {step}", PAIRS[pair]));
        }
        world.step(&self.scenario, action)?;
        world.check(&self.scenario)
    }
}

/// Runs one walk per seed. A violation panics with the seed and the trace.
fn walk_all(scenario: &Scenario, seeds: std::ops::Range<u64>, steps_max: usize) {
    for seed in seeds {
        if Walk::new(scenario, seed, false).walk(steps_max).is_err() {
            let mut walk = Walk::new(scenario, seed, true);
            let violation = walk.walk(steps_max).expect_err("the failure reproduces");
            let trace = walk.trace.join("\n");
            panic!("seed {seed}: {violation}\n{trace}");
        }
    }
}

fn faultless() -> Scenario {
    pair([ENOUGH; 2], |b| {
        (b.renewals, b.changes, b.ended_needs, b.idle_checks) = (ENOUGH, ENOUGH, ENOUGH, ENOUGH);
    })
    .calls([4, 4])
}

fn faulty() -> Scenario {
    let mut scenario = faultless();
    let b = &mut scenario.budget;
    (b.lost_closes, b.crashes, b.pauses) = (ENOUGH, ENOUGH, ENOUGH);
    (b.partitions, b.stops, b.bars) = (ENOUGH, ENOUGH, ENOUGH);
    scenario.slow_drains()
}

#[test]
fn no_call_fails_in_walks_without_faults() {
    walk_all(&faultless(), 0..200, 60);
}

#[test]
fn invariants_hold_in_walks_with_every_fault() {
    walk_all(&faulty(), 0..600, 60);
}

#[test]
fn invariants_hold_in_walks_with_a_clone() {
    walk_all(&faulty().cloned(1, ENOUGH), 0..200, 60);
}

#[test]
#[ignore = "takes minutes"]
fn invariants_hold_in_long_walks() {
    walk_all(&faultless(), 0..10_000, 240);
    walk_all(&faulty(), 0..10_000, 240);
    walk_all(&faulty().cloned(1, ENOUGH), 0..10_000, 240);
}
