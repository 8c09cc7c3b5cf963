//! Checks the records that clients see in each shard.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::{Span, Tenant, Violation};

/// The first state of a shard.
#[derive(Debug, Clone)]
struct Seed {
    name: String,
    records: Vec<u64>,
    /// The first shard that was seen to begin with the records.
    shard: Option<u32>,
}

/// The knowledge of all clients about one shard.
#[derive(Debug, Clone, Default)]
struct Shard {
    /// The records by position.
    records: BTreeMap<usize, u64>,
    /// When each new highest number of records was seen.
    counts: BTreeMap<Duration, usize>,
    /// The lowest number of records that was seen.
    fewest: Option<usize>,
    /// The number of records in the seed.
    seeded: usize,
}

impl Shard {
    fn count_before(&self, time: Duration) -> usize {
        let latest = self.counts.range(..time).next_back();
        latest.map_or(0, |(_, &count)| count)
    }

    fn raise_count(&mut self, now: Duration, count: usize) {
        if count > self.count_before(Duration::MAX) {
            self.counts.insert(now, count);
        }
    }
}

/// The writes and the seeds, and the shards in which they were seen.
#[derive(Debug, Clone, Default)]
pub(super) struct Records {
    shards: BTreeMap<u32, Shard>,
    /// The shard to which each write was sent.
    sent: BTreeMap<u64, u32>,
    refused: BTreeSet<u64>,
    /// The seeds, by their last records.
    seeds: BTreeMap<u64, Seed>,
}

impl Records {
    pub(super) fn begin_seed(&mut self, name: &str, records: Vec<u64>) {
        if let Some(&last) = records.last() {
            let seed = Seed {
                name: name.to_owned(),
                records,
                shard: None,
            };
            self.seeds.insert(last, seed);
        }
    }

    pub(super) fn begin_write(&mut self, write: u64, shard: u32) {
        self.sent.insert(write, shard);
    }

    pub(super) fn acknowledged(
        &mut self,
        write: u64,
        span: Span,
        shard: u32,
        position: usize,
    ) -> Result<(), Violation> {
        self.check_write(shard, write)?;
        self.place(shard, position, write)?;
        let counted = self.counted(shard, span, position);
        self.shard(shard).raise_count(span.ended, position + 1);
        counted
    }

    pub(super) fn refused(&mut self, write: u64) -> Result<(), Violation> {
        self.refused.insert(write);
        match self.sent.get(&write) {
            Some(&shard) if self.was_seen(shard, write) => Err(Violation::Surplus { shard, write }),
            _ => Ok(()),
        }
    }

    pub(super) fn read(&mut self, tenant: &Tenant, span: Span) -> Result<(), Violation> {
        let seeded = self.check_origins(tenant)?;
        let known = self.shard(tenant.shard);
        known.seeded = known.seeded.max(seeded);
        for (position, &record) in tenant.records.iter().enumerate() {
            self.place(tenant.shard, position, record)?;
        }
        self.counted(tenant.shard, span, tenant.records.len())
    }

    pub(super) fn counted(
        &mut self,
        shard: u32,
        span: Span,
        count: usize,
    ) -> Result<(), Violation> {
        let known = self.shard(shard);
        let fewest = known.fewest.map_or(count, |fewest| fewest.min(count));
        known.fewest = Some(fewest);
        if fewest < known.seeded {
            return Err(Violation::Incomplete { shard });
        }
        if count < known.count_before(span.began) {
            let position = count;
            return Err(Violation::Lost { shard, position });
        }
        known.raise_count(span.ended, count);
        Ok(())
    }

    /// Checks that `tenant` has the records that were known `before`, and its seed if it `is_whole`.
    pub(super) fn survived(
        &mut self,
        tenant: &Tenant,
        before: Duration,
        is_whole: bool,
    ) -> Result<(), Violation> {
        let shard = tenant.shard;
        let known = self.shard(shard);
        if is_whole && tenant.records.len() < known.seeded {
            return Err(Violation::Incomplete { shard });
        }
        let is_lost = |position: &usize| {
            let record = tenant.records.get(*position);
            record.is_none() || known.records.get(position).or(record) != record
        };
        match (0..known.count_before(before)).find(is_lost) {
            Some(position) => Err(Violation::Lost { shard, position }),
            None => Ok(()),
        }
    }

    /// Forgets the shards. The writes and the seeds stay, because they may arrive late.
    pub(super) fn start_over(&mut self) {
        self.shards.clear();
    }

    pub(super) fn may_have(&self, shard: u32, record: u64) -> bool {
        self.sent.get(&record) == Some(&shard) || self.was_seen(shard, record)
    }

    fn was_seen(&self, shard: u32, record: u64) -> bool {
        let known = self.shards.get(&shard);
        known.is_some_and(|known| known.records.values().any(|&other| other == record))
    }

    fn shard(&mut self, shard: u32) -> &mut Shard {
        self.shards.entry(shard).or_default()
    }

    /// Checks that `tenant` has only a seed of its own and then its own writes. Returns the length of
    /// that seed.
    fn check_origins(&mut self, tenant: &Tenant) -> Result<usize, Violation> {
        let shard = tenant.shard;
        // A seed may contain an earlier one, if it was read from another shard.
        let mut newest_first = tenant.records.iter().rev();
        let last = newest_first.find(|record| self.seeds.contains_key(record));
        let mut seeded = 0;
        if let Some(&write) = last
            && let Some(seed) = self.seeds.get_mut(&write)
        {
            if seed.name != tenant.name || *seed.shard.get_or_insert(shard) != shard {
                return Err(Violation::WrongIncarnation {
                    write,
                    shard,
                    meant_for: seed.shard,
                });
            }
            if !tenant.records.starts_with(&seed.records) {
                return Err(Violation::Incomplete { shard });
            }
            seeded = seed.records.len();
        }

        let mut writes = BTreeSet::new();
        for &write in &tenant.records[seeded..] {
            self.check_write(shard, write)?;
            if !writes.insert(write) {
                return Err(Violation::Surplus { shard, write });
            }
        }
        Ok(seeded)
    }

    fn check_write(&self, shard: u32, write: u64) -> Result<(), Violation> {
        let meant_for = self.sent.get(&write).copied();
        if meant_for != Some(shard) {
            return Err(Violation::WrongIncarnation {
                write,
                shard,
                meant_for,
            });
        }
        if self.refused.contains(&write) {
            return Err(Violation::Surplus { shard, write });
        }
        Ok(())
    }

    fn place(&mut self, shard: u32, position: usize, record: u64) -> Result<(), Violation> {
        if *self.shard(shard).records.entry(position).or_insert(record) != record {
            return Err(Violation::Lost { shard, position });
        }
        Ok(())
    }
}

/// Checks that `tenant` has the records that a survivor has `held`.
pub(super) fn keeps(tenant: &Tenant, held: &Tenant) -> Result<(), Violation> {
    let is_lost = |&position: &usize| tenant.records.get(position) != held.records.get(position);
    match (0..held.records.len()).find(is_lost) {
        Some(position) => Err(Violation::Lost {
            shard: tenant.shard,
            position,
        }),
        None => Ok(()),
    }
}
