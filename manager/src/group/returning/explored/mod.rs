//! Model-checks the rules for a node that rejoins a group, over every ordering of events in a group
//! of three nodes.
//!
//! A state of the model is called a world. It consists of three logs with their terms and votes,
//! plus every entry that was ever committed. A step is one of: an election with any subset of the
//! other nodes, one entry reaching one follower, a write, a change of one member, a restart, or a
//! removed node rejoining without its log. No message has to be delivered, so a partitioned leader
//! keeps leading and a partitioned member keeps its old membership.
//!
//! In every world, a leader must have all committed entries, and some node must be electable once
//! all nodes can reach each other. The search is limited to three terms, four membership changes,
//! one write, one restart, and one rejoin per node. Messages arrive immediately or never, because a
//! late message would belong to an earlier connection.

mod world;

use std::collections::{HashSet, VecDeque};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use world::Step::{Add, Append, Back, Elect, Remove, Restart, Tell, Write};
use world::{ALL, Parts, Step, World};

/// Explores every sequence of up to `depth` steps. Returns the number of distinct model states, or
/// the shortest trace that violates an invariant.
fn explore(parts: Parts, memberships: &[u8], depth: usize) -> Result<usize, String> {
    let first = World::new(memberships);
    // Two 64-bit fingerprints collide in about one in a million explorations.
    let mut seen = HashSet::from([fingerprint(&first)]);
    let mut steps = vec![(0, None)];
    let mut open = VecDeque::from([(0, 0, first)]);
    let report = |steps: &[(usize, Option<Step>)], mut at: usize, last: String| {
        let mut trace = vec![last];
        while let (before, Some(step)) = &steps[at] {
            trace.push(format!("{step:?}"));
            at = *before;
        }
        trace.reverse();
        Err(trace.join(", "))
    };
    while let Some((number, taken, world)) = open.pop_front() {
        if !world.can_elect(parts) {
            return report(&steps, number, "nobody can be elected".to_owned());
        }
        if taken == depth {
            continue;
        }
        for step in world.steps() {
            match world.after(parts, step) {
                Ok(Some(next)) if seen.insert(fingerprint(&next)) => {
                    open.push_back((steps.len(), taken + 1, next));
                    steps.push((number, Some(step)));
                }
                Ok(_) => {}
                Err(broken) => return report(&steps, number, format!("{step:?}: {broken}")),
            }
        }
    }
    Ok(seen.len())
}

fn fingerprint(world: &World) -> u64 {
    let mut hasher = DefaultHasher::new();
    world.hash(&mut hasher);
    hasher.finish()
}

/// Applies `steps` in order, and stops at the first step that is not possible in the current state.
/// Returns whether all steps were applied.
fn walk(parts: Parts, memberships: &[u8], steps: &[Step]) -> Result<bool, &'static str> {
    let mut world = World::new(memberships);
    for step in steps {
        match world.after(parts, *step)? {
            Some(next) => world = next,
            None => return Ok(false),
        }
    }
    Ok(true)
}

/// The membership history of a group that started with one voter and grew to three. Each element is
/// a bit set of voters.
const GREW: &[u8] = &[0b001, 0b111];
const BEGAN: &[u8] = &[0b111];
const LACKS: &str = "a leader lacks what was acknowledged";

#[test]
fn no_trace_loses_acknowledged_entries_or_stalls_the_group() {
    for memberships in [GREW, BEGAN] {
        let worlds = explore(ALL, memberships, 8).unwrap_or_else(|trace| panic!("{trace}"));
        assert!(worlds > 20_000, "only {worlds} worlds");
    }
}

/// Explores as deeply as memory allows. Run with `cargo test -p quicraft-manager --lib -- --ignored
/// explored`.
#[test]
#[ignore = "two minutes, unoptimised"]
fn no_deep_trace_loses_acknowledged_entries_or_stalls_the_group() {
    for memberships in [GREW, BEGAN] {
        let worlds = explore(ALL, memberships, 12).unwrap_or_else(|trace| panic!("{trace}"));
        println!("{memberships:?}: {worlds} worlds");
    }
}

#[test]
fn each_part_of_the_rule_is_needed() {
    let without: [fn(&mut Parts); 5] = [
        |parts| parts.follows = false,
        |parts| parts.votes = false,
        |parts| parts.campaigns = false,
        |parts| parts.kept = false,
        |parts| parts.for_others = false,
    ];
    for (number, without) in without.into_iter().enumerate() {
        let mut parts = ALL;
        without(&mut parts);
        let found = explore(parts, GREW, 11);
        assert!(found.is_err(), "part {number} is not needed");
    }
}

/// Asserts that `trace` violates the invariant named by `broken` when part of the rejoin rule is
/// disabled. Also asserts that the complete rule stops the trace before its end.
fn assert_held_back(without: fn(&mut Parts), memberships: &[u8], trace: &[Step], broken: &str) {
    let mut parts = ALL;
    without(&mut parts);
    assert_eq!(walk(parts, memberships, trace), Err(broken));
    assert_eq!(walk(ALL, memberships, trace), Ok(false));
}

#[test]
fn rejoined_former_sole_voter_does_not_elect_itself() {
    let alone = |parts: &mut Parts| parts.campaigns = false;
    let trace = [
        Elect(1, 0b100),
        Append(1, 2),
        Remove(1, 0),
        Append(1, 2),
        Back(0),
        Add(1, 0),
        Append(1, 2),
        Tell(1, 0, 2),
        Append(1, 0),
        Elect(0, 0),
    ];
    assert_held_back(alone, GREW, &trace, LACKS);
}

#[test]
fn two_rejoined_nodes_do_not_elect_each_other() {
    let both = |parts: &mut Parts| (parts.campaigns, parts.votes) = (false, false);
    let trace = [
        Remove(0, 1),
        Append(0, 2),
        Remove(0, 2),
        Back(1),
        Back(2),
        Add(0, 1),
        Add(0, 2),
        Tell(0, 1, 0),
        Tell(0, 2, 0),
        Append(0, 1),
        Append(0, 2),
        Elect(1, 0b100),
    ];
    assert_held_back(both, BEGAN, &trace, LACKS);
}

#[test]
fn rejoined_node_does_not_vote_for_a_partitioned_member() {
    let votes = |parts: &mut Parts| parts.votes = false;
    let trace = [
        Remove(0, 1),
        Append(0, 2),
        Remove(0, 2),
        Back(2),
        Tell(0, 2, 0),
        Elect(1, 0b100),
    ];
    assert_held_back(votes, BEGAN, &trace, LACKS);
}

#[test]
fn rejoined_node_does_not_acknowledge_a_partitioned_leader() {
    let follows = |parts: &mut Parts| parts.follows = false;
    let trace = [
        Elect(1, 0b100),
        Append(1, 2),
        Remove(1, 0),
        Append(1, 2),
        Remove(1, 2),
        Back(2),
        Tell(1, 2, 1),
        Write(0),
        Append(0, 2),
        Append(0, 2),
    ];
    let broken = "two leaders acknowledge different entries";
    assert_held_back(follows, BEGAN, &trace, broken);
}

#[test]
fn rejoin_rule_survives_a_restart_during_catch_up() {
    let forgets = |parts: &mut Parts| parts.kept = false;
    let trace = [
        Elect(1, 0b100),
        Append(1, 2),
        Remove(1, 0),
        Append(1, 2),
        Back(0),
        Add(1, 0),
        Append(1, 2),
        Tell(1, 0, 2),
        Append(1, 0),
        Restart(0),
        Elect(0, 0),
    ];
    assert_held_back(forgets, GREW, &trace, LACKS);
}
