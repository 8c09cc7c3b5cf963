//! Uses a seed to choose each change, the node that drives it, and the step and group at which that
//! node aborts.
//!
//! The abort points before and after each step form two decks of cards, one for additions and one
//! for removals. A card is dealt again only once its deck is empty. Additions and removals balance
//! out, so twenty kills cover each of the twenty points once, provided that every change reaches
//! its point.

use quicraft_manager::{ChangeStep, GroupName, InvalidGroupName};

use super::FOUNDERS;
use crate::die_at::DieAt;
use crate::draws::Draws;
use crate::kv::{META, shard};

/// The maximum cluster size. Two extra nodes are enough to make the majority grow and shrink.
const MOST: usize = FOUNDERS as usize + 2;

/// A membership change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Change {
    /// Adds a new node.
    Add,
    /// Removes the node with this ID.
    Remove(u64),
}

/// The steps that every addition goes through.
const ADD: [ChangeStep; 5] = [
    ChangeStep::NoteJoining,
    ChangeStep::AwaitSeat,
    ChangeStep::AddLearner,
    ChangeStep::Promote,
    ChangeStep::NoteMember,
];

/// The steps of removing a node that leads the group.
const REMOVE: [ChangeStep; 5] = [
    ChangeStep::NoteLeaving,
    ChangeStep::MoveLeader,
    ChangeStep::Remove,
    ChangeStep::Close,
    ChangeStep::NoteRemoved,
];

/// A change whose driving node is killed.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Pair {
    /// The change to make.
    pub change: Change,
    /// The ID of the node that receives the request first and aborts.
    pub killed: u64,
    /// The ID of the node that receives the retry.
    pub other: u64,
    /// The point at which the first node aborts.
    pub at: DieAt,
}

/// An abort point: a step, and whether to abort after it rather than before.
type Card = (ChangeStep, bool);

/// A generator of [`Pair`]s.
#[derive(Debug)]
pub struct Plan {
    draws: Draws,
    groups: Vec<GroupName>,
    meta: GroupName,
    add: Vec<Card>,
    remove: Vec<Card>,
}

impl Plan {
    /// Creates a plan for a cluster with `groups` data groups plus the meta group.
    ///
    /// # Errors
    ///
    /// Returns [`InvalidGroupName`] if `groups` exceeds the size of a group family.
    pub fn new(seed: u64, groups: u64) -> Result<Self, InvalidGroupName> {
        let groups = (0..groups).map(|group| shard(group).parse());
        Ok(Self {
            draws: Draws::new("killed changes", seed),
            groups: groups.collect::<Result<_, _>>()?,
            meta: META.parse()?,
            add: deck(&ADD),
            remove: deck(&REMOVE),
        })
    }

    /// Returns the next change for a cluster whose member IDs, in ascending order, are `members`.
    pub fn next(&mut self, members: &[u64]) -> Pair {
        let change = self.change(members);
        let (changed, (step, done)) = match change {
            Change::Add => (None, deal(&mut self.add, &ADD, &mut self.draws)),
            Change::Remove(node) => {
                let card = deal(&mut self.remove, &REMOVE, &mut self.draws);
                (Some(node), card)
            }
        };
        let group = self.group(step);
        let mut asked: Vec<_> = members.to_vec();
        asked.retain(|&node| Some(node) != changed);
        let killed = self.draw(&mut asked);
        Pair {
            change,
            killed,
            other: self.draw(&mut asked),
            at: DieAt::new(done, step, group),
        }
    }

    /// Returns an abort point that was not reached to its deck, so that it is tried again.
    pub fn take_back(&mut self, pair: &Pair) {
        let card = (pair.at.step, pair.at.done);
        match pair.change {
            Change::Add => self.add.push(card),
            Change::Remove(_) => self.remove.push(card),
        }
    }

    /// Chooses a random change that keeps the bootstrap nodes and at most two others.
    fn change(&mut self, members: &[u64]) -> Change {
        let mut added: Vec<_> = members.to_vec();
        added.retain(|&node| node > FOUNDERS);
        let grow = if added.is_empty() || members.len() >= MOST {
            added.is_empty()
        } else {
            // Once the addition deck is empty, prefer removals so that their remaining cards are
            // dealt.
            !self.add.is_empty() && self.draws.one_in(2)
        };
        if grow {
            Change::Add
        } else {
            Change::Remove(self.draw(&mut added))
        }
    }

    /// Chooses a group for a per-group step. Returns `None` for a step that runs once per change.
    fn group(&mut self, step: ChangeStep) -> Option<GroupName> {
        let groups = match step {
            ChangeStep::AddLearner
            | ChangeStep::Promote
            | ChangeStep::MoveLeader
            | ChangeStep::Remove => self.groups.len() + 1,
            // The meta group has no close step: the removed node learns of its removal from that
            // group.
            ChangeStep::Close => self.groups.len(),
            _ => return None,
        };
        let drawn = self.draws.one_of(groups);
        Some(self.groups.get(drawn).unwrap_or(&self.meta).clone())
    }

    /// Removes and returns a random ID, or 0 if `ids` is empty.
    fn draw(&mut self, ids: &mut Vec<u64>) -> u64 {
        if ids.is_empty() {
            return 0;
        }
        let drawn = self.draws.one_of(ids.len());
        ids.remove(drawn)
    }
}

fn deck(steps: &[ChangeStep]) -> Vec<Card> {
    let cards = steps.iter().flat_map(|&step| [(step, false), (step, true)]);
    cards.collect()
}

/// Deals a random card, refilling the deck first if it is empty.
fn deal(cards: &mut Vec<Card>, steps: &[ChangeStep; 5], draws: &mut Draws) -> Card {
    if cards.is_empty() {
        *cards = deck(steps);
    }
    let drawn = draws.one_of(cards.len());
    cards.remove(drawn)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    /// Generates `number` pairs, applying each change to the member list.
    fn drawn(seed: u64, number: usize) -> (Vec<Pair>, Vec<u64>) {
        let mut plan = Plan::new(seed, 4).unwrap();
        let mut members = vec![1, 2, 3];
        let mut last = 3;
        let mut pairs = Vec::new();
        for _ in 0..number {
            let pair = plan.next(&members);
            assert!(members.contains(&pair.killed) && members.contains(&pair.other));
            assert_ne!(pair.killed, pair.other);
            match pair.change {
                Change::Add => {
                    last += 1;
                    members.push(last);
                }
                Change::Remove(node) => {
                    assert!(node > FOUNDERS && ![pair.killed, pair.other].contains(&node));
                    let before = members.len();
                    members.retain(|&member| member != node);
                    assert_eq!(members.len() + 1, before);
                }
            }
            assert!((3..=MOST).contains(&members.len()));
            pairs.push(pair);
        }
        (pairs, members)
    }

    #[test]
    fn twenty_pairs_cover_every_abort_point_once() {
        let mut largest = false;
        for seed in 0..100 {
            let (pairs, members) = drawn(seed, 40);
            assert_eq!(members.len(), 3);
            for twenty in pairs.chunks(20) {
                let met = twenty.iter().map(|pair| {
                    let add = pair.change == Change::Add;
                    (add, pair.at.step, pair.at.done)
                });
                assert_eq!(met.collect::<BTreeSet<_>>().len(), 20);
            }
            let adds = pairs.windows(2).map(|two| {
                let [one, other] = two else { return false };
                one.change == Change::Add && other.change == Change::Add
            });
            largest |= adds.into_iter().any(|twice| twice);
        }
        assert!(largest, "no cluster ever had five nodes");
    }
}
