//! Checks the creation, the deletion and the data of named shards.
//!
//! A name belongs to a series of shards, which are identified by their numbers. The state of a shard is
//! a list of records. A write appends one record, and a *seed* is the list from which a shard is created.
//! Every write has a unique number, and so has the last record of every seed.
//!
//! - `names` checks that lookups are linearizable, and that only a deletion removes a shard.
//! - `records` checks that each shard has its seed and its own writes, and nothing else.

mod names;
mod records;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use self::names::Name;
use self::records::Records;

/// The times between which a call has taken effect.
#[derive(Debug, Clone, Copy)]
pub struct Span {
    /// When the call began. It is zero for a read that may be outdated.
    pub began: Duration,
    /// When the call ended.
    pub ended: Duration,
}

/// A shard with its name and its data.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Tenant {
    /// The name.
    pub name: String,
    /// The shard's number.
    pub shard: u32,
    /// The shard's state.
    pub records: Vec<u64>,
}

/// The facts that must survive a restore, a recovery or a repair. The default promises nothing.
#[derive(Debug, Clone, Default)]
pub struct Promise {
    /// The calls that ended before this time must have their effects.
    pub before: Duration,
    /// The shards that may lose more data, each with the time that replaces `before` for its writes.
    pub damaged: BTreeMap<u32, Duration>,
    /// The shards that survivors have. Each must keep these records, unless it is deleted.
    pub held: Vec<Tenant>,
    /// The shards that a survivor knows to be deleted.
    pub deleted: BTreeSet<u32>,
}

/// A broken invariant.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Violation {
    /// A shard has a write or a seed that was meant for another shard.
    #[error(
        "write {write} has reached the wrong incarnation: shard {shard}, instead of {meant_for:?}"
    )]
    WrongIncarnation {
        /// The write, or the last record of the seed.
        write: u64,
        /// The shard that has it.
        shard: u32,
        /// The shard to which it was sent, if there is one.
        meant_for: Option<u32>,
    },
    /// A shard lacks a record that a client had seen in it.
    #[error("shard {shard} has lost or changed its record at position {position}")]
    Lost {
        /// The shard.
        shard: u32,
        /// The position of the first such record.
        position: usize,
    },
    /// A shard has a write twice, or has one that was refused.
    #[error("shard {shard} has applied write {write} twice, or although it was refused")]
    Surplus {
        /// The shard.
        shard: u32,
        /// The write.
        write: u64,
    },
    /// A shard has shown less than the state from which it was created.
    #[error("shard {shard} has shown less than the whole state from which it was created")]
    Incomplete {
        /// The shard.
        shard: u32,
    },
    /// A lookup has found a shard after its name had been free or had belonged to another shard.
    #[error("{name:?} is shard {shard} again, which was gone at {gone:?}")]
    Reappeared {
        /// The name.
        name: String,
        /// The shard.
        shard: u32,
        /// When a client first knew that the shard was gone.
        gone: Duration,
    },
    /// A shard is gone, although no call can have deleted it.
    #[error("{name:?} was no longer shard {shard} at {gone:?}, although nobody had deleted it")]
    Vanished {
        /// The name.
        name: String,
        /// The shard.
        shard: u32,
        /// When a client first knew that the shard was gone.
        gone: Duration,
    },
    /// Two names have led to the same shard.
    #[error("shard {shard} has the names {names:?}")]
    TwoNames {
        /// The shard.
        shard: u32,
        /// The shard's first name, and the other one.
        names: [String; 2],
    },
}

/// Checks the calls to one set of named shards. Record each result as soon as its call has ended.
///
/// Memory use is linear in the number of calls.
#[derive(Debug, Clone, Default)]
pub struct NamedChecker {
    names: BTreeMap<String, Name>,
    /// The name of each shard.
    owners: BTreeMap<u32, String>,
    records: Records,
    violations: Vec<Violation>,
}

impl NamedChecker {
    /// Records that `name` has at some time belonged to `shard`.
    pub fn named(&mut self, name: &str, shard: u32) {
        let first = self.owners.entry(shard).or_insert_with(|| name.to_owned());
        if first != name {
            let names = [first.clone(), name.to_owned()];
            self.violations.push(Violation::TwoNames { shard, names });
        }
    }

    /// Records the result of a lookup or a creation.
    pub fn found(&mut self, name: &str, span: Span, shard: Option<u32>) {
        if let Some(shard) = shard {
            self.named(name, shard);
        }
        self.name(name).found(span, shard);
    }

    /// Records a call that may delete the shard that has `name` at any time in `span`.
    pub fn begin_deletion(&mut self, name: &str, span: Span) {
        self.name(name).begin_deletion(span);
    }

    /// Records that the deletion that began with `span` has returned, and whether it found a shard.
    pub fn end_deletion(&mut self, name: &str, span: Span, existed: bool) {
        self.name(name).end_deletion(span, existed);
    }

    /// Records that a node has reported `shard` as deleted.
    pub fn gone(&mut self, name: &str, shard: u32, now: Duration) {
        self.name(name).gone(shard, now);
    }

    /// Records that a call is about to create `name` from `records`, whose last one must be new.
    pub fn begin_seed(&mut self, name: &str, records: Vec<u64>) {
        self.records.begin_seed(name, records);
    }

    /// Records that `write` is about to be sent to `shard`.
    pub fn begin_write(&mut self, write: u64, shard: u32) {
        self.records.begin_write(write, shard);
    }

    /// Records that `shard` has appended `write` at `position`.
    pub fn acknowledged(&mut self, write: u64, span: Span, shard: u32, position: usize) {
        let checked = self.records.acknowledged(write, span, shard, position);
        self.violations.extend(checked.err());
    }

    /// Records that `write` has failed with an error that rules out any effect.
    pub fn refused(&mut self, write: u64) {
        self.violations.extend(self.records.refused(write).err());
    }

    /// Records the state of a shard.
    pub fn read(&mut self, tenant: &Tenant, span: Span) {
        self.named(&tenant.name, tenant.shard);
        let checked = self.records.read(tenant, span);
        self.violations.extend(checked.err());
    }

    /// Records that a shard was created from the records of `tenant`, by a call that ended at `now`.
    pub fn seeded(&mut self, tenant: &Tenant, now: Duration) {
        // Writes may have followed by now, so this says nothing about the shard's length.
        let span = Span {
            began: Duration::ZERO,
            ended: now,
        };
        self.read(tenant, span);
    }

    /// Records the number of records in `shard`.
    pub fn counted(&mut self, shard: u32, span: Span, count: usize) {
        let checked = self.records.counted(shard, span, count);
        self.violations.extend(checked.err());
    }

    /// Returns whether `record` was sent to `shard` or has been seen in it.
    pub fn may_have(&self, shard: u32, record: u64) -> bool {
        self.records.may_have(shard, record)
    }

    /// Checks that `tenants`, which are all shards after a loss of data, keep `promise`. The checks then
    /// continue from those shards, and the numbers of all others may be used again.
    pub fn start_over(&mut self, promise: &Promise, tenants: &[Tenant], now: Duration) {
        let since = |began| Span { began, ended: now };
        for tenant in tenants {
            let before = promise.damaged.get(&tenant.shard);
            let is_whole = before.is_none() && !promise.before.is_zero();
            let before = *before.unwrap_or(&promise.before);
            let checked = self.records.survived(tenant, before, is_whole);
            self.violations.extend(checked.err());
            if promise.deleted.contains(&tenant.shard) {
                self.violations.push(Violation::Reappeared {
                    name: tenant.name.clone(),
                    shard: tenant.shard,
                    gone: promise.before,
                });
            }
        }
        for held in &promise.held {
            match tenants.iter().find(|tenant| tenant.shard == held.shard) {
                Some(tenant) => self.violations.extend(records::keeps(tenant, held).err()),
                None => self.gone(&held.name, held.shard, now),
            }
        }
        for (name, history) in &mut self.names {
            let tenant = tenants.iter().find(|tenant| tenant.name == *name);
            history.found(since(promise.before), tenant.map(|tenant| tenant.shard));
            self.violations.extend(history.check(name));
            history.start_over();
        }

        self.owners.clear();
        self.records.start_over();
        for tenant in tenants {
            self.found(&tenant.name, since(now), Some(tenant.shard));
            self.read(tenant, since(now));
        }
    }

    /// Returns the violations in the records since the last call, and all violations in the lookups.
    #[must_use = "violations are only reported through the return value"]
    pub fn violations(&mut self) -> Vec<Violation> {
        let mut found = std::mem::take(&mut self.violations);
        for (name, history) in &self.names {
            found.extend(history.check(name));
        }
        found
    }

    fn name(&mut self, name: &str) -> &mut Name {
        self.names.entry(name.to_owned()).or_default()
    }
}
