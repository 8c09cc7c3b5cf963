//! One comparison of a group's replicas (PROTOCOL.md, M8).
//!
//! The leader prepares every member, writes a blank entry at which the members take their digests,
//! collects the digests, and sends all of them to every member. Each member then draws its own
//! conclusion. A member that misses a step is left out, and never delays the group's commands.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures_util::future::{BoxFuture, join_all};
use quicraft_storage::Digests;
use quicraft_transport::NodeId;
use quicraft_transport::internal::{Codec as _, RaftCodec};
use quicraft_transport::link::{CallLane, Request};
use serde::{Deserialize, Serialize};
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout, timeout_at};

use super::comparison::SkipReason;
use super::{Comparison, Doubt, Findings, ReplicaDigest};
use crate::data::config::{ASK_TIMEOUT, STEP_TIMEOUT};
use crate::requests::forward::{MemberError, Origin, encoded, method};
use crate::{GroupClient, GroupProgress, OperationError};

/// A request from the leader to a member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Step {
    /// Take a digest at the first blank entry after this index.
    Prepare { after: u64 },
    /// Respond with that digest and the entry's index, once it has been computed.
    Collect,
    /// Act on the result.
    Conclude(Comparison),
    /// Stop treating this node as outvoted, because an operator has found its state to be right.
    Trust { node: u64 },
}

/// A member's value for a [`Step`]. Only [`Step::Collect`] has one: the index of the entry at which
/// the digest was taken, and the digest.
type Value = Option<(u64, ReplicaDigest)>;

/// A member's response to a [`Step`], as it is sent. The error is the message of a [`SkipReason`].
pub(crate) type Response = Result<Value, String>;

/// The local replica's part in comparisons.
pub(crate) struct Participant {
    origin: Arc<Origin>,
    digests: Option<Digests>,
    pub(crate) findings: Arc<Findings>,
    /// Held while this node runs a comparison as the leader.
    leading: Mutex<()>,
    /// Whether this replica has taken part in a comparison since it was opened.
    has_taken_part: AtomicBool,
    /// The index of the latest comparison that has been concluded.
    concluded: Mutex<u64>,
}

impl Participant {
    pub(crate) fn new(
        origin: &Arc<Origin>,
        digests: Option<Digests>,
        findings: &Arc<Findings>,
    ) -> Self {
        let this = Self {
            origin: Arc::clone(origin),
            digests,
            findings: Arc::clone(findings),
            leading: Mutex::new(()),
            has_taken_part: AtomicBool::new(false),
            concluded: Mutex::new(0),
        };
        if let Some(digests) = &this.digests {
            let Origin { id, name, .. } = &*this.origin;
            let doubt = this.findings.open(*id, name, digests.clone());
            this.update_serving();
            digests.set_suspect(doubt.is_wrong());
        }
        this
    }

    /// Makes the replica refuse or accept requests, as the findings demand.
    fn update_serving(&self) {
        let is_barred = self.findings.barred().contains(&self.origin.id.get());
        self.origin.set_outvoted(is_barred);
    }

    /// Runs a comparison as the leader. `progress` returns the leader's current view of the group,
    /// and `write_blank` commits a blank entry.
    pub(crate) async fn lead(
        &self,
        progress: &(dyn Fn() -> Result<GroupProgress, MemberError> + Sync),
        write_blank: BoxFuture<'_, Result<(), MemberError>>,
        deadline: Instant,
    ) -> Result<Comparison, MemberError> {
        let Ok(_turn) = timeout_at(deadline, self.leading.lock()).await else {
            return Err(MemberError::NotNow(
                "another comparison is running".to_owned(),
            ));
        };
        let progress = progress()?;
        let soon = |limit| deadline.min(Instant::now() + limit);
        let members: BTreeSet<_> = progress.lag.keys().copied().collect();
        let after = progress.last_log_index.unwrap_or(0);
        let mut skipped = BTreeMap::new();

        let prepare = Step::Prepare { after };
        let prepared: BTreeSet<_> = self
            .ask_all(&members, &prepare, soon(ASK_TIMEOUT), &mut skipped)
            .await
            .into_keys()
            .collect();
        if !prepared.is_empty() {
            timeout_at(soon(STEP_TIMEOUT), write_blank)
                .await
                .map_err(|_| MemberError::late())??;
        }

        let taken = self
            .ask_all(&prepared, &Step::Collect, deadline, &mut skipped)
            .await;
        let index = taken
            .values()
            .flatten()
            .map(|&(index, _)| index)
            .min()
            .unwrap_or(after);
        let mut digests = BTreeMap::new();
        for (node, value) in taken {
            if let Some((taken_at, digest)) = value
                && taken_at == index
            {
                digests.insert(node, digest);
            } else {
                skipped.insert(node, SkipReason::OtherEntry.to_string());
            }
        }
        let mut comparison = Comparison {
            group: self.origin.name.clone(),
            index,
            voters: progress.voters.into_iter().collect(),
            digests,
            skipped,
        };
        comparison.discount(&self.findings.outvoted_in(self.origin.id));

        let mut announced = comparison.clone();
        if self.origin.is_outvoted() {
            announced.withdraw(self.origin.me());
        }
        // A member that misses the result learns it from a later comparison.
        let conclude = Step::Conclude(announced);
        let mut missed = BTreeMap::new();
        self.ask_all(&prepared, &conclude, soon(ASK_TIMEOUT), &mut missed)
            .await;
        Ok(comparison)
    }

    /// Tells `members` that the replica on `node` is right. Fails unless `node` has learned that.
    pub(crate) async fn trust(
        &self,
        members: &BTreeSet<u64>,
        node: u64,
        deadline: Instant,
    ) -> Result<(), MemberError> {
        let deadline = deadline.min(Instant::now() + ASK_TIMEOUT);
        let mut missed = BTreeMap::new();
        self.ask_all(members, &Step::Trust { node }, deadline, &mut missed)
            .await;
        match missed.get(&node) {
            Some(reason) => Err(MemberError::NotNow(format!("node {node}: {reason}"))),
            None => Ok(()),
        }
    }

    /// Sends `step` to `nodes` concurrently. Returns the values, and adds the errors to `skipped`.
    async fn ask_all(
        &self,
        nodes: &BTreeSet<u64>,
        step: &Step,
        deadline: Instant,
        skipped: &mut BTreeMap<u64, String>,
    ) -> BTreeMap<u64, Value> {
        let responses = join_all(nodes.iter().map(|&node| self.ask(node, step, deadline))).await;
        let mut values = BTreeMap::new();
        for (&node, response) in nodes.iter().zip(responses) {
            match response {
                Ok(value) => {
                    values.insert(node, value);
                }
                Err(reason) => {
                    skipped.insert(node, reason.to_string());
                }
            }
        }
        values
    }

    async fn ask(&self, node: u64, step: &Step, deadline: Instant) -> Result<Value, SkipReason> {
        let origin = &self.origin;
        if node == origin.me() {
            return self.serve(step, node, deadline).await;
        }

        let id = NodeId::new(node).map_err(|error| SkipReason::CallFailed(error.to_string()))?;
        let peer = origin.handle.peer(id);
        // Skip a node that is down, because waiting for it would cost a timeout in every group.
        if !peer.is_linked() {
            return Err(SkipReason::NotConnected);
        }

        let body = encoded(step).map_err(|error| SkipReason::CallFailed(error.in_full()))?;
        let request = Request::new(origin.id, method::DIGEST, body);
        let bytes = peer
            .call(CallLane::Call, request, deadline)
            .await
            .map_err(|error| SkipReason::CallFailed(error.to_string()))?;
        let response: Response =
            RaftCodec::decode(&bytes).map_err(|error| SkipReason::CallFailed(error.in_full()))?;
        response.map_err(SkipReason::Reported)
    }

    /// Takes one step of a comparison for `leader`.
    pub(crate) async fn serve_peer(&self, step: &Step, leader: u64, deadline: Instant) -> Response {
        self.serve(step, leader, deadline)
            .await
            .map_err(|reason| reason.to_string())
    }

    /// Takes one step of a comparison on this replica.
    async fn serve(
        &self,
        step: &Step,
        leader: u64,
        deadline: Instant,
    ) -> Result<Value, SkipReason> {
        let digests = self.digests.as_ref().ok_or(SkipReason::NoDigest)?;
        if self.origin.is_contradicted() {
            return Err(SkipReason::Contradicted);
        }
        match step {
            Step::Prepare { after } => {
                self.has_taken_part.store(true, Ordering::Relaxed);
                // Wait for a digest that is still being computed. This comparison replaces the earlier
                // one, so a failure of that digest would otherwise go unnoticed.
                // The last quarter of the leader's timeout is left for the response.
                let patience = ASK_TIMEOUT * 3 / 4;
                drop(timeout(patience, digests.taken()).await);
                let is_accepted = digests.request(*after);
                if !is_accepted {
                    return Err(SkipReason::Busy);
                }
                Ok(None)
            }
            Step::Collect => self.collect(digests, deadline).await.map(Some),
            // Ignore a result for which this replica was not prepared. It concerns an earlier
            // replica, which may have been rebuilt since.
            Step::Conclude(_) if !self.has_taken_part.load(Ordering::Relaxed) => Ok(None),
            Step::Conclude(comparison) => {
                let mut concluded = self.concluded.lock().await;
                // A result that has been delayed must not replace a newer one.
                if comparison.index > *concluded {
                    *concluded = comparison.index;
                    let doubt = self.findings.record(self.origin.id, comparison, leader);
                    self.update_serving();
                    // Block the snapshots of a damaged replica too, because it may win an election
                    // and be asked for a snapshot before it resigns.
                    let is_damaged = doubt == Doubt::Damaged && comparison.has_readable_voter();
                    digests.set_suspect(doubt == Doubt::Outvoted || is_damaged);
                    self.findings.store().await;
                }
                Ok(None)
            }
            &Step::Trust { node } => {
                let _concluded = self.concluded.lock().await;
                self.findings.trust(self.origin.id, node);
                if node == self.origin.me() {
                    self.update_serving();
                    digests.set_suspect(false);
                }
                self.findings.store().await;
                Ok(None)
            }
        }
    }

    async fn collect(
        &self,
        digests: &Digests,
        deadline: Instant,
    ) -> Result<(u64, ReplicaDigest), SkipReason> {
        timeout(STEP_TIMEOUT, digests.reached())
            .await
            .map_err(|_| SkipReason::NotApplied)?;
        let taken = timeout_at(deadline, digests.taken())
            .await
            .map_err(|_| SkipReason::NotComputed)?
            .ok_or(SkipReason::Interrupted)?;
        self.findings.add_spent(taken.took);

        let value = match taken.value {
            Ok(Some(value)) => value,
            Ok(None) => return Err(SkipReason::NoDigest),
            Err(error) => return Err(SkipReason::DigestFailed(error.to_string())),
        };
        let digest = ReplicaDigest {
            release: self.origin.handle.release(),
            value,
        };
        Ok((taken.index, digest))
    }

    /// Returns whether this replica is outvoted, or its digest fails.
    pub(crate) fn is_wrong(&self) -> bool {
        let doubts = self.findings.doubts_in(self.origin.id);
        doubts
            .get(&self.origin.me())
            .is_some_and(|doubt| doubt.is_wrong())
    }
}

/// Has the leader of a group compare its replicas.
pub(crate) async fn request(
    group: &GroupClient,
    deadline: Instant,
) -> Result<Comparison, OperationError> {
    // The deadline is long enough to digest a large state, so first check with a shorter one that
    // the leader responds.
    let progress_deadline = deadline.min(Instant::now() + STEP_TIMEOUT);
    group.progress(progress_deadline).await?;

    // Leave successful comparisons out of the request metrics, because every group is compared
    // eventually and would get its own time series.
    let is_measured: fn(&[u8]) -> bool = |_| false;
    let (_, comparison) = group
        .request(method::COMPARE, &(), deadline, is_measured)
        .await?;
    Ok(comparison)
}
