//! Stores what comparisons have found about this node's groups, and reports it.
//!
//! A restart loads the same wrong state again, so the evidence against this node's own replicas is
//! also stored in a file. The findings about other nodes are rebuilt by later comparisons.
//!
//! While no majority decides a difference, the replicas that differ from the leader's are *suspended*.
//! They refuse requests like outvoted ones, so that clients see only one state. They remain merely
//! disputed, so nothing deletes them in favour of the one that serves.
//!
//! A replica of the meta group is never more than [disputed](Doubt::Disputed). It cannot be rebuilt,
//! and a node that could not read it could neither start nor be recovered. A wrong verdict on that group
//! therefore only moves its leader.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use quicraft_storage::Digests;
use quicraft_transport::internal::task::spawn_blocking_on;
use quicraft_transport::internal::{StoppedIncarnation, lock};
use quicraft_transport::{GroupId, IncarnationError, TransportHandle};
use tokio::time::Instant;

use super::Doubt;
use super::comparison::{Comparison, describe_outvoted, describe_undecided};
use crate::GroupName;
use crate::data::health::Reason;
use crate::data::meta::{Meta, MetaState};

/// The file in the incarnation's directory that has one line for each of this node's replicas that is
/// in doubt. The line consists of the group's ID and one of the [`SUFFIXES`].
const FILE: &str = "outvoted";

/// The end of a line in the [`FILE`]. Versions up to 0.1.5 skip every line that is not just a number.
const SUFFIXES: [(Doubt, &str); 3] = [
    (Doubt::Disputed, " disputed"),
    (Doubt::Damaged, " damaged"),
    (Doubt::Outvoted, ""),
];

/// The end of a second line for a replica that is suspended. Versions up to 0.1.6 skip that line.
const SUSPENDED: &str = " suspended";

/// The results of comparisons on this node.
#[derive(Debug)]
pub(crate) struct Findings {
    transport: TransportHandle,
    meta: OnceLock<Meta>,
    state: Mutex<State>,
    /// The text of the file. The lock keeps the writes in order.
    written: tokio::sync::Mutex<String>,
}

#[derive(Debug, Default)]
struct State {
    /// The replicas that provide digests.
    replicas: BTreeMap<GroupId, Replica>,
    mismatches: BTreeMap<GroupId, Mismatch>,
    /// The evidence against this node's replicas, including those that are not open.
    own: BTreeMap<GroupId, Doubt>,
    /// The IDs of the groups in which this node's replica is suspended.
    suspended: BTreeSet<u64>,
    /// The time spent on digests since the last call of [`Findings::take_spent`].
    spent: Duration,
}

/// The progress of comparisons in one group.
#[derive(Clone, Debug)]
pub(crate) struct Replica {
    pub(crate) name: GroupName,
    /// The time of the latest comparison or attempt.
    pub(crate) tried: Option<Instant>,
    /// The log index of the latest comparison that has examined this replica, unless there is a known
    /// mismatch.
    pub(crate) matched: Option<u64>,
    /// The log index of the latest comparison in which this replica has had a digest, even if no other
    /// replica could be compared with it.
    digested: u64,
    /// Whether the state had a digest in the latest comparison, or there has been none.
    has_digest: bool,
    digests: Digests,
}

impl Replica {
    /// Returns whether the replica has applied commands that no comparison has covered. That includes
    /// those that it has replayed when it was opened.
    pub(crate) fn has_new_commands(&self) -> bool {
        self.digests.last_command() > self.digested
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Mismatch {
    name: GroupName,
    /// The evidence against each replica that differs. It is [`Doubt::None`] for a replica that an
    /// operator trusts.
    doubts: BTreeMap<u64, Doubt>,
}

impl Mismatch {
    /// Returns the mismatch that consists of `doubts`, unless there are none.
    fn of(name: &GroupName, doubts: BTreeMap<u64, Doubt>) -> Option<Self> {
        if doubts.is_empty() {
            return None;
        }
        Some(Self {
            name: name.clone(),
            doubts,
        })
    }

    fn nodes_with(&self, wanted: Doubt) -> BTreeSet<u64> {
        self.doubts
            .iter()
            .filter(|&(_, &doubt)| doubt == wanted)
            .map(|(&node, _)| node)
            .collect()
    }

    fn set_gauges(&self, value: u8) {
        for node in self.doubts.keys() {
            let labels = [
                ("group", self.name.to_string()),
                ("replica", node.to_string()),
            ];
            metrics::gauge!("quicraft_replica_differs", &labels).set(value);
        }
    }

    fn describe(&self, is_meta: bool) -> String {
        let nodes: Vec<u64> = self.doubts.keys().copied().collect();
        if is_meta {
            return match nodes.as_slice() {
                [node] => format!("node {node} has another cluster state, and must be replaced"),
                _ => format!(
                    "nodes {nodes:?} disagree about the cluster state, so replace the wrong ones"
                ),
            };
        }

        let outvoted = self.nodes_with(Doubt::Outvoted);
        if !outvoted.is_empty() {
            return describe_outvoted(&outvoted);
        }
        if let [node] = nodes.as_slice() {
            if let Some(Doubt::None | Doubt::Disputed) = self.doubts.get(node) {
                return format!("the replica on node {node} {}", Doubt::Disputed);
            }
        } else if self.doubts.values().all(|&doubt| doubt == Doubt::Damaged) {
            return format!("the digest fails on nodes {nodes:?}");
        }
        describe_undecided(&nodes.into_iter().collect())
    }
}

fn parse_line(line: &str) -> Option<(GroupId, Doubt)> {
    SUFFIXES.into_iter().find_map(|(doubt, suffix)| {
        let id = line.strip_suffix(suffix)?.parse().ok()?;
        Some((GroupId::new(id), doubt))
    })
}

fn parse_suspended(line: &str) -> Option<u64> {
    line.strip_suffix(SUSPENDED)?.parse().ok()
}

fn format_line((id, doubt): (&GroupId, &Doubt)) -> Option<String> {
    let (_, suffix) = SUFFIXES.iter().find(|(listed, _)| listed == doubt)?;
    Some(format!("{}{suffix}\n", id.get()))
}

/// Returns the IDs of the groups whose replicas on a stopped node are outvoted or have a digest that
/// fails.
pub(crate) fn wrong_replicas(
    directory: &StoppedIncarnation,
) -> Result<BTreeSet<u64>, IncarnationError> {
    let text = directory.kept(FILE)?.unwrap_or_default();
    Ok(text
        .lines()
        .filter_map(parse_line)
        .filter(|&(_, doubt)| doubt.is_wrong())
        .map(|(id, _)| id.get())
        .collect())
}

/// Forgets the evidence against the replicas of a stopped node that have been `replaced`.
pub(crate) fn forget_replicas(
    directory: &StoppedIncarnation,
    replaced: &BTreeSet<u64>,
) -> Result<(), IncarnationError> {
    let Some(text) = directory.kept(FILE)? else {
        return Ok(());
    };
    let mut state = State::parse(&text);
    state.own.retain(|id, _| !replaced.contains(&id.get()));
    // The node becomes the only voter, so clients can see no other replica.
    state.suspended.clear();
    directory.keep(FILE, &state.text())
}

impl Findings {
    pub(crate) fn load(transport: TransportHandle) -> Self {
        // If the file is unreadable, the comparisons after the start find the mismatches again.
        let text = transport.kept(FILE).ok().flatten().unwrap_or_default();
        Self {
            transport,
            meta: OnceLock::new(),
            state: Mutex::new(State::parse(&text)),
            written: tokio::sync::Mutex::new(text),
        }
    }

    fn me(&self) -> u64 {
        self.transport.node_id().get()
    }

    /// Attaches the cluster state, which says which group is the meta group.
    pub(crate) fn follow(&self, meta: &Meta) {
        self.meta.get_or_init(|| meta.clone());
    }

    /// Returns the locally applied cluster state, which is empty if there is no cluster.
    pub(crate) fn cluster(&self) -> Arc<MetaState> {
        self.meta.get().map(Meta::state).unwrap_or_default()
    }

    fn is_meta(&self, name: &GroupName) -> bool {
        self.cluster().is_meta_group(name)
    }

    /// Registers a replica that provides digests. Returns the evidence against it from its last run.
    pub(crate) fn open(&self, id: GroupId, name: &GroupName, digests: Digests) -> Doubt {
        let mut state = lock(&self.state);
        let replica = Replica {
            name: name.clone(),
            tried: None,
            matched: None,
            digested: 0,
            has_digest: true,
            digests,
        };
        state.replicas.insert(id, replica);

        let Some(&doubt) = state.own.get(&id) else {
            state.replace(id, None);
            return Doubt::None;
        };
        state.replace(id, Mismatch::of(name, BTreeMap::from([(self.me(), doubt)])));
        doubt
    }

    /// Forgets a replica whose data has been deleted.
    pub(crate) async fn forget(&self, id: GroupId) {
        {
            let mut state = lock(&self.state);
            state.replicas.remove(&id);
            state.own.remove(&id);
            state.suspended.remove(&id.get());
            state.replace(id, None);
        }
        self.store().await;
    }

    /// Records a comparison that `leader` has run, and returns the evidence against this node's
    /// replica. Call [`Findings::store`] afterwards.
    pub(crate) fn record(&self, id: GroupId, comparison: &Comparison, leader: u64) -> Doubt {
        let me = self.me();
        let mut doubts = comparison.doubts(&self.doubts_in(id));
        let is_meta = self.is_meta(&comparison.group);
        if is_meta {
            for doubt in doubts.values_mut() {
                *doubt = Doubt::Disputed;
            }
        }
        let own = doubts.get(&me).copied();
        let is_leader_wrong = doubts.get(&leader).is_some_and(|doubt| doubt.is_wrong());
        let is_suspended = match own {
            None => Some(false),
            Some(Doubt::Disputed) if !is_meta && !is_leader_wrong => {
                comparison.suspends(me, leader)
            }
            Some(_) => None,
        };
        let mismatch = Mismatch::of(&comparison.group, doubts);

        let mut state = lock(&self.state);
        // Store nothing if the replica has been deleted meanwhile, because no later comparison
        // would withdraw the finding.
        let Some(replica) = state.replicas.get_mut(&id) else {
            return own.unwrap_or_default();
        };
        replica.tried = Some(Instant::now());
        replica.has_digest = !comparison.has_no_digest(me);
        if comparison.digests.contains_key(&me) || comparison.has_examined(me) {
            replica.digested = comparison.index;
        }
        if mismatch.is_some() {
            replica.matched = None;
        } else if comparison.has_examined(me) {
            replica.matched = Some(comparison.index);
        }
        if is_suspended == Some(true) {
            state.suspended.insert(id.get());
        } else if is_suspended == Some(false) {
            state.suspended.remove(&id.get());
        }
        match own {
            Some(doubt) => state.own.insert(id, doubt),
            None => state.own.remove(&id),
        };

        let is_match = comparison.is_match();
        let outcome = if is_match { "equal" } else { "different" };
        metrics::counter!("quicraft_replica_comparisons_total", "outcome" => outcome).increment(1);
        let has_changed = state.replace(id, mismatch);
        if has_changed && !is_match {
            tracing::error!(
                target: "quicraft::cluster", node = self.me(), group = %comparison.group,
                "{comparison}; see docs/replicas.md"
            );
        }
        own.unwrap_or_default()
    }

    /// Writes the evidence against this node's replicas to the disk, if it has changed.
    pub(crate) async fn store(&self) {
        let mut written = self.written.lock().await;
        let text = lock(&self.state).text();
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

    /// Returns the IDs of the open groups in which this node's replica must not serve, because it is
    /// outvoted or suspended.
    pub(crate) fn barred(&self) -> BTreeSet<u64> {
        lock(&self.state).barred()
    }

    /// Returns the nodes that are known to be outvoted in a group, and so should not lead it.
    pub(crate) fn outvoted_in(&self, id: GroupId) -> BTreeSet<u64> {
        match lock(&self.state).mismatches.get(&id) {
            Some(mismatch) => mismatch.nodes_with(Doubt::Outvoted),
            None => BTreeSet::new(),
        }
    }

    /// Returns the evidence against the replicas of a group, by node.
    pub(crate) fn doubts_in(&self, id: GroupId) -> BTreeMap<u64, Doubt> {
        match lock(&self.state).mismatches.get(&id) {
            Some(mismatch) => mismatch.doubts.clone(),
            None => BTreeMap::new(),
        }
    }

    /// Returns the evidence against every replica that is in doubt, by group ID and node.
    pub(crate) fn doubts(&self) -> BTreeMap<(u64, u64), Doubt> {
        let state = lock(&self.state);
        let mut doubts = BTreeMap::new();
        for (id, mismatch) in &state.mismatches {
            for (&node, &doubt) in &mismatch.doubts {
                if doubt != Doubt::None {
                    doubts.insert((id.get(), node), doubt);
                }
            }
        }
        doubts
    }

    /// Returns the evidence against this node's replicas that are in doubt, by group ID.
    pub(crate) fn own_doubts(&self) -> BTreeMap<u64, Doubt> {
        self.doubts()
            .into_iter()
            .filter(|&((_, node), _)| node == self.me())
            .map(|((id, _), doubt)| (id, doubt))
            .collect()
    }

    /// Withdraws the evidence against the replica on `node`. The replicas are still reported as
    /// different. Call [`Findings::store`] afterwards.
    pub(crate) fn trust(&self, id: GroupId, node: u64) {
        let mut state = lock(&self.state);
        if let Some(mismatch) = state.mismatches.get_mut(&id)
            && let Some(doubt) = mismatch.doubts.get_mut(&node)
        {
            *doubt = Doubt::None;
        }
        if node == self.me() {
            state.own.remove(&id);
            state.suspended.remove(&id.get());
        }
    }

    /// Returns the reason for the health report, if any replicas differ.
    pub(crate) fn reason(&self) -> Option<Reason> {
        let state = lock(&self.state);
        let barred = state.barred();
        // The groups in which this node does not serve sort first, and the name breaks ties.
        let (id, first) = state
            .mismatches
            .iter()
            .min_by_key(|(id, mismatch)| (!barred.contains(&id.get()), &mismatch.name))?;
        let difference = first.describe(self.is_meta(&first.name));
        let mut groups: Vec<_> = state
            .mismatches
            .values()
            .map(|mismatch| mismatch.name.clone())
            .collect();
        groups.sort();
        Some(Reason::ReplicasDiffer {
            groups,
            detail: format!("in {}, {difference}", first.name),
            is_outvoted: barred.contains(&id.get()),
        })
    }

    /// Returns the replicas that provide digests, and that `is_wanted` accepts.
    pub(crate) fn replicas(
        &self,
        is_wanted: &dyn Fn(GroupId, &Replica) -> bool,
    ) -> Vec<(GroupId, Replica)> {
        lock(&self.state)
            .replicas
            .iter()
            .filter(|&(&id, replica)| replica.has_digest && is_wanted(id, replica))
            .map(|(&id, replica)| (id, replica.clone()))
            .collect()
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
    /// Reads the contents of the [`FILE`].
    fn parse(text: &str) -> Self {
        Self {
            own: text.lines().filter_map(parse_line).collect(),
            suspended: text.lines().filter_map(parse_suspended).collect(),
            ..Self::default()
        }
    }

    fn barred(&self) -> BTreeSet<u64> {
        let mut barred = self.suspended.clone();
        for (id, &doubt) in &self.own {
            if doubt == Doubt::Outvoted {
                barred.insert(id.get());
            }
        }
        // A group that is not open yet reports no doubt, so peers would mistake it for outvoted.
        barred.retain(|&id| self.mismatches.contains_key(&GroupId::new(id)));
        barred
    }

    /// Returns the contents of the [`FILE`].
    fn text(&self) -> String {
        let doubts = self.own.iter().filter_map(format_line);
        let suspended = self.suspended.iter().map(|id| format!("{id}{SUSPENDED}\n"));
        doubts.chain(suspended).collect()
    }

    /// Replaces a group's mismatch and its gauges. Returns whether the mismatch has changed.
    fn replace(&mut self, id: GroupId, mismatch: Option<Mismatch>) -> bool {
        if self.mismatches.get(&id) == mismatch.as_ref() {
            return false;
        }
        if let Some(old) = self.mismatches.remove(&id) {
            old.set_gauges(0);
        }
        if let Some(new) = mismatch {
            debug_assert!(!new.doubts.is_empty(), "a mismatch names a replica");
            new.set_gauges(1);
            self.mismatches.insert(id, new);
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_outvoted_replica_is_stored_as_a_plain_number() {
        let id = GroupId::new(7);
        for (doubt, line) in [
            (Doubt::Disputed, "7 disputed\n"),
            (Doubt::Damaged, "7 damaged\n"),
            (Doubt::Outvoted, "7\n"),
        ] {
            assert_eq!(format_line((&id, &doubt)).unwrap(), line);
            assert_eq!(parse_line(line.trim_end()), Some((id, doubt)));
        }
        assert_eq!(parse_line("7 unknown"), None);
    }

    #[test]
    fn suspended_replica_is_stored_as_disputed_and_on_a_line_of_its_own() {
        let state = State {
            own: [(GroupId::new(7), Doubt::Disputed)].into(),
            suspended: [7].into(),
            ..State::default()
        };
        assert_eq!(state.text(), "7 disputed\n7 suspended\n");
        assert_eq!(parse_line("7 suspended"), None);
        assert_eq!(parse_suspended("7 suspended"), Some(7));
    }
}
