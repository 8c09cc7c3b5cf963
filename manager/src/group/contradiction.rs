//! Stops a replica whose committed entries are contradicted by its leader.
//!
//! That happens to a replica that was missing while its group [forked](crate::plan::history).
//! openraft assumes that committed entries always match, so it would acknowledge the leader's entries
//! without storing them, and keep responding from the abandoned history.
//!
//! The replica may hold the only copy of some writes. Its group ID is therefore recorded in a file,
//! so that the replica stays stopped after a restart, and no snapshot overwrites it.

use std::collections::BTreeSet;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use openraft::async_runtime::WatchReceiver as _;
use openraft::storage::{RaftLogStorage, RaftStateMachine};
use openraft::type_config::alias::{LogIdOf, VoteOf};
use openraft::vote::RaftVote as _;
use openraft::{Raft, RaftTypeConfig};
use quicraft_transport::internal::lock;
use quicraft_transport::internal::task::spawn_blocking_on;
use quicraft_transport::{GroupId, Refusal, RefusalCode, TransportHandle};

use super::local_raft::{LocalRaft, first_metrics};
use crate::data::health::CONTRADICTED;
use crate::plan::history::entry_of;
use crate::requests::forward::Origin;

/// The file in the incarnation's directory that lists the IDs of the contradicted groups, one per line.
pub(crate) const CONTRADICTED_FILE: &str = "contradicted";

/// Returns the group IDs in the text of the [`CONTRADICTED_FILE`], if that file exists.
pub(crate) fn parse_contradicted(text: Option<String>) -> BTreeSet<u64> {
    let text = text.unwrap_or_default();
    text.lines().filter_map(|line| line.parse().ok()).collect()
}

/// The groups whose replicas on this node have been contradicted.
#[derive(Debug)]
pub(crate) struct Contradictions {
    transport: TransportHandle,
    groups: Mutex<BTreeSet<u64>>,
    /// Keeps the writes of the file in order.
    writing: tokio::sync::Mutex<()>,
}

impl Contradictions {
    pub(crate) fn load(transport: TransportHandle) -> Self {
        let text = transport.kept(CONTRADICTED_FILE).unwrap_or_else(|error| {
            tracing::warn!(target: "quicraft::raft", %error, "cannot read the contradicted groups");
            None
        });
        Self {
            groups: Mutex::new(parse_contradicted(text)),
            writing: tokio::sync::Mutex::default(),
            transport,
        }
    }

    pub(crate) fn contains(&self, group: GroupId) -> bool {
        lock(&self.groups).contains(&group.get())
    }

    /// Records whether the replica of `group` is contradicted, and waits for the file to be written.
    pub(crate) async fn set(&self, group: GroupId, is_contradicted: bool) {
        let _turn = self.writing.lock().await;
        let text = {
            let mut groups = lock(&self.groups);
            let has_changed = if is_contradicted {
                groups.insert(group.get())
            } else {
                groups.remove(&group.get())
            };
            if !has_changed {
                return;
            }
            let lines: Vec<_> = groups.iter().map(u64::to_string).collect();
            lines.join("\n")
        };

        let transport = self.transport.clone();
        let write = move || transport.keep(CONTRADICTED_FILE, &text);
        if let Ok(Err(error)) = spawn_blocking_on(self.transport.runtime(), write).await {
            tracing::warn!(target: "quicraft::raft", %error, "cannot store the contradicted groups");
        }
    }
}

/// Compares the log IDs in the messages of a group's leaders with the replica's committed entries.
pub(super) struct HistoryCheck {
    contradictions: Arc<Contradictions>,
    /// Whether a task is confirming a suspected contradiction.
    is_confirming: Arc<AtomicBool>,
    /// Whether the Raft has published its first metrics. Until then, they show no committed entries.
    has_metrics: Arc<AtomicBool>,
}

impl HistoryCheck {
    /// Creates the check for a replica that starts on `log`, and marks `origin` as contradicted if
    /// the replica was contradicted before. An empty log shows that the replica has been deleted since.
    pub(super) async fn open<C: RaftTypeConfig>(
        contradictions: Arc<Contradictions>,
        origin: &Origin,
        log: &mut impl RaftLogStorage<C>,
    ) -> io::Result<Self> {
        if contradictions.contains(origin.id) {
            if log.get_log_state().await?.last_log_id.is_some() {
                origin.mark_contradicted();
            } else {
                let is_contradicted = false;
                contradictions.set(origin.id, is_contradicted).await;
            }
        }
        Ok(Self {
            contradictions,
            is_confirming: Arc::default(),
            has_metrics: Arc::default(),
        })
    }

    /// Lets messages pass the check once the Raft, which must be running, has published its metrics.
    pub(super) fn begin<C: RaftTypeConfig, SM: RaftStateMachine<C>>(
        &self,
        local: &LocalRaft<C, SM>,
    ) {
        let raft = Raft::clone(local);
        let has_metrics = Arc::clone(&self.has_metrics);
        local.origin.handle.task_owner().spawn(async move {
            // A Raft also publishes its metrics when it fails.
            drop(first_metrics(&raft).await);
            has_metrics.store(true, Ordering::Release);
        });
    }

    /// Refuses a message if one of its `log_ids` contradicts the committed entries of `raft`. Stops
    /// the replica if the message comes from the current leader, or from a later one.
    pub(super) fn check<C: RaftTypeConfig, SM: RaftStateMachine<C>>(
        &self,
        raft: &LocalRaft<C, SM>,
        vote: &VoteOf<C>,
        log_ids: &mut dyn Iterator<Item = LogIdOf<C>>,
    ) -> Result<(), Refusal> {
        // Read the flag first, so that metrics from before it was set are never trusted.
        let has_metrics = self.has_metrics.load(Ordering::Acquire);
        let committed = raft.now.borrow_watched().local_committed.clone();
        let Some(committed) = committed.map(entry_of::<C>) else {
            if has_metrics {
                return Ok(());
            }
            // The leader retries, as it does if its message arrives before the group is registered.
            let text = "the replica is starting";
            return Err(Refusal::new(RefusalCode::UnknownGroup, text));
        };

        let is_contradicted = log_ids
            .map(entry_of::<C>)
            .any(|entry| entry.contradicts(&committed));
        if !is_contradicted {
            return Ok(());
        }
        // The uncommitted entries of an outdated leader may differ. openraft makes it step down.
        if is_outdated::<C>(vote, &raft.now.borrow_watched().vote) {
            return Ok(());
        }

        let was_confirming = self.is_confirming.swap(true, Ordering::AcqRel);
        if !was_confirming {
            self.confirm(raft, vote.clone());
        }
        Err(refusal())
    }

    /// Stops the replica unless `vote` is outdated. This compares `vote` with the Raft's internal
    /// state, because the metrics show a new vote only once it is on disk.
    fn confirm<C: RaftTypeConfig, SM: RaftStateMachine<C>>(
        &self,
        local: &LocalRaft<C, SM>,
        vote: VoteOf<C>,
    ) {
        let raft = Raft::clone(local);
        let origin = Arc::clone(&local.origin);
        let contradictions = Arc::clone(&self.contradictions);
        let is_confirming = Arc::clone(&self.is_confirming);
        local.origin.handle.task_owner().spawn(async move {
            let own = raft.with_raft_state(|state| state.vote_ref().clone()).await;
            if own.is_ok_and(|own| !is_outdated::<C>(&vote, &own)) {
                origin.mark_contradicted();
                let is_contradicted = true;
                contradictions.set(origin.id, is_contradicted).await;
                stop(raft, origin).await;
            }
            is_confirming.store(false, Ordering::Release);
        });
    }
}

fn is_outdated<C: RaftTypeConfig>(vote: &VoteOf<C>, own: &VoteOf<C>) -> bool {
    vote.leader_id() < own.leader_id()
}

/// Stops the Raft of a replica that has been marked as contradicted.
pub(super) async fn stop<C: RaftTypeConfig, SM: RaftStateMachine<C>>(
    raft: Raft<C, SM>,
    origin: Arc<Origin>,
) {
    tracing::error!(
        target: "quicraft::raft",
        node = origin.me(), group = %origin.name, "the replica has stopped, because {CONTRADICTED}"
    );
    // The replica already refuses everything, so it does not matter how its Raft ends.
    drop(raft.shutdown().await);
}

/// Returns the response of a contradicted replica to a Raft message.
pub(super) fn refusal() -> Refusal {
    let text = "the replica has committed entries that the leader's history lacks";
    Refusal::new(RefusalCode::Stopped, text)
}
