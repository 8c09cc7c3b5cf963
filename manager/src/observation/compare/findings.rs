//! Stores what comparisons have found about this node's groups, and reports it.
//!
//! A restart loads the same wrong state again, so the groups in which this node is outvoted are
//! also stored in a file. The findings about other nodes are rebuilt by later comparisons.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::time::Duration;

use quicraft_transport::task::spawn_blocking_on;
use quicraft_transport::{GroupId, TransportHandle};
use tokio::time::Instant;

use super::comparison::{Comparison, describe};
use crate::GroupName;
use crate::data::health::Reason;
use crate::lock::lock;

/// The file in the incarnation's directory that lists the IDs of the groups in which this node is
/// outvoted, one per line.
const FILE: &str = "outvoted";

/// The results of comparisons on this node.
#[derive(Debug)]
pub(crate) struct Findings {
    transport: TransportHandle,
    state: Mutex<State>,
    /// The text of the file. The lock keeps the writes in order.
    written: tokio::sync::Mutex<String>,
}

#[derive(Debug, Default)]
struct State {
    /// The replicas that provide digests.
    replicas: BTreeMap<GroupId, Replica>,
    mismatches: BTreeMap<GroupId, Mismatch>,
    /// The groups in which this node is outvoted, including those that are not open.
    outvoted: BTreeSet<GroupId>,
    /// The time spent on digests since the last call of [`Findings::take_spent`].
    spent: Duration,
}

/// The progress of comparisons in one group.
#[derive(Clone, Debug)]
pub(crate) struct Replica {
    pub(crate) name: GroupName,
    /// The time of the latest comparison or attempt.
    pub(crate) tried: Option<Instant>,
    /// The log index of the latest comparison, unless there is a known mismatch.
    pub(crate) matched: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Mismatch {
    name: GroupName,
    outvoted: BTreeSet<u64>,
    /// The outvoted nodes, and those that differ from each other without a majority.
    differing: BTreeSet<u64>,
}

impl Mismatch {
    /// Returns the mismatch that is known after `comparison`, if there is one.
    fn of(comparison: &Comparison, outvoted: BTreeSet<u64>) -> Option<Self> {
        let differing = &comparison.differing() | &outvoted;
        (!differing.is_empty()).then(|| Self {
            name: comparison.group.clone(),
            outvoted,
            differing,
        })
    }

    fn set_gauges(&self, value: u8) {
        for node in &self.differing {
            let labels = [
                ("group", self.name.to_string()),
                ("replica", node.to_string()),
            ];
            metrics::gauge!("quicraft_replica_differs", &labels).set(value);
        }
    }

    fn describe(&self) -> String {
        match self.outvoted.is_empty() {
            true => describe(&self.differing, false),
            false => describe(&self.outvoted, true),
        }
    }
}

impl Findings {
    pub(crate) fn load(transport: TransportHandle) -> Self {
        // If the file is unreadable, the comparisons after the start find the mismatches again.
        let text = transport.kept(FILE).ok().flatten().unwrap_or_default();
        let ids = text.lines().filter_map(|line| line.parse().ok());
        Self {
            transport,
            state: Mutex::new(State {
                outvoted: ids.map(GroupId::new).collect(),
                ..State::default()
            }),
            written: tokio::sync::Mutex::new(text),
        }
    }

    fn me(&self) -> u64 {
        self.transport.node_id().get()
    }

    /// Registers a replica that provides digests. Returns whether it was outvoted when it last ran.
    pub(crate) fn open(&self, id: GroupId, name: &GroupName) -> bool {
        let mut state = lock(&self.state);
        let replica = Replica {
            name: name.clone(),
            tried: None,
            matched: None,
        };
        state.replicas.insert(id, replica);
        let is_outvoted = state.outvoted.contains(&id);
        let mismatch = is_outvoted.then(|| Mismatch {
            name: name.clone(),
            outvoted: [self.me()].into(),
            differing: [self.me()].into(),
        });
        state.replace(id, mismatch);
        is_outvoted
    }

    /// Forgets a replica whose data has been deleted.
    pub(crate) async fn forget(&self, id: GroupId) {
        {
            let mut state = lock(&self.state);
            state.replicas.remove(&id);
            state.outvoted.remove(&id);
            state.replace(id, None);
        }
        self.store().await;
    }

    /// Records a comparison, and returns whether this node is outvoted now. Call
    /// [`Findings::store`] afterwards.
    pub(crate) fn record(&self, id: GroupId, comparison: &Comparison) -> bool {
        let outvoted = comparison.still_outvoted(&self.outvoted_in(id));
        let is_outvoted = outvoted.contains(&self.me());
        let mismatch = Mismatch::of(comparison, outvoted);
        let mut state = lock(&self.state);
        if let Some(replica) = state.replicas.get_mut(&id) {
            replica.tried = Some(Instant::now());
            replica.matched = mismatch.is_none().then_some(comparison.index);
        }
        match is_outvoted {
            true => state.outvoted.insert(id),
            false => state.outvoted.remove(&id),
        };
        let is_match = comparison.is_match();
        let outcome = if is_match { "equal" } else { "different" };
        metrics::counter!("quicraft_replica_comparisons_total", "outcome" => outcome).increment(1);
        if state.replace(id, mismatch) && !is_match {
            tracing::error!(
                target: "quicraft::cluster", node = self.me(), group = %comparison.group,
                "{comparison}; see docs/replicas.md"
            );
        }
        is_outvoted
    }

    /// Writes the groups in which this node is outvoted to the disk, if they have changed.
    pub(crate) async fn store(&self) {
        let mut written = self.written.lock().await;
        let line = |id: &GroupId| format!("{}\n", id.get());
        let text: String = lock(&self.state).outvoted.iter().map(line).collect();
        if text == *written {
            return;
        }
        let transport = self.transport.clone();
        let keep = move || transport.keep(FILE, &text).map(|()| text);
        match spawn_blocking_on(self.transport.runtime(), keep).await {
            Ok(Ok(text)) => *written = text,
            Ok(Err(error)) => tracing::warn!(
                target: "quicraft::cluster", node = self.me(), %error,
                "cannot store which replicas differ; the next comparison tries again"
            ),
            // The runtime is shutting down.
            Err(_) => {}
        }
    }

    /// Returns the nodes that are known to be outvoted in a group, and so should not lead it.
    pub(crate) fn outvoted_in(&self, id: GroupId) -> BTreeSet<u64> {
        let state = lock(&self.state);
        let mismatch = state.mismatches.get(&id);
        mismatch.map(|it| it.outvoted.clone()).unwrap_or_default()
    }

    /// Returns the nodes whose replicas of a group have a failing digest or may be wrong.
    pub(crate) fn differing_in(&self, id: GroupId) -> BTreeSet<u64> {
        let state = lock(&self.state);
        let mismatch = state.mismatches.get(&id);
        mismatch.map(|it| it.differing.clone()).unwrap_or_default()
    }

    /// Returns the group ID and the node of every replica that is known to be outvoted.
    pub(crate) fn outvoted(&self) -> BTreeSet<(u64, u64)> {
        let state = lock(&self.state);
        let groups = state.mismatches.iter();
        let replicas = groups.flat_map(|(id, it)| it.outvoted.iter().map(|&node| (id.get(), node)));
        replicas.collect()
    }

    /// Withdraws the verdict that the replica on `node` is outvoted. The replicas still count as
    /// different. Call [`Findings::store`] afterwards.
    pub(crate) fn trust(&self, id: GroupId, node: u64) {
        let mut state = lock(&self.state);
        if let Some(mismatch) = state.mismatches.get_mut(&id) {
            mismatch.outvoted.remove(&node);
        }
        if node == self.me() {
            state.outvoted.remove(&id);
        }
    }

    /// Returns the reason for the health report, if any replicas differ.
    pub(crate) fn reason(&self) -> Option<Reason> {
        let state = lock(&self.state);
        let is_here = |mismatch: &Mismatch| mismatch.outvoted.contains(&self.me());
        let mismatches = || state.mismatches.values();
        let first = mismatches().min_by_key(|it| (!is_here(it), &it.name))?;
        let mut groups: Vec<_> = mismatches().map(|it| it.name.clone()).collect();
        groups.sort();
        Some(Reason::ReplicasDiffer {
            groups,
            detail: format!("in {}, {}", first.name, first.describe()),
            is_outvoted: is_here(first),
        })
    }

    /// Returns the replicas that provide digests.
    pub(crate) fn replicas(&self) -> Vec<(GroupId, Replica)> {
        Vec::from_iter(lock(&self.state).replicas.clone())
    }

    /// Records that this node has asked for a comparison of a group.
    pub(crate) fn record_attempt(&self, id: GroupId) {
        if let Some(replica) = lock(&self.state).replicas.get_mut(&id) {
            replica.tried = Some(Instant::now());
        }
    }

    pub(crate) fn add_spent(&self, time: Duration) {
        lock(&self.state).spent += time;
    }

    /// Returns the time that this node has spent on digests since the last call.
    pub(crate) fn take_spent(&self) -> Duration {
        std::mem::take(&mut lock(&self.state).spent)
    }
}

impl State {
    /// Replaces a group's mismatch and its gauges. Returns whether the mismatch has changed.
    fn replace(&mut self, id: GroupId, mismatch: Option<Mismatch>) -> bool {
        if self.mismatches.get(&id) == mismatch.as_ref() {
            return false;
        }
        if let Some(old) = self.mismatches.remove(&id) {
            old.set_gauges(0);
        }
        if let Some(new) = mismatch {
            new.set_gauges(1);
            self.mismatches.insert(id, new);
        }
        true
    }
}
