//! Tests the ordering that openraft expects of a log, under random operations and with other groups
//! active. Earlier appends are durable when a vote is, callbacks run in append order, and reads see
//! the latest operation. A violation would make openraft panic later, far from the cause.

use std::collections::BTreeMap;
use std::io;

use futures_util::FutureExt as _;
use futures_util::future::join_all;
use openraft::storage::{RaftLogReader as _, RaftLogStorage as _};
use openraft::testing::log_id as openraft_log_id;
use openraft::type_config::alias::OneshotReceiverOf;
use quicraft_examples::kv::TypeConfig;
use quicraft_examples::kv::store::GroupLog;
use quicraft_examples::kv::types::{Entry, LogId, Vote};

use super::disk::Disk;
use super::{append, put, store_on};

/// The number of operations per group in each run.
const OPERATIONS: u64 = 120;

/// A seeded xorshift random number generator.
struct Dice(u64);

impl Dice {
    fn below(&mut self, most: u64) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        self.0 % most
    }
}

/// The expected contents of the log.
#[derive(Default)]
struct Model {
    term: u64,
    purged: Option<LogId>,
    entries: BTreeMap<u64, Entry>,
}

impl Model {
    fn id(&self, index: u64) -> LogId {
        openraft_log_id::<TypeConfig>(self.term, 1, index)
    }

    fn last(&self) -> Option<LogId> {
        let last = self.entries.values().next_back().map(|entry| entry.log_id);
        last.or(self.purged)
    }

    async fn assert_matches(&self, log: &mut GroupLog) {
        let state = log.get_log_state().await.unwrap();
        assert_eq!(state.last_log_id, self.last());
        assert_eq!(state.last_purged_log_id, self.purged);
        let read = log.get_log_reader().await.try_get_log_entries(..).await;
        let held: Vec<_> = self.entries.values().cloned().collect();
        assert_eq!(read.unwrap(), held);
    }
}

/// Runs random operations on one group, checking the log after each.
async fn group_in_any_order(mut log: GroupLog, seed: u64) -> Model {
    let mut dice = Dice(seed);
    let mut model = Model {
        term: 1,
        ..Model::default()
    };
    let mut pending: Vec<OneshotReceiverOf<TypeConfig, io::Result<()>>> = Vec::new();
    for step in 0..OPERATIONS {
        match dice.below(10) {
            0 => {
                model.term += 1;
                log.save_vote(&Vote::new(model.term, 1)).await.unwrap();
                for flushed in pending.drain(..) {
                    // Earlier appends are durable before the vote, so their callbacks have already
                    // run.
                    let called = flushed.now_or_never();
                    called.unwrap().unwrap().unwrap();
                }
            }
            1 | 2 if !model.entries.is_empty() => {
                let first = *model.entries.keys().next().unwrap();
                let from = first + dice.below(model.entries.len() as u64);
                drop(model.entries.split_off(&from));
                log.truncate_after(model.last()).await.unwrap();
            }
            3 if model.entries.len() > 3 => {
                let upto = model.entries.values().nth(1).unwrap().log_id;
                model.entries = model.entries.split_off(&(upto.index + 1));
                model.purged = Some(upto);
                log.purge(upto).await.unwrap();
            }
            _ => {
                let next = model.last().map_or(0, |last| last.index + 1);
                let entries: Vec<_> = (next..=next + dice.below(3))
                    .map(|index| Entry {
                        log_id: model.id(index),
                        ..put(index, "key", format!("step {step}"))
                    })
                    .collect();
                let indexed = entries
                    .iter()
                    .map(|entry| (entry.log_id.index, entry.clone()));
                model.entries.extend(indexed);
                pending.push(append(&mut log, entries).await);
            }
        }
        model.assert_matches(&mut log).await;
        // Check from newest to oldest: once a callback has run, all earlier ones must have run too.
        let mut waiting = Vec::new();
        let mut newer = false;
        while let Some(mut flushed) = pending.pop() {
            if (&mut flushed).now_or_never().is_some() {
                newer = true;
            } else {
                assert!(!newer, "a callback ran before an earlier one");
                waiting.push(flushed);
            }
        }
        waiting.reverse();
        pending = waiting;
    }
    // A final vote makes all earlier operations durable.
    model.term += 1;
    log.save_vote(&Vote::new(model.term, 1)).await.unwrap();
    model
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn votes_appends_truncations_and_purges_keep_their_order() {
    for seed in 1..=8 {
        let disk = Disk::new();
        let (_folder, store) = store_on(disk.clone());
        let groups = (0..4).map(|group| {
            let log = store.group(group).unwrap().0;
            // Disable tokio's cooperative budget, which can make a completed callback appear
            // pending.
            let any_order = group_in_any_order(log, seed * 100 + group);
            tokio::spawn(tokio::task::unconstrained(any_order))
        });
        let models = join_all(groups).await;
        store.close().await.unwrap();
        let (_folder, store) = store_on(disk.crash(0));
        for (group, model) in (0..).zip(models) {
            let (model, mut log) = (model.unwrap(), store.group(group).unwrap().0);
            model.assert_matches(&mut log).await;
            let vote = log.get_log_reader().await.read_vote().await.unwrap();
            assert_eq!(vote, Some(Vote::new(model.term, 1)));
        }
    }
}
