//! Removes lost nodes, and continues the groups that have no majority without them, while all other
//! groups keep serving.
//!
//! 1. The meta group removes the lost nodes. Every survivor then refuses them, so they can no longer
//!    change a surviving replica.
//! 2. A [`survey`] finds the lost groups, and the most recent copy of each.
//! 3. The meta group records one source for each lost group, so that two nodes that carry out the
//!    repair cannot choose two. The source makes itself the group's only voter.
//! 4. Every group is made to match its record, which brings the other survivors back.

pub(crate) mod service;
mod survey;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use futures_util::future::join_all;
use tokio::time::Instant;

pub(crate) use self::service::RepairService;
use self::service::{TakeOver, open_backup};
use self::survey::{LostGroup, Survey};
use super::change::{Change, ChangeOptions, match_record, supervise};
use super::{Cluster, Membership};
use crate::backup::GroupHead;
use crate::control::{at_most, method};
use crate::data_loss::RepairReport;
use crate::error::ClusterError;
use crate::many::each_group;
use crate::meta::{MetaCommand, MetaState};
use crate::operations::{Intent, OperationCommand};

fn refused(reason: impl ToString) -> ClusterError {
    let reason = reason.to_string();
    ClusterError::NotRepaired { reason }
}

fn text_of(path: Option<&Path>) -> Result<Option<String>, ClusterError> {
    let text = |path: &Path| {
        let absolute = std::path::absolute(path).map_err(refused)?;
        let text = absolute.into_os_string().into_string();
        text.map_err(|_| refused(format_args!("the path {} is not UTF-8", path.display())))
    };
    path.map(text).transpose()
}

/// Returns what a repair would do now, or the reason why it cannot be carried out.
pub(crate) async fn plan(
    membership: &Membership,
    nodes: &BTreeSet<u64>,
    backup: Option<&Path>,
    deadline: Instant,
) -> Result<RepairReport, ClusterError> {
    let cluster = &*membership.cluster;
    let current = cluster.current_state(at_most(deadline, cluster.config().step_timeout));
    let mut state = MetaState::clone(&*current.await?);
    if !state.records_operations() {
        return Err(refused(
            "the cluster has not switched to protocol version 7; recover it instead",
        ));
    }
    if nodes.is_empty() {
        return Err(refused("no lost node was named"));
    }
    state.remove_lost(nodes)?;
    let backup = match text_of(backup)? {
        Some(path) => open_backup(&path, &state).await.map_err(refused)?.heads,
        None => Vec::new(),
    };
    let survey = Survey {
        cluster,
        local: &membership.repairs,
        state: &state,
        is_final: false,
        backup: &backup,
    };
    // A replica may be opening, and a link to a node that has just died needs a moment to end.
    let patience = deadline.min(cluster.ask_deadline());
    loop {
        let findings = survey.run().await;
        let reason = match (findings.connected, findings.obstacle) {
            (Some((node, peer)), _) => {
                format!(
                    "node {node} is not lost, because node {peer} reaches it; remove it instead"
                )
            }
            (None, Some(obstacle)) => {
                format!("{obstacle}; start that node, or name it as lost too")
            }
            (None, None) => {
                let groups = findings.lost.into_iter().map(|it| it.report).collect();
                let lost = nodes.clone();
                return Ok(RepairReport { lost, groups });
            }
        };
        if Instant::now() >= patience {
            return Err(refused(reason));
        }
        cluster.pause().await;
    }
}

/// Records a repair, unless it is already in progress, and carries it out.
pub(crate) async fn repair(
    membership: &Membership,
    nodes: BTreeSet<u64>,
    path: Option<&Path>,
    options: &ChangeOptions,
) -> Result<(), ClusterError> {
    let (cluster, me) = (&*membership.cluster, membership.cluster.me());
    let intent = Intent::Repair {
        nodes: nodes.clone(),
        backup: text_of(path)?.map(|path| (me, path)),
    };
    let state = cluster.meta.state();
    if state.operations.begun(u64::MAX, &intent).is_none() {
        Box::pin(plan(membership, &nodes, path, options.deadline)).await?;
    }
    let mut change = membership.change(me, options);
    change.begin(&intent).await?;
    supervise(
        cluster,
        change.operation,
        carry_out(membership, change, &intent),
    )
    .await
}

/// Carries out the repair `intent`, from wherever it has got to.
pub(super) async fn carry_out(
    membership: &Membership,
    change: Change<'_>,
    intent: &Intent,
) -> Result<(), ClusterError> {
    let (Intent::Repair { backup, .. }, Some(id)) = (intent, change.operation) else {
        return Ok(());
    };
    let cluster = change.cluster;
    let repair = Repair {
        membership,
        cluster,
        id,
        backup: backup.as_ref(),
    };
    loop {
        let state = change.current_state().await?;
        if state.operations.get(id).is_none() {
            return Ok(());
        }
        let Err(progress) = Box::pin(repair.attempt(&state, change.options)).await else {
            return Ok(());
        };
        change.report(format_args!("{progress}"));
        if Instant::now() >= change.options.deadline {
            return Err(ClusterError::RepairUnfinished { progress });
        }
        cluster.pause().await;
    }
}

struct Repair<'a> {
    membership: &'a Membership,
    cluster: &'a Cluster,
    id: u64,
    backup: Option<&'a (u64, String)>,
}

impl Repair<'_> {
    /// Takes the steps that are possible now. Unless the repair is done, returns what it waits for.
    async fn attempt(&self, state: &MetaState, options: &ChangeOptions) -> Result<(), String> {
        let mut survey = Survey {
            cluster: self.cluster,
            local: &self.membership.repairs,
            state,
            is_final: true,
            backup: &[],
        };
        let mut findings = survey.run().await;
        let is_new = |group: &LostGroup| self.source_of(state, group).is_none();
        if findings.lost.iter().any(is_new) {
            let backup = self.read_backup().await?;
            if !backup.is_empty() {
                survey.backup = &backup;
                findings = survey.run().await;
            }
            self.choose_sources(state, &findings.lost).await?;
        }
        if !findings.lost.is_empty() {
            self.take_over(&findings.lost).await?;
            return Err(format!(
                "{} groups are electing a leader",
                findings.lost.len()
            ));
        }
        findings.obstacle.map_or(Ok(()), Err)?;
        self.match_records(state, options).await
    }

    fn source_of(&self, state: &MetaState, group: &LostGroup) -> Option<u64> {
        let repaired = state.operations.repaired.get(&group.id)?;
        (repaired.operation == self.id).then_some(repaired.source)
    }

    /// Returns the groups in the operator's backup, if there is one.
    async fn read_backup(&self) -> Result<Vec<GroupHead>, String> {
        let Some(&(node, _)) = self.backup else {
            return Ok(Vec::new());
        };
        let deadline = Instant::now() + self.cluster.config().change_timeout;
        let heads = match node == self.cluster.me() {
            true => self.membership.repairs.backup_contents(self.id).await,
            false => {
                self.cluster
                    .ask(node, method::BACKUP_CONTENTS, &self.id, deadline)
                    .await
            }
        };
        heads.map_err(|error| format!("node {node} cannot read the backup: {error}"))
    }

    async fn choose_sources(&self, state: &MetaState, lost: &[LostGroup]) -> Result<(), String> {
        let sources = lost.iter().filter_map(|group| {
            let source = match group.report.chosen {
                Some(copy) => copy.node.or_else(|| Some(self.backup?.0))?,
                None => *state.groups.get(&group.report.name)?.voters.first()?,
            };
            Some((group.id, source))
        });
        let (id, sources) = (self.id, sources.collect());
        let command = MetaCommand::Operation(OperationCommand::Continue { id, sources });
        let recorded = self
            .cluster
            .record_and_apply(command, self.cluster.ask_deadline());
        recorded.await.map_err(|error| error.to_string())
    }

    /// Asks the source of each lost group to take it over, if its replica is running by now.
    async fn take_over(&self, lost: &[LostGroup]) -> Result<(), String> {
        let (cluster, state) = (self.cluster, self.cluster.meta.state());
        let mut requests = BTreeMap::<_, BTreeMap<_, _>>::new();
        for group in lost {
            if let Some(source) = self.source_of(&state, group)
                && let Some(position) = group.positions.get(&source)
            {
                requests
                    .entry(source)
                    .or_default()
                    .insert(group.id, position.clone());
            }
        }
        let deadline = Instant::now() + cluster.config().step_timeout;
        let asked = requests.into_iter().map(|(node, positions)| async move {
            let request = TakeOver {
                operation: self.id,
                positions,
            };
            let taken = match node == cluster.me() {
                true => self.membership.repairs.take_over(request).await,
                false => {
                    cluster
                        .ask(node, method::TAKE_OVER, &request, deadline)
                        .await
                }
            };
            taken.map_err(|error| format!("node {node} has not taken over its groups: {error}"))
        });
        join_all(Vec::from_iter(asked)).await.into_iter().collect()
    }

    /// Removes the lost nodes from every group, and gives the survivors their roles back.
    async fn match_records(
        &self,
        state: &MetaState,
        options: &ChangeOptions,
    ) -> Result<(), String> {
        let (cluster, mut options) = (self.cluster, options.clone());
        options.deadline = at_most(options.deadline, cluster.config().step_timeout);
        let names = state.groups.keys().filter(|name| {
            state.operations.rebuild_in(name).is_none() && !cluster.progress.is_unused(state, name)
        });
        let names = names.map(|name| (name.clone(), name.clone())).collect();
        let (replicas, options) = (&self.membership.replicas, &options);
        let matched = each_group(names, cluster.config().parallelism, |name| async move {
            Ok(match_record(cluster, replicas, &name, options, |_, _| true).await)
        });
        let mut errors = matched
            .await
            .into_iter()
            .filter_map(|it| it.result.ok()?.err());
        errors.next().map_or(Ok(()), |error| Err(error.to_string()))
    }
}
