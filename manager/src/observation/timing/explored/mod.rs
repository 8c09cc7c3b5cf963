//! Model-checks adaptive timing in one group of three nodes, with lost and reordered messages.
//!
//! The model runs the real decisions of [`Leading`](super::Leading), [`Following`](super::Following)
//! and the tables of roles, on top of a minimal Raft. The search starts from a sleeping group on a
//! perfect network, and tries every way to add a limited number of *disturbances*:
//!
//! - a write;
//! - a crash, after which the node restarts at any time or never;
//! - a delayed message, which then arrives at any time or never;
//! - a delayed response to a probe, or a live node that seems to have failed;
//! - a timer that fires while messages are still in flight.
//!
//! Timing cannot make Raft unsafe, but a group could fall asleep too early or never. Every path must
//! therefore end with one sleeping leader, whose log and commit index every running node knows.

mod node;
mod world;

use std::collections::HashMap;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};

use node::Flaw;
use world::{Step, World};

/// The number of steps within which a group must fall asleep.
const STEPS_MAX: usize = 300;

#[derive(Default)]
struct Search {
    /// The most disturbances with which each state has been fully explored, by its fingerprint.
    explored: HashMap<u64, u8>,
    /// The steps that lead to the current state.
    trace: Vec<Step>,
}

impl Search {
    fn explore(&mut self, world: &World, disturbances: u8) -> Result<(), &'static str> {
        let state = BuildHasherDefault::<DefaultHasher>::new().hash_one(world);
        if self.explored.get(&state) >= Some(&disturbances) {
            return Ok(());
        }
        if self.trace.len() > STEPS_MAX {
            return Err("the group never falls asleep");
        }
        let next = world.next_step();
        if next.is_none() {
            world.check_asleep()?;
        }
        let free = next.into_iter().chain(world.late_steps());
        let mut steps: Vec<_> = free.map(|step| (step, disturbances)).collect();
        if let Some(left) = disturbances.checked_sub(1) {
            steps.extend(world.disturbances().map(|step| (step, left)));
        }
        for (step, left) in steps {
            let mut next = world.clone();
            next.take(step);
            self.trace.push(step);
            self.explore(&next, left)?;
            self.trace.pop();
        }
        self.explored.insert(state, disturbances);
        Ok(())
    }
}

/// Returns the number of distinct states, or a violation and the steps that lead to it.
fn explore(flaw: Option<Flaw>, disturbances: u8) -> Result<usize, String> {
    let mut search = Search::default();
    match search.explore(&World::asleep(flaw), disturbances) {
        Ok(()) => Ok(search.explored.len()),
        Err(violation) => Err(format!("{violation} after {:?}", search.trace)),
    }
}

#[test]
fn group_falls_asleep_up_to_date_after_any_two_disturbances() {
    let states = explore(None, 2).unwrap_or_else(|trace| panic!("{trace}"));
    assert!(states > 10_000, "only {states} states");
}

#[test]
#[ignore = "takes minutes without optimisation"]
fn group_falls_asleep_up_to_date_after_any_three_disturbances() {
    let states = explore(None, 3).unwrap_or_else(|trace| panic!("{trace}"));
    assert!(states > 1_000_000, "only {states} states");
}

#[test]
fn search_finds_the_result_of_each_flaw() {
    for (flaw, result) in [
        (Flaw::IgnoresRestarts, "a follower is out of date"),
        (Flaw::IgnoresCommits, "a follower is out of date"),
        (Flaw::TrustsLiveLeaders, "the group never falls asleep"),
    ] {
        let trace = explore(Some(flaw), 2).expect_err("the flaw is found");
        assert!(trace.starts_with(result), "{flaw:?}: {trace}");
    }
}
