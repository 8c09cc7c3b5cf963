//! Finds a minimal set of operations that is not linearizable.
//!
//! The first step finds the shortest failing prefix. The second removes operations whose absence
//! cannot cause a failure: read-only ones, and writes whose value no remaining operation observed.
//! If the remainder is not linearizable then neither is the full history, because a valid order for
//! the full history would also be valid for the remainder.

use std::collections::BTreeSet;
use std::rc::Rc;

use super::decide::{Decision, decide};
use super::effect::{Effect, Entry};
use super::operation::Value;
use super::search::Fuel;

/// Returns whether `entries` alone is not linearizable from any of the values in `before`.
pub(super) fn fails(before: &[Option<Value>], entries: &[Entry], fuel: &Rc<Fuel>) -> bool {
    matches!(
        decide(before, entries, fuel),
        Decision::NotLinearizable { .. }
    )
}

/// Returns a minimal subset of `entries` that [`fails`], or all of them if the fuel runs out.
pub(super) fn shrink(before: &[Option<Value>], entries: &[Entry], fuel: &Rc<Fuel>) -> Vec<Entry> {
    let fails = |entries: &[Entry]| fails(before, entries, fuel);
    let mut left = shortest_prefix(entries, &fails);
    if !fails(&left) {
        return entries.to_vec();
    }
    let mut chunk = left.len().div_ceil(2);
    while chunk > 0 {
        let mut shrunk = false;
        let mut from = left.len();
        // Go backwards, because removing a late operation does not remove others that depend on it.
        while from > 0 {
            let to = from.min(left.len());
            from = to.saturating_sub(chunk);
            let rest = without(&left, from..to);
            if rest.len() < left.len() && fails(&rest) {
                left = rest;
                shrunk = true;
            }
        }
        if !shrunk || chunk > 1 {
            chunk /= 2;
        }
    }
    left
}

/// Returns the shortest failing prefix of `entries`, by end time. Operations that span the cutoff
/// become open.
fn shortest_prefix(entries: &[Entry], fails: &impl Fn(&[Entry]) -> bool) -> Vec<Entry> {
    let ends: BTreeSet<u64> = entries.iter().filter_map(|entry| entry.ended).collect();
    let ends: Vec<u64> = ends.into_iter().collect();
    // Every prefix of a linearizable history is linearizable, so binary search works.
    let first = ends.partition_point(|&end| !fails(&prefix(entries, end)));
    match ends.get(first) {
        Some(&end) => prefix(entries, end),
        None => entries.to_vec(),
    }
}

/// Returns the history as it was known immediately after time `end`.
fn prefix(entries: &[Entry], end: u64) -> Vec<Entry> {
    let known = |entry: &Entry| {
        if entry.ended.is_some_and(|ended| ended <= end) {
            return Some(*entry);
        }
        let effect = match entry.effect {
            Effect::Saw(_) | Effect::SawOther(_) | Effect::Impossible => return None,
            Effect::Swap { from, to } => Effect::MaybeSwap { from, to },
            effect @ (Effect::Write(_) | Effect::MaybeSwap { .. }) => effect,
        };
        (entry.begun <= end).then_some(Entry {
            effect,
            ended: None,
            ..*entry
        })
    };
    entries.iter().filter_map(known).collect()
}

/// Returns `entries` without those in `numbers`, and without all operations that observed their
/// writes.
fn without(entries: &[Entry], numbers: std::ops::Range<usize>) -> Vec<Entry> {
    let mut out: Vec<bool> = (0..entries.len()).map(|at| numbers.contains(&at)).collect();
    loop {
        let gone: BTreeSet<Value> = entries
            .iter()
            .zip(&out)
            .filter(|(_, out)| **out)
            .filter_map(|(entry, _)| entry.effect.writes())
            .collect();
        let mut grew = false;
        for (entry, out) in entries.iter().zip(&mut out) {
            let looked = entry
                .effect
                .may_need()
                .is_some_and(|value| gone.contains(&value));
            let unseen = matches!(entry.effect, Effect::SawOther(_)) && !gone.is_empty();
            if !*out && (looked || unseen) {
                *out = true;
                grew = true;
            }
        }
        if !grew {
            break;
        }
    }
    let kept = entries.iter().zip(&out).filter(|(_, out)| !**out);
    kept.map(|(entry, _)| *entry).collect()
}
