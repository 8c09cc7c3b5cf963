//! A reference model of the expected state of several groups. A crash may undo only the most
//! recent, unacknowledged steps.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use quicraft_transport::GroupId;
use rand::RngExt as _;
use rand::rngs::StdRng;

use super::super::LogStoreError;
use super::super::format::{Kind, Record};
use super::super::ledger::Ledger;
use super::super::options::LogStoreOptions;
use super::super::queue::{Done, Queued};
use super::super::recover;
use super::super::segment::number_of;
use super::super::shared::{Shared, lock};
use crate::disk::Disk;
use crate::disk::simulated::Simulated;

pub(super) const GROUPS: u64 = 4;

/// The memory of the indexes of two short logs, in bytes.
pub(super) const INDEX_BYTES: usize = 2 * 4 * 12;

/// Returns options with a tiny cache and the given segment size, so that tests can span many
/// segments.
pub(super) fn small(segment_bytes: u64) -> LogStoreOptions {
    LogStoreOptions {
        segment_bytes,
        cache_bytes: 100 + 2 * crate::log_store::limits::CACHED_ENTRY_OVERHEAD + INDEX_BYTES,
        must_exist: false,
    }
}

/// The state of one group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Log {
    entries: BTreeMap<u64, Bytes>,
    purged: Option<u64>,
    vote: Option<Bytes>,
    committed: Option<Bytes>,
}

impl Log {
    fn next(&self) -> u64 {
        let last = self.entries.keys().next_back().copied();
        last.max(self.purged).map_or(0, |last| last + 1)
    }
}

/// Reads a disk the way recovery does.
pub(super) fn read(disk: &Simulated) -> Result<BTreeMap<u64, Log>, LogStoreError> {
    let recovered = recover::read(disk)?;
    let mut logs = BTreeMap::new();
    for (&id, written) in &recovered.groups {
        let mut entries = BTreeMap::new();
        if let Some((first, last)) = written.places.ends() {
            for index in first..=last {
                let place = written.places.get(index).unwrap();
                let segment = &recovered.segments[&place.segment];
                entries.insert(index, segment.entry(id, index, place)?);
            }
        }
        let body = |record: &Option<Record>| record.as_ref().map(|record| record.body.clone());
        let log = Log {
            entries,
            purged: written.purged.as_ref().map(|purged| purged.index),
            vote: body(&written.vote),
            committed: body(&written.committed),
        };
        logs.insert(id.get(), log);
    }
    Ok(logs)
}

/// Returns the file names of all segments, oldest first.
pub(super) fn segments(disk: &Simulated) -> Vec<String> {
    let mut names = disk.names().unwrap();
    names.retain(|name| number_of(name).is_some());
    names
}

/// Opens a disk for writing.
pub(super) fn open(
    disk: &Arc<Simulated>,
    options: LogStoreOptions,
) -> Result<(Ledger, Arc<Shared>), LogStoreError> {
    let disk: Arc<dyn Disk> = Arc::<Simulated>::clone(disk);
    let ledger = Ledger::open(&disk, options)?;
    let shared = Arc::clone(&ledger.shared);
    Ok((ledger, shared))
}

/// Builds the writer's work item for a group's records. If the records are log entries, `append` is
/// the sequence number of their append.
pub(super) fn queued(
    shared: &Shared,
    group: u64,
    append: u64,
    records: Vec<RecordParts>,
) -> Queued {
    let id = GroupId::new(group);
    let group = shared.group(id);
    let records = records.into_iter();
    let records = records.map(|(kind, index, body)| Record::new(kind, id, index, body));
    Queued {
        group: group.unwrap_or_else(|| Arc::clone(&shared.lend(id).unwrap().group)),
        records: records.collect(),
        append,
        done: Done::NONE,
        _permit: None,
    }
}

/// The kind, index and body of a record.
pub(super) type RecordParts = (Kind, u64, Bytes);

/// The history of a group. After a crash, the group must be in the last acknowledged state or a
/// later one.
#[derive(Debug)]
struct Steps {
    logs: Vec<Log>,
    promised: usize,
}

/// The model of all groups.
#[derive(Debug)]
pub(super) struct Model {
    groups: BTreeMap<u64, Steps>,
    serial: u64,
    append: u64,
}

impl Model {
    pub(super) fn new() -> Self {
        let steps = |group| {
            let logs = vec![Log::default()];
            (group, Steps { logs, promised: 0 })
        };
        Self {
            groups: (1..=GROUPS).map(steps).collect(),
            serial: 0,
            append: 0,
        }
    }

    /// Marks all steps so far as acknowledged.
    pub(super) fn promise(&mut self) {
        for steps in self.groups.values_mut() {
            steps.logs.drain(..steps.logs.len() - 1);
            steps.promised = 0;
        }
    }

    /// Returns the state of the groups if nothing is lost.
    pub(super) fn whole(&self) -> BTreeMap<u64, Log> {
        let last = |(&group, steps): (&u64, &Steps)| (group, steps.logs.last().unwrap().clone());
        let groups = self.groups.iter().map(last);
        groups.filter(|(_, log)| *log != Log::default()).collect()
    }

    /// Asserts that the recovered state `found` includes every acknowledged step. The whole
    /// recovered state counts as acknowledged from then on, because openraft relies on it.
    #[track_caller]
    pub(super) fn check(&mut self, found: &BTreeMap<u64, Log>, seed: u64) {
        for (group, steps) in &mut self.groups {
            let found = found.get(group).cloned().unwrap_or_default();
            let is_allowed = steps.logs[steps.promised..].contains(&found);
            assert!(
                is_allowed,
                "seed {seed}, group {group}: {found:?}\n{steps:?}"
            );
            steps.logs = vec![found];
            steps.promised = 0;
        }
    }

    fn body(&mut self, random: &mut StdRng) -> Bytes {
        self.serial += 1;
        let mut body = self.serial.to_le_bytes().to_vec();
        body.resize(8 + random.random_range(0..80), 7);
        Bytes::from(body)
    }

    /// Generates a random valid next operation for `group`.
    pub(super) fn step(&mut self, shared: &Shared, group: u64, random: &mut StdRng) -> Queued {
        let body = self.body(random);
        let log = self.groups[&group].logs.last().unwrap().clone();
        let (mut logs, mut next) = (Vec::new(), log.clone());
        let (mut append, mut records) = (0, Vec::new());
        let mut say = |kind, index, body| records.push((kind, index, body));
        match random.random_range(0..40) {
            0..=19 => {
                let first = log.next();
                for index in first..first + random.random_range(1..=4) {
                    let entry = self.body(random);
                    next.entries.insert(index, entry.clone());
                    say(Kind::Entry, index, entry);
                    logs.push(next.clone());
                }
                self.append += 1;
                append = self.append;
            }
            20..=24 => {
                next.vote = Some(body.clone());
                say(Kind::Vote, 0, body);
            }
            25..=29 => {
                next.committed = Some(body.clone());
                say(Kind::Committed, 0, body);
            }
            30..=33 => {
                let start = log.purged.map_or(0, |purged| purged + 1);
                let from = random.random_range(start..=log.next().max(start));
                next.entries.split_off(&from);
                say(Kind::Truncate, from, Bytes::new());
            }
            34..=38 => {
                let index = random.random_range(log.purged.unwrap_or(0)..=log.next() + 1);
                let kept = next.entries.split_off(&(index + 1));
                next.entries = kept;
                next.purged = next.purged.max(Some(index));
                say(Kind::Purge, index, body);
            }
            _ => {
                next = Log::default();
                say(Kind::Delete, 0, Bytes::new());
            }
        }
        if logs.is_empty() {
            logs.push(next);
        }
        self.groups.get_mut(&group).unwrap().logs.extend(logs);
        queued(shared, group, append, records)
    }
}

/// Returns each group's first and last index from the in-memory state, for comparison with the
/// disk.
pub(super) fn in_memory(shared: &Shared) -> BTreeMap<u64, Option<(u64, u64)>> {
    let groups = lock(&shared.groups);
    let ends = groups.iter().map(|(&id, group)| {
        let state = lock(&group.state);
        (id.get(), state.written.places.ends())
    });
    ends.filter(|(_, ends)| ends.is_some()).collect()
}
