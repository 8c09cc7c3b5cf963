//! Replaces one replica with a copy of another.
//!
//! Only a leader sends snapshots, so the source is made the leader. The planners leave the group
//! alone in the meantime, but an election may still replace the source. The copy is therefore
//! compared with the source before it votes, and is made again if another leader may have sent it.
//! The replicas are also compared first, so that nothing is deleted in favour of a damaged source.

use quicraft_transport::{GroupId, NodeId};
use tokio::time::{Instant, sleep};

use super::change::{Change, ChangeOptions, supervise};
use super::drain;
use crate::cluster::inspection::broadcast;
use crate::cluster::replicas::holdings::Holding;
use crate::cluster::{Cluster, Membership};
use crate::data::change::{GroupGoal, GroupStep};
use crate::data::config::{RETRY_MAX, STEP_TIMEOUT};
use crate::data::error::ClusterError;
use crate::data::health::SymptomKind;
use crate::data::meta::{GroupRole, GroupSelection, MetaCommand, MetaState};
use crate::data::operations::{Intent, Stage};
use crate::observation::compare::{self, Doubt, Likeness};
use crate::observation::peers::{Table, Trouble};
use crate::plan::rank::Rank;
use crate::requests::control::{at_most, halfway_to};
use crate::requests::forward::{GroupClient, method};
use crate::{Comparison, GroupAction, GroupName, GroupProgress, OperationError};

/// The number of comparisons after which a rebuild fails if none has included both the copy and
/// its source. One may be spoilt by an election or a restart.
const COMPARISONS_MAX: usize = 5;

/// The reason why a replica cannot be copied at the moment.
#[derive(Debug, thiserror::Error)]
enum NoCopy {
    #[error("the node does not respond; start it")]
    NodeDown,
    #[error("the group would have no majority in the meantime; start or repair the nodes {down:?}")]
    NoMajority { down: Vec<u64> },
    #[error("a replica whose digest fails cannot be the source ({0})")]
    DigestFails(Box<Comparison>),
    #[error("node {named} is not one of the other working voters {working:?}")]
    NotWorking { named: u64, working: Vec<u64> },
    #[error("there is no other voter")]
    NoOtherVoter,
    #[error("the best of the other replicas {0}; if one of them is right, name it as the source")]
    Doubtful(Doubt),
    #[error(
        "the disk of node {node} needs up to {missing} more for the copy; see \
         docs/runbook/full-disk.md"
    )]
    NoRoom { node: u64, missing: String },
}

/// Replaces the replica of `group` on `node` with a copy of the replica on `source`, or of the
/// leader's if there is no source. If `source` is `node` itself, the replica is accepted as it is.
pub(crate) async fn rebuild(
    membership: &Membership,
    group: &GroupName,
    node: u64,
    source: Option<u64>,
    options: &ChangeOptions,
) -> Result<(), ClusterError> {
    let cluster = &membership.cluster;
    if source == Some(node) {
        return Box::pin(keep(cluster, group, node, options.deadline)).await;
    }
    let mut change = membership.change(node, options);
    let intent = Box::pin(accept(cluster, group, node, source, options.deadline)).await?;
    let id = change.begin_if(&intent, drain::check).await?;
    supervise(cluster, id, carry_out(change, &intent)).await
}

/// Accepts the replica of a group's only voter as correct, so that it no longer counts as outvoted.
/// No comparison could clear that verdict.
async fn keep(
    cluster: &Cluster,
    group: &GroupName,
    node: u64,
    deadline: Instant,
) -> Result<(), ClusterError> {
    cluster.current_state(deadline).await?;
    // Unlike `placed`, this also reaches an outvoted replica on this node.
    let client = cluster
        .directory
        .find(group)
        .map_err(|error| not_rebuilt(group, node, error))?;

    let step_deadline = at_most(deadline, STEP_TIMEOUT);
    let voters = client
        .progress(step_deadline)
        .await
        .map_err(|error| not_rebuilt(group, node, error))?
        .voters;
    if voters != [node] {
        let reason = format!(
            "it can be its own source only if it is the only voter, but the voters are {voters:?}; \
             if it is right, rebuild the other replicas from it"
        );
        return Err(not_rebuilt(group, node, reason));
    }

    let is_measured = |_: &[u8]| false;
    client
        .request::<()>(method::TRUST, &node, step_deadline, is_measured)
        .await
        .map_err(|error| not_rebuilt(group, node, error))?;
    // Compare now, only so that the health report clears before the next background comparison.
    drop(compare::request(&client, deadline).await);
    Ok(())
}

fn only(group: &GroupName) -> GroupSelection {
    GroupSelection::Some([group.clone()].into())
}

fn not_rebuilt(group: &GroupName, node: u64, reason: impl ToString) -> ClusterError {
    ClusterError::NotRebuilt {
        node,
        group: group.clone(),
        reason: reason.to_string(),
    }
}

/// Returns the operation for a request, or the reason why it cannot succeed.
async fn accept(
    cluster: &Cluster,
    group: &GroupName,
    node: u64,
    named: Option<u64>,
    deadline: Instant,
) -> Result<Intent, ClusterError> {
    let refused = |reason: &str| not_rebuilt(group, node, reason);
    cluster.current_state(deadline).await?;
    if *group == cluster.meta_name {
        return Err(refused(&format!(
            "a node cannot leave that group; stop node {node}, and replace it with `quicraft replace`"
        )));
    }

    let has_no_move = |state: &MetaState| state.replica_move(group).is_none();
    let state = cluster
        .wait_until(at_most(deadline, STEP_TIMEOUT), has_no_move)
        .await
        .ok_or_else(|| refused("a replica is being moved; try again later"))?;
    if let Some(running) = state.operations.rebuild_in(group)
        && let Intent::Rebuild {
            node: rebuilt,
            source,
            ..
        } = *running
        && rebuilt == node
        && named.is_none_or(|named| named == source)
    {
        return Ok(running.clone());
    }

    let role = role_after_rebuild(&state, group, node)?;
    let client = cluster
        .directory
        .placed(group)
        .map_err(|error| not_rebuilt(group, node, error))?;
    // If this fails or takes too long, the comparison after the copy is still required.
    let compared = compare::request(&client, halfway_to(deadline)).await.ok();
    if named.is_none() && is_contradicted(cluster, group, client.id(), node).await {
        return Err(refused(
            "the replica has committed entries that its leader lacks, and may hold the only copy of \
             some writes; save them as docs/restore-node.md describes, and then name the source",
        ));
    }
    if let Some(meta) = state.groups.get(&cluster.meta_name)
        && is_contradicted(cluster, &cluster.meta_name, GroupId::new(meta.id), node).await
    {
        return Err(refused(
            "the node's replica of the meta group has stopped too; save its writes as \
             docs/restore-node.md describes, and then replace the node",
        ));
    }

    let progress = client
        .progress(at_most(deadline, STEP_TIMEOUT))
        .await
        .map_err(|error| not_rebuilt(group, node, error))?;
    let members: Vec<_> = progress.voters.iter().copied().chain([node]).collect();
    // A node that has just been started needs a moment to connect.
    let patience = deadline.min(cluster.ask_deadline());
    let source = loop {
        let mut table = cluster.monitor.refresh(members.clone(), deadline).await;
        // Add the comparison's result to the table, because this node may have no replica.
        if let Some(compared) = &compared {
            table.add_comparison(client.id().get(), compared);
        }
        match choose_source(
            &state,
            &table,
            compared.as_ref(),
            &client,
            &progress,
            node,
            named,
        ) {
            Ok(source) => break source,
            Err(_) if Instant::now() < patience => cluster.pause().await,
            Err(reason) => return Err(not_rebuilt(group, node, reason)),
        }
    };
    check_room(cluster, group, [source, node])
        .await
        .map_err(|reason| not_rebuilt(group, node, reason))?;

    Ok(Intent::Rebuild {
        group: group.clone(),
        node,
        role,
        source,
        is_trusted: named.is_some(),
    })
}

/// Checks that `node` can leave `group` for a rebuild, and returns the role that it gets back.
fn role_after_rebuild(
    state: &MetaState,
    group: &GroupName,
    node: u64,
) -> Result<GroupRole, ClusterError> {
    let refused = |reason: &str| not_rebuilt(group, node, reason);
    let is_only_voter = state
        .groups
        .get(group)
        .is_some_and(|record| record.voters.len() == 1 && record.voters.contains(&node));
    if is_only_voter {
        return Err(refused(
            "it is the only voter, so there is nothing to copy; to accept an outvoted replica as \
             it is, name it as its own source",
        ));
    }
    state.check(&MetaCommand::Place {
        node,
        groups: only(group),
        role: None,
    })?;
    match state.role_in(group, node) {
        Some(role) => Ok(role),
        None => Err(refused("the node has no replica of that group")),
    }
}

/// Returns whether the replica on `node` holds a [history](crate::plan::history) that its group has
/// abandoned.
async fn is_contradicted(cluster: &Cluster, group: &GroupName, id: GroupId, node: u64) -> bool {
    match NodeId::new(node) {
        Ok(peer) if node != cluster.me() => {
            cluster.holding_of(peer, group, id.get()).await == Ok(Holding::Contradicted)
        }
        _ => cluster.local.contradictions.contains(id),
    }
}

/// Fails if one of `nodes` reports that its disk has no room for a copy of `group`. The replica would
/// otherwise be deleted, and stay empty.
async fn check_room(cluster: &Cluster, group: &GroupName, nodes: [u64; 2]) -> Result<(), NoCopy> {
    for node in nodes {
        let Some(vitals) = cluster
            .monitor
            .vitals_of(node, cluster.ask_deadline())
            .await
        else {
            continue;
        };
        for symptom in vitals.symptoms {
            if symptom.reason == SymptomKind::NoRoomForCopy && symptom.groups.contains(group) {
                return Err(NoCopy::NoRoom {
                    node,
                    missing: symptom.detail,
                });
            }
        }
    }
    Ok(())
}

/// Returns the node to copy the replica of `node` from, or the reason why there can be no copy.
fn choose_source(
    state: &MetaState,
    table: &Table,
    compared: Option<&Comparison>,
    group: &GroupClient,
    progress: &GroupProgress,
    node: u64,
    named: Option<u64>,
) -> Result<u64, NoCopy> {
    // A node that is down would keep its data, and could not be added again.
    if !table.is_up(node) {
        return Err(NoCopy::NodeDown);
    }

    let id = group.id();
    let others = progress
        .voters
        .iter()
        .copied()
        .filter(|&voter| voter != node);
    let (working, down): (Vec<_>, Vec<_>) = others
        .clone()
        .partition(|&voter| table.can_store(voter, id.get()));
    if !table.verdict(id.get(), others).can_commit() {
        return Err(NoCopy::NoMajority { down });
    }

    if let Some(compared) = compared {
        let failed = compared.failed();
        let is_unreadable = match named {
            Some(source) => failed.contains(&source),
            None => working.iter().all(|voter| failed.contains(voter)),
        };
        if is_unreadable {
            return Err(NoCopy::DigestFails(Box::new(compared.clone())));
        }
    }

    if let Some(named) = named {
        if !working.contains(&named) {
            return Err(NoCopy::NotWorking { named, working });
        }
        return Ok(named);
    }

    let rank = |voter| Rank::of(state, table, group.name(), id, voter);
    // Prefer the least doubt, then a node that is not drained, then the current leader, which an
    // operator may have chosen, and then the node that would be the best leader.
    let best = working.into_iter().min_by_key(|&voter| {
        let rank = rank(voter);
        let is_follower = voter != progress.leader;
        (rank.doubt, rank.is_drained, is_follower, rank.as_leader())
    });
    let source = best.ok_or(NoCopy::NoOtherVoter)?;
    let doubt = rank(source).doubt;
    if doubt > Doubt::Disputed || rank(node).outranks([rank(source)]).is_some() {
        return Err(NoCopy::Doubtful(doubt));
    }
    rank(source).warn_if_doubtful(group.name(), source, "a rebuilt replica");
    Ok(source)
}

/// Carries out the rebuild `intent`, from the stage that it has reached.
pub(super) async fn carry_out(change: Change<'_>, intent: &Intent) -> Result<(), ClusterError> {
    let &Intent::Rebuild {
        ref group,
        source,
        is_trusted,
        ..
    } = intent
    else {
        return Ok(());
    };
    let cluster = change.cluster;
    let Some(id) = change.operation else {
        return Ok(());
    };
    let client = cluster
        .directory
        .placed(group)
        .map_err(|error| not_rebuilt(group, change.node, error))?;
    let mut rebuild = Rebuild {
        group: client,
        change,
        source,
        is_trusted,
        term: None,
    };

    let mut changes = cluster.meta.changes();
    while let Some(stage) = rebuild.change.stage() {
        // The steps of an earlier stage must not undo what another node has done since.
        let has_moved_on = |state: &MetaState| {
            match state.operations.get(id) {
                Some(operation) => operation.stage != stage,
                // The operation has ended.
                None => true,
            }
        };
        let moved_on = async { drop(changes.wait_for(|state| has_moved_on(state)).await) };
        let next = tokio::select! {
            biased;
            () = moved_on => continue,
            next = Box::pin(rebuild.complete(stage)) => next?,
        };
        let Some(next) = next else {
            return Ok(());
        };
        rebuild.change.advance_from(intent, stage, next).await?;
    }
    Ok(())
}

/// A rebuild that this node is carrying out.
struct Rebuild<'a> {
    change: Change<'a>,
    group: GroupClient,
    source: u64,
    is_trusted: bool,
    /// The term in which the source led when the copy began, if this node began it.
    term: Option<String>,
}

impl Rebuild<'_> {
    /// Does the work of `stage`, and returns the next stage if there is one.
    async fn complete(&mut self, stage: Stage) -> Result<Option<Stage>, ClusterError> {
        let node = self.change.node;
        let name = self.group.name().clone();
        match stage {
            Stage::Begun | Stage::Leaving => {
                self.lead_from_source().await?;
                let leaving = MetaCommand::Place {
                    node,
                    groups: only(&name),
                    role: None,
                };
                self.change.demote(&only(&name), &leaving).await?;
                Ok(Some(Stage::Deleting))
            }
            Stage::Deleting => {
                self.change.settle_now(|group, _| *group == name).await?;
                self.delete().await?;
                self.term = Some(self.lead_from_source().await?);
                self.purge_source().await;
                Ok(Some(Stage::Copying))
            }
            Stage::Copying => self.copy().await,
        }
    }

    fn failed(&self, reason: impl ToString) -> ClusterError {
        not_rebuilt(self.group.name(), self.change.node, reason)
    }

    /// Reports what the rebuild waits for, and pauses. Fails if the deadline has passed.
    async fn wait_for(&self, last: String) -> Result<(), ClusterError> {
        self.change.report(format_args!("{last}"));
        if Instant::now() < self.change.options.deadline {
            sleep(RETRY_MAX).await;
            return Ok(());
        }

        let group = self.group.name();
        let unfinished = self.change.unfinished(group, self.change.started, last);
        Err(ClusterError::Groups {
            node: self.change.node,
            total: 1,
            failed: [(group.clone(), unfinished)].into(),
        })
    }

    fn step_deadline(&self) -> Instant {
        at_most(self.change.options.deadline, STEP_TIMEOUT)
    }

    /// Returns a table with current rows for both nodes, or an error if one of them is lost.
    async fn observe(&self) -> Result<Table, ClusterError> {
        let nodes = [self.change.node, self.source];
        let table = self
            .change
            .cluster
            .monitor
            .refresh(nodes, self.step_deadline())
            .await;
        match nodes.into_iter().find(|&node| table.is_lost(node)) {
            Some(node) => Err(self.failed(format!("node {node} has been down for too long"))),
            None => Ok(table),
        }
    }

    /// Makes the source the group's leader, and returns its term.
    async fn lead_from_source(&self) -> Result<String, ClusterError> {
        let source = self.source;
        let id = self.group.id().get();
        loop {
            let table = self.observe().await?;
            if table.doubt(source, id) == Doubt::Damaged {
                return Err(self.failed(format!("the digest fails on its source, node {source}")));
            }
            let trouble = table.trouble(source, id);
            if trouble == Some(Trouble::Outvoted) && !self.is_trusted {
                return Err(self.failed(format!(
                    "the replica on node {source} is outvoted; if it is right, name it as the source"
                )));
            }

            let reason = match self.try_to_lead(trouble).await {
                Ok(Some(term)) => return Ok(term),
                Ok(None) => format!("node {source} is not the leader yet"),
                Err(error) if error.is_retryable() => {
                    format!("node {source} cannot lead yet: {error}")
                }
                Err(error) => return Err(self.failed(error)),
            };
            self.wait_for(reason).await?;
        }
    }

    /// Makes one attempt to transfer leadership to the source. Returns its term if it leads.
    async fn try_to_lead(
        &self,
        trouble: Option<Trouble>,
    ) -> Result<Option<String>, OperationError> {
        let group = &self.group;
        let source = self.source;
        let deadline = self.step_deadline();
        if trouble == Some(Trouble::Outvoted) {
            let is_measured = |_: &[u8]| false;
            // Protocol rule M8.
            group
                .request::<()>(method::TRUST, &source, deadline, is_measured)
                .await?;
            return Ok(None);
        }

        let mut progress = group.progress(deadline).await?;
        // A source that has trouble would only resign again.
        if progress.leader != source && trouble.is_none() {
            group.transfer(source, deadline).await?;
            progress = group.progress(deadline).await?;
        }
        if progress.leader != source {
            return Ok(None);
        }
        Ok(Some(progress.term))
    }

    /// Waits until the node has confirmed that its replica is deleted.
    async fn delete(&self) -> Result<(), ClusterError> {
        let node = self.change.node;
        let id = self.group.id().get();
        while let Err(why) = self.change.close(self.group.name(), id).await {
            self.observe().await?;
            self.wait_for(format!("node {node} has not deleted its replica: {why}"))
                .await?;
        }
        Ok(())
    }

    /// Makes the source send a snapshot, because replaying the log may be what made the replica
    /// differ. If this fails, the comparison after the copy shows whether that mattered.
    async fn purge_source(&self) {
        let cluster = self.change.cluster;
        let deadline = self.change.options.deadline;
        self.change
            .report(format_args!("node {} is taking a snapshot", self.source));
        // Purge the start of the log, so that the empty replica can catch up only from a snapshot.
        for action in [GroupAction::Snapshot, GroupAction::Purge { upto: 1 }] {
            let nodes = Some([self.source].into());
            broadcast::act(cluster, nodes, only(self.group.name()), action, deadline).await;
        }
    }

    /// Copies the replica, compares the copy with its source, and gives the node its role back.
    async fn copy(&mut self) -> Result<Option<Stage>, ClusterError> {
        let name = self.group.name().clone();
        let deadline = self.change.options.deadline;
        let mut attempts = 1;
        let (term, compared, likeness) = loop {
            let term = self.await_copy().await?;
            match self.compare().await {
                // After the caller's deadline, the operation continues on another node.
                (_, Likeness::Unknown(why))
                    if attempts < COMPARISONS_MAX || Instant::now() >= deadline =>
                {
                    self.wait_for(format!("the copy has not been compared yet: {why}"))
                        .await?;
                }
                (compared, likeness) => break (term, compared, likeness),
            }
            attempts += 1;
        };
        // If the copy differs and the term has changed, another leader may have sent the copy, so
        // start again.
        if matches!(likeness, Likeness::Different(_)) && self.term != Some(term) {
            return Ok(Some(Stage::Begun));
        }

        self.change.settle_now(|group, _| *group == name).await?;
        // Compare again, because the rebuilt replica's vote may decide which of the other replicas
        // are outvoted.
        if compared
            .as_ref()
            .is_some_and(|compared| !compared.is_match())
        {
            drop(compare::request(&self.group, deadline).await);
        }

        let source = self.source;
        let is_outvoted = compared.is_some_and(|compared| compared.outvoted().contains(&source));
        let reason = match likeness {
            Likeness::Equal if is_outvoted && !self.is_trusted => {
                format!("its source, node {source}, has been outvoted since; rebuild both")
            }
            Likeness::Equal => return Ok(None),
            Likeness::Different(why) => format!("it differs again; {why}"),
            Likeness::Unknown(why) => format!(
                "it has a new copy, which could not be compared with its source ({why}); compare \
                 the replicas later"
            ),
        };
        Err(self.failed(reason))
    }

    /// Compares the copy with its source.
    async fn compare(&self) -> (Option<Comparison>, Likeness) {
        let change = &self.change;
        change.report(format_args!("the copy is being compared with its source"));
        match compare::request(&self.group, change.options.deadline).await {
            Ok(compared) => {
                let likeness = compared.likeness(change.node, self.source);
                (Some(compared), likeness)
            }
            Err(error) => (None, Likeness::Unknown(error.to_string())),
        }
    }

    /// Adds the node as a learner, and waits until it has caught up. Returns the source's term.
    async fn await_copy(&mut self) -> Result<String, ClusterError> {
        let cluster = self.change.cluster;
        let node = self.change.node;
        let name = self.group.name().clone();
        let record = cluster
            .meta
            .state()
            .nodes
            .get(&node)
            .map(|entry| entry.record.clone())
            .ok_or_else(|| self.failed("the node is not in the cluster"))?;
        let promotion = GroupGoal::new(record, Some(GroupRole::Voter)).dry();

        let mut working_at = Instant::now();
        loop {
            let term = self.lead_from_source().await?;
            let trouble = cluster.peers().table().trouble(node, self.group.id().get());
            if trouble != Some(Trouble::Failed) {
                working_at = Instant::now();
            } else if working_at.elapsed() > STEP_TIMEOUT {
                return Err(self.failed("the new replica has failed too; see the node's log"));
            }

            let next = self
                .group
                .change(promotion.clone(), self.step_deadline())
                .await;
            match next.map(|changed| changed.step) {
                Ok(GroupStep::Promote | GroupStep::Done) => return Ok(term),
                Ok(GroupStep::AwaitLag { .. }) => {
                    self.wait_for(format!("node {node} is receiving the copy"))
                        .await?;
                }
                Ok(_) if cluster.meta.state().role_in(&name, node).is_none() => {
                    self.wait_for(format!("node {node} has been removed from the group"))
                        .await?;
                }
                Ok(_) => self.change.add_as_learner(&name).await?,
                Err(error) => self.wait_for(error.to_string()).await?,
            }
        }
    }
}
