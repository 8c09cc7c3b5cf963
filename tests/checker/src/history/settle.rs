//! Drops or narrows open operations without changing the verdict.
//!
//! A search can place an open operation anywhere after its start, so each one doubles the search
//! space. Most can be resolved without a search. Let `v` be the value that an open operation would
//! write:
//!
//! 1. **No operation observed `v`**: the operation is dropped. In any valid order that includes it,
//!    nothing reads the register while it holds `v`, so the order is also valid without it.
//!    Conversely, an open operation may never have happened.
//! 2. **An operation observed `v`, and nothing else writes it**: the operation happened, and did so
//!    before the earliest end of those observers. That gives it an end time.
//!
//! The same reasoning narrows completed operations. The only writer of `v` wrote it before the
//! earliest end of its observers, and they observed it after the writer started. This shortens long
//! operations and gives the search more places to split the history.

use std::collections::HashMap;

use super::effect::{Effect, Entry};
use super::operation::Value;

/// The maximum number of passes. In the worst case a chain of swaps needs one pass per swap.
/// Stopping early makes the search slower, but does not affect its result.
const PASSES_MAX: usize = 64;

/// Applies both rules until nothing changes. The values in `before` count as having another writer.
pub(super) fn settle(before: &[Option<Value>], entries: &[Entry]) -> Vec<Entry> {
    let mut entries = entries.to_vec();
    for _ in 0..PASSES_MAX {
        let dropped = drop_unseen(&mut entries);
        let narrowed = narrow(before, &mut entries);
        if !dropped && !narrowed {
            break;
        }
    }
    entries
}

/// The writers and observers of one value.
#[derive(Clone, Copy, Debug, Default)]
struct Traces {
    writers: usize,
    /// The start time of the last writer.
    written: u64,
    /// The number of operations that observed the value or may have.
    seen: usize,
    /// The earliest end of an operation that definitely observed the value.
    first_seen: Option<u64>,
}

fn traces(entries: &[Entry]) -> HashMap<Value, Traces> {
    let mut traces: HashMap<Value, Traces> = HashMap::new();
    for entry in entries {
        if let Some(value) = entry.effect.writes() {
            let of = traces.entry(value).or_default();
            of.writers += 1;
            of.written = entry.begun;
        }
        if let Some(value) = entry.effect.may_need() {
            traces.entry(value).or_default().seen += 1;
        }
        if let (Some(value), Some(ended)) = (entry.effect.needs(), entry.ended) {
            let of = traces.entry(value).or_default();
            of.first_seen = Some(of.first_seen.map_or(ended, |first| first.min(ended)));
        }
    }
    traces
}

/// Applies rule 1. Returns whether any operation was dropped.
fn drop_unseen(entries: &mut Vec<Entry>) -> bool {
    // A swap that only reported "another value" may have observed any value.
    if entries
        .iter()
        .any(|entry| matches!(entry.effect, Effect::SawOther(_)))
    {
        return false;
    }
    let traces = traces(entries);
    let before = entries.len();
    entries.retain(|entry| {
        let seen = |value| traces.get(&value).is_some_and(|of| of.seen > 0);
        entry.ended.is_some() || entry.effect.writes().is_some_and(seen)
    });
    entries.len() < before
}

/// Applies rule 2. Returns whether any operation was narrowed.
fn narrow(before: &[Option<Value>], entries: &mut [Entry]) -> bool {
    let traces = traces(entries);
    let alone = |value: Value| {
        let of = traces.get(&value).filter(|of| of.writers == 1);
        of.filter(|_| !before.contains(&Some(value)))
    };
    let mut narrowed = false;
    for entry in entries {
        let was = *entry;
        if let Some(first_seen) = entry
            .effect
            .writes()
            .and_then(alone)
            .and_then(|of| of.first_seen)
        {
            // A value observed before its write started is an anomaly. Leave it for the search to
            // report.
            let ended = first_seen.max(entry.begun);
            entry.ended = Some(entry.ended.map_or(ended, |own| own.min(ended)));
            if let Effect::MaybeSwap { from, to } = entry.effect {
                entry.effect = Effect::Swap { from, to };
            }
        }
        if let (Some(of), Some(ended)) = (entry.effect.needs().and_then(alone), entry.ended)
            && of.written <= ended
        {
            entry.begun = entry.begun.max(of.written);
        }
        narrowed |= *entry != was;
    }
    narrowed
}
