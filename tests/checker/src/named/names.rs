//! Checks the lookups and the deletions of one name.
//!
//! A name never returns to an earlier shard. If one result was known before the call with another result
//! began, that fixes their order, and the lookups are linearizable if no such order holds both ways.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{Span, Violation};

/// The calls that have had the same result.
#[derive(Debug, Clone, Copy)]
struct Sightings {
    first_ended: Duration,
    last_began: Duration,
}

impl Sightings {
    const fn of(span: Span) -> Self {
        Self {
            first_ended: span.ended,
            last_began: span.began,
        }
    }

    fn precedes(&self, other: &Self) -> bool {
        self.first_ended < other.last_began
    }
}

/// A call that may have deleted a shard.
#[derive(Debug, Clone, Copy)]
struct Deletion {
    ended: Duration,
    /// Whether the call has returned. Otherwise it may still take effect, but only on a shard that had
    /// the name before the call ended.
    has_returned: bool,
}

/// The history of one name.
#[derive(Debug, Clone, Default)]
pub(super) struct Name {
    shards: BTreeMap<u32, Sightings>,
    /// The calls during which the name was free. Each may belong to another gap between two shards.
    free: Vec<Sightings>,
    /// When each shard was first reported as deleted.
    gone: BTreeMap<u32, Duration>,
    /// The deletions, by the time at which they began.
    deletions: BTreeMap<Duration, Deletion>,
}

impl Name {
    pub(super) fn found(&mut self, span: Span, shard: Option<u32>) {
        let Some(shard) = shard else {
            return self.free.push(Sightings::of(span));
        };
        let sightings = self.shards.entry(shard).or_insert(Sightings::of(span));
        sightings.first_ended = sightings.first_ended.min(span.ended);
        sightings.last_began = sightings.last_began.max(span.began);
    }

    pub(super) fn begin_deletion(&mut self, span: Span) {
        let deletion = Deletion {
            ended: span.ended,
            has_returned: false,
        };
        self.deletions.insert(span.began, deletion);
    }

    pub(super) fn end_deletion(&mut self, span: Span, existed: bool) {
        self.found(span, None);
        self.deletions.remove(&span.began);
        if existed {
            let deletion = Deletion {
                ended: span.ended,
                has_returned: true,
            };
            self.deletions.insert(span.began, deletion);
        }
    }

    pub(super) fn gone(&mut self, shard: u32, now: Duration) {
        self.gone.entry(shard).or_insert(now);
        // The shard has existed, although no lookup may have found it.
        let span = Span {
            began: Duration::ZERO,
            ended: now,
        };
        self.found(span, Some(shard));
    }

    /// Forgets the lookups. The deletions stay, because they may take effect late.
    pub(super) fn start_over(&mut self) {
        *self = Self {
            deletions: std::mem::take(&mut self.deletions),
            ..Self::default()
        };
    }

    /// Returns the first violation.
    pub(super) fn check(&self, name: &str) -> Option<Violation> {
        self.shards.iter().find_map(|(&shard, own)| {
            let shards = self.shards.iter().filter(|(other, _)| **other != shard);
            let others = shards.map(|(_, other)| other).chain(&self.free);
            let later = others.clone().filter(|other| own.precedes(other));
            let reported = self.gone.get(&shard).copied();
            let gone = later.map(|other| other.first_ended).chain(reported).min()?;
            let name = name.to_owned();
            if own.last_began > gone {
                return Some(Violation::Reappeared { name, shard, gone });
            }

            let earlier = others.filter(|other| other.precedes(own));
            let created_after = earlier.map(|other| other.last_began).max();
            let is_deleted = self.deletions.range(..gone).any(|(_, deletion)| {
                if deletion.has_returned {
                    deletion.ended > own.last_began
                } else {
                    Some(deletion.ended) > created_after
                }
            });
            (!is_deleted).then_some(Violation::Vanished { name, shard, gone })
        })
    }
}
