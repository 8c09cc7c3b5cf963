//! The work that only the leader of a shard does, and the check of its fencing tokens.

use std::collections::{BTreeMap, BTreeSet};
use std::future::pending;
use std::sync::{Arc, Mutex, Weak};

use quicraft_manager::{GroupName, RaftManager};
use quicraft_tests::lock;

use crate::ledger::AnyShard;

/// The work of all nodes. Clones share the same record.
#[derive(Debug, Clone, Default)]
pub struct Leaderships(Arc<Mutex<BTreeMap<GroupName, Record>>>);

#[derive(Debug, Default)]
struct Record {
    /// The term and the token with which each piece of work has started.
    tokens: BTreeSet<(u64, u64)>,
    /// The node of each piece of work. The work is running while it holds the reference.
    nodes: Vec<Weak<u64>>,
}

impl Leaderships {
    /// Does the work of `shard` whenever the node of `manager` leads it, until that node stops.
    pub(super) async fn work(self, name: GroupName, shard: AnyShard, manager: RaftManager) {
        let work = |token| {
            let group = manager.operations(&name).ok();
            let term = group.and_then(|group| group.status().term.parse().ok());
            let node = Arc::new(manager.transport().node_id().get());
            let mut records = lock(&self.0);
            let record = records.entry(name.clone()).or_default();
            record.tokens.extend(term.map(|term| (term, token)));
            record.nodes.push(Arc::downgrade(&node));
            async move {
                let _running = node;
                pending::<()>().await;
            }
        };
        drop(shard.while_leading(work).await);
    }

    /// Forgets the terms, because they may go back in a disaster.
    pub fn start_over(&self) {
        lock(&self.0).values_mut().for_each(|it| it.tokens.clear());
    }

    /// Describes what is wrong with the work of `group`, whose current leaders are `leaders`.
    pub fn problem(&self, group: &GroupName, leaders: &[u64]) -> Option<String> {
        let mut records = lock(&self.0);
        let Record { tokens, nodes } = records.entry(group.clone()).or_default();
        if !tokens.iter().is_sorted_by(|a, b| a.1 < b.1) {
            return Some(format!("the tokens do not rise with the terms: {tokens:?}"));
        }
        let working: Vec<_> = nodes.iter().filter_map(|it| Some(*it.upgrade()?)).collect();
        (working != leaders).then(|| format!("nodes {working:?} work, but nodes {leaders:?} lead"))
    }
}
