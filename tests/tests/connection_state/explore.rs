//! Breadth-first search over all reachable states, which yields the shortest trace to any invariant
//! violation.

use std::collections::{HashSet, VecDeque};
use std::hash::{BuildHasherDefault, Hash, Hasher};

use crate::steps::Action;
use crate::world::{Scenario, World};

/// The state from which each state was first reached, and the step. States are numbered in the
/// order in which they were found, and the initial state has no parent.
type Parents = Vec<Option<(usize, Action)>>;

/// Explores every state that is reachable within the budget in `scenario`.
///
/// One in every `settle_every` states, and every terminal state, is also run to quiescence.
pub(crate) fn explore(scenario: &Scenario, settle_every: usize) {
    let initial = World::new(scenario);
    // Only the fingerprints of visited states are stored. Collisions are assumed not to occur.
    let mut seen = HashSet::<_, BuildHasherDefault<PassThrough>>::default();
    seen.insert(Fingerprint::of(&initial));
    let mut parents: Parents = vec![None];
    let mut open = VecDeque::from([(0_usize, initial)]);
    while let Some((number, world)) = open.pop_front() {
        let mut trace = Vec::new();
        if let Err(violation) = world.check(scenario) {
            fail(scenario, &parents, number, trace, &violation);
        }
        let actions = world.steps(scenario);
        if (actions.is_empty() || number.is_multiple_of(settle_every))
            && let Err(violation) = world.settle(scenario, &mut trace)
        {
            fail(scenario, &parents, number, trace, &violation);
        }
        for action in actions {
            let mut next = world.clone();
            if let Err(violation) = next.step(scenario, action) {
                trace.push(world.describe(action));
                fail(scenario, &parents, number, trace, &violation);
            }
            if seen.insert(Fingerprint::of(&next)) {
                open.push_back((parents.len(), next));
                parents.push(Some((number, action)));
            }
        }
    }
    println!("explored {} states", parents.len());
}

/// Panics with the steps that lead to state `number`, followed by the steps in `last`.
fn fail(
    scenario: &Scenario,
    parents: &Parents,
    number: usize,
    last: Vec<String>,
    violation: &str,
) -> ! {
    let ancestors = std::iter::successors(parents[number], |(parent, _)| parents[*parent]);
    let mut actions: Vec<_> = ancestors.map(|(_, action)| action).collect();
    actions.reverse();
    let mut world = World::new(scenario);
    let trace = world.replay(scenario, actions).join("\n");
    panic!(
        "{violation}\n{scenario:?}\n{trace}\n-- state: {world:?}\n{}",
        last.join("\n")
    );
}

/// A 128-bit hash that is fast even in unoptimised builds.
#[derive(Clone, Copy, Debug)]
struct Fingerprint {
    one: u64,
    two: u64,
}

impl Fingerprint {
    fn of(world: &World) -> u128 {
        let mut hash = Self {
            one: 0x243f_6a88_85a3_08d3,
            two: 0x1319_8a2e_0370_7344,
        };
        world.hash(&mut hash);
        let mix = |word: u64| {
            let word = (word ^ (word >> 32)).wrapping_mul(0xd6e8_feb8_6659_fd93);
            word ^ (word >> 29)
        };
        (u128::from(mix(hash.one)) << 64) | u128::from(mix(hash.two))
    }

    fn take(&mut self, word: u64) {
        self.one = (self.one.rotate_left(23) ^ word).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        self.two = (self.two ^ word)
            .wrapping_mul(0xc2b2_ae3d_27d4_eb4f)
            .rotate_left(31);
    }
}

impl Hasher for Fingerprint {
    fn write(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.take(u64::from(*byte) | 0x100);
        }
    }
    fn write_u8(&mut self, word: u8) {
        self.take(word.into());
    }
    fn write_u16(&mut self, word: u16) {
        self.take(word.into());
    }
    fn write_u32(&mut self, word: u32) {
        self.take(word.into());
    }
    fn write_u64(&mut self, word: u64) {
        self.take(word);
    }
    fn write_usize(&mut self, word: usize) {
        self.take(word as u64);
    }
    fn write_isize(&mut self, word: isize) {
        self.take(word as u64);
    }
    fn finish(&self) -> u64 {
        self.one
    }
}

/// A pass-through hasher for values that are already fingerprints.
#[derive(Default)]
struct PassThrough(u64);

impl Hasher for PassThrough {
    fn write(&mut self, _: &[u8]) {}
    fn write_u128(&mut self, word: u128) {
        self.0 = word as u64;
    }
    fn finish(&self) -> u64 {
        self.0
    }
}
