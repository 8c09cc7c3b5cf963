//! Decides one key by splitting its history wherever no operation is in flight, and searching each
//! piece separately.
//!
//! At a split point the register can hold only a few values. Each piece is searched once per
//! possible start and end value, and the next piece starts from the end values that succeeded. The
//! cost is therefore linear for histories that are occasionally idle.

use std::collections::BTreeSet;
use std::rc::Rc;

use super::effect::{Effect, Entry};
use super::operation::Value;
use super::search::{Answer, Fuel, explains};
use super::settle::settle;

/// The minimum number of operations in a piece. Smaller pieces need more searches, and larger ones
/// need longer searches.
const PIECE_MIN: usize = 48;

/// The result for one key.
#[derive(Debug)]
pub(super) enum Decision {
    /// A register could have produced these responses.
    Linearizable,
    /// The operations in `piece` are not linearizable from any of the values in `before`.
    NotLinearizable {
        before: Vec<Option<Value>>,
        piece: Vec<Entry>,
    },
    /// The search exceeded its budget.
    OutOfFuel,
}

/// Decides whether `given` is linearizable for a register that starts with one of `before`.
pub(super) fn decide(before: &[Option<Value>], given: &[Entry], fuel: &Rc<Fuel>) -> Decision {
    let mut entries = settle(before, given);
    entries.sort_by_key(|entry| (entry.begun, entry.ended.unwrap_or(u64::MAX), entry.number));
    let mut before = before.to_vec();
    let mut rest = entries.as_slice();
    while !rest.is_empty() {
        let (piece, later) = rest.split_at(first_piece(rest));
        let reached = if later.is_empty() {
            reach_any(&before, piece, fuel).map(|reached| if reached { vec![None] } else { vec![] })
        } else {
            reach(&before, piece, fuel)
        };
        match reached {
            None => return Decision::OutOfFuel,
            Some(after) if after.is_empty() => {
                let numbers: BTreeSet<usize> = piece.iter().map(|entry| entry.number).collect();
                let given = given.iter().filter(|entry| numbers.contains(&entry.number));
                let piece = given.copied().collect();
                return Decision::NotLinearizable { before, piece };
            }
            Some(after) => before = after,
        }
        rest = later;
    }
    Decision::Linearizable
}

/// Returns the length of the first piece of `entries`, which must be sorted by start time.
fn first_piece(entries: &[Entry]) -> usize {
    let mut latest = 0;
    for (number, entry) in entries.iter().enumerate() {
        if number >= PIECE_MIN && latest < entry.begun {
            return number;
        }
        latest = latest.max(entry.ended.unwrap_or(u64::MAX));
    }
    entries.len()
}

/// Returns whether `piece` is linearizable from one of `before`, or `None` if the budget runs out.
fn reach_any(before: &[Option<Value>], piece: &[Entry], fuel: &Rc<Fuel>) -> Option<bool> {
    let mut is_open = false;
    for &start in before {
        match explains(start, piece, None, fuel) {
            Answer::Yes => return Some(true),
            Answer::No => {}
            Answer::OutOfFuel => is_open = true,
        }
    }
    (!is_open).then_some(false)
}

/// Returns the values that the register can hold after `piece`, starting from any of `before`, or
/// `None` if the budget runs out.
fn reach(before: &[Option<Value>], piece: &[Entry], fuel: &Rc<Fuel>) -> Option<Vec<Option<Value>>> {
    let mut after = Vec::new();
    for end in ends(before, piece) {
        for &start in before {
            match explains(start, piece, Some(end), fuel) {
                Answer::Yes => {
                    after.push(end);
                    break;
                }
                Answer::No => {}
                Answer::OutOfFuel => return None,
            }
        }
    }
    Some(after)
}

/// Returns the candidate values of the register after `piece`, which has no open operations.
///
/// These are the values of writes that no later write strictly follows, or `before` if there are no
/// writes.
fn ends(before: &[Option<Value>], piece: &[Entry]) -> Vec<Option<Value>> {
    let writes = |entry: &&Entry| matches!(entry.effect, Effect::Write(_) | Effect::Swap { .. });
    let Some(last_begun) = piece.iter().filter(writes).map(|entry| entry.begun).max() else {
        return before.to_vec();
    };
    let mut ends: Vec<_> = piece
        .iter()
        .filter(writes)
        .filter(|entry| entry.ended.is_none_or(|ended| ended >= last_begun))
        .map(|entry| entry.effect.writes())
        .collect();
    ends.sort_unstable();
    ends.dedup();
    ends
}
