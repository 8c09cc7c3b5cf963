//! Follows the events of every node, and does the leader's work for each shard that they report.

use std::collections::{BTreeMap, BTreeSet};
use std::future::pending;
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt as _};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::sleep;

use super::Shared;
use super::calls::{Caller, Handle};
use crate::clients::client::while_up;

/// The pause between two looks for nodes that have started.
const SCAN_INTERVAL: Duration = Duration::from_millis(200);

/// The shards that one incarnation of a node has reported.
#[derive(Debug, Default)]
pub(super) struct View {
    /// The number of each shard that exists, by name.
    pub(super) shards: BTreeMap<String, u32>,
    /// The shards whose calls of `while_leading` have not ended.
    pub(super) working: BTreeSet<u32>,
    reported: BTreeSet<u32>,
}

impl Shared {
    /// Follows each node from its start until its crash, and reports the checker's violations.
    pub(super) async fn follow_nodes(&self) {
        let mut tasks = JoinSet::new();
        let mut followers = BTreeMap::<u64, AbortHandle>::new();
        loop {
            while tasks.try_join_next().is_some() {}
            followers.retain(|_, follower| !follower.is_finished());
            for caller in self.callers() {
                let shared = self.clone();
                followers.entry(caller.access.node).or_insert_with(|| {
                    tasks.spawn(async move {
                        while_up(&caller.access, shared.follow(&caller)).await;
                    })
                });
            }
            // A handle keeps its node's tasks alive.
            let is_up = |handle: &Handle| !*handle.access.down.borrow();
            self.state().handles.retain(is_up);
            self.check();
            sleep(SCAN_INTERVAL).await;
        }
    }

    async fn follow(&self, caller: &Caller) {
        let node = caller.access.node;
        self.state().views.insert(node, View::default());
        let mut events = caller.set.events();
        let mut work = FuturesUnordered::new();
        loop {
            let event = tokio::select! {
                biased;
                Some(number) = work.next() => {
                    self.state().views.entry(node).or_default().working.remove(&number);
                    continue;
                }
                event = events.next() => event,
            };
            match event {
                Ok((name, Some(shard))) => {
                    let handle = caller.handle(&name, shard);
                    self.created(&handle);
                    work.push(async move {
                        drop(handle.shard.while_leading(|_| pending::<()>()).await);
                        handle.number()
                    });
                }
                Ok((name, None)) => self.deleted(node, &name),
                Err(_) => return,
            }
        }
    }

    fn created(&self, handle: &Handle) {
        let node = handle.access.node;
        let name = &handle.name;
        let number = handle.number();
        self.keep(handle.clone());
        let mut state = self.state();
        state.checker.named(name, number);
        let view = state.views.entry(node).or_default();
        view.working.insert(number);
        if view.shards.insert(name.clone(), number).is_some() || !view.reported.insert(number) {
            self.violate(format_args!(
                "node {node} reports the creation of {name:?} as shard {number} twice, or before the \
                 deletion of its predecessor"
            ));
        }
    }

    fn deleted(&self, node: u64, name: &str) {
        let now = self.now();
        let mut state = self.state();
        match state.views.entry(node).or_default().shards.remove(name) {
            Some(number) => state.checker.gone(name, number, now),
            None => self.violate(format_args!(
                "node {node} reports the deletion of {name:?}, but not its creation"
            )),
        }
    }
}
