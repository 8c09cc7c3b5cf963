//! Records the beginning, the stages and the end of an [operation](crate::operations).

use std::slice::from_ref;

use futures_util::future::BoxFuture;
use quicraft_transport::GroupId;

use super::drive::Change;
use crate::cluster::Cluster;
use crate::data::change::ChangeStep;
use crate::data::error::ClusterError;
use crate::data::meta::{MetaCommand, MetaRefusal, MetaState};
use crate::data::operations::{Intent, OperationCommand, Outcome, Stage};
use crate::observation::compare::Doubt;
use crate::plan::rank::{Rank, relying_on};

/// Decides whether an operation may begin in the given state.
type Check = for<'a> fn(
    &'a Change<'_>,
    &'a MetaState,
    &'a Intent,
) -> BoxFuture<'a, Result<(), ClusterError>>;

impl Change<'_> {
    /// Begins the operation `intent`, or attaches to it if it is already in progress. Returns its ID.
    pub(in crate::cluster) async fn begin(&mut self, intent: &Intent) -> Result<u64, ClusterError> {
        self.begin_if(intent, |_, _, _| Box::pin(async { Ok(()) }))
            .await
    }

    /// Works like [`begin`](Self::begin), but first runs `check`. If another operation has begun
    /// since the check, the meta group ignores the request, and the check is repeated.
    pub(in crate::cluster) async fn begin_if(
        &mut self,
        intent: &Intent,
        check: Check,
    ) -> Result<u64, ClusterError> {
        let mut state = self.current_state().await?;
        // A node must be able to drain itself before it stops, and needs no plan for that.
        if !matches!(intent, Intent::Drain { .. }) {
            self.check_own_state(&state)?;
        }
        self.check_replicas(&state, intent)?;

        let commands = intent.commands(Stage::Begun, &state)?;
        loop {
            check(self, &state, intent).await?;
            let seen = state.operations.last_id;
            if state.operations.begun(seen, intent).is_none() {
                let begin = OperationCommand::Begin {
                    seen,
                    intent: intent.clone(),
                };
                self.record_stage(&commands, begin).await?;
                state = self.cluster.meta.state();
            }

            let operations = &state.operations;
            let mut operation = operations.begun(seen, intent);
            if operation.is_none() && operations.last_id == seen {
                operation = operations.counterpart(intent);
            }
            if let Some(operation) = operation {
                self.operation = Some(operation.id);
                return Ok(operation.id);
            }
        }
    }

    /// Refuses to plan from this node's cluster state if that state is disputed and another voter's
    /// replica of the meta group is more trustworthy.
    fn check_own_state(&self, state: &MetaState) -> Result<(), MetaRefusal> {
        let name = &self.cluster.meta_name;
        let Some(record) = state.groups.get(name) else {
            return Ok(());
        };
        let me = self.cluster.me();
        let table = self.cluster.peers().table();
        let rank = |node| Rank::of(state, &table, name, GroupId::new(record.id), node);
        let better = record
            .voters
            .iter()
            .find(|&&voter| rank(voter).outranks([rank(me)]).is_some());
        match better {
            Some(better) if rank(me).doubt == Doubt::Disputed => {
                Err(MetaRefusal::Invalid(format!(
                    "the cluster state on node {me} differs from that on other nodes; send the \
                     request to node {better}, and replace node {me}"
                )))
            }
            _ => Ok(()),
        }
    }

    /// Refuses to begin a removal that might delete the only correct replica of a group. Once
    /// begun, such a removal would stall while the node runs, but would complete as soon as the
    /// node happened to restart.
    fn check_replicas(&self, state: &MetaState, intent: &Intent) -> Result<(), MetaRefusal> {
        let node = match *intent {
            Intent::Remove { node } => node,
            Intent::Replace { old, .. } => old,
            _ => return Ok(()),
        };
        let has_begun = state
            .operations
            .running
            .iter()
            .any(|operation| operation.intent == *intent);
        if has_begun {
            return Ok(());
        }
        match relying_on(state, &self.cluster.peers().table(), node) {
            Some((group, doubt)) => Err(MetaRefusal::Invalid(format!(
                "cannot {intent}, because the best other replica of {group} {doubt}; rebuild the wrong \
                 replicas first (docs/replicas.md), or stop node {node} to give up its replica"
            ))),
            None => Ok(()),
        }
    }

    /// Returns the stage of the recorded operation, or `None` if there is none or it has ended.
    pub(in crate::cluster) fn stage(&self) -> Option<Stage> {
        let state = self.cluster.meta.state();
        let id = self.operation?;
        let operation = state.operations.get(id)?;
        Some(operation.stage)
    }

    /// Moves the operation to the stage `to`, unless another node has moved it on from `from`.
    pub(in crate::cluster) async fn advance_from(
        &self,
        intent: &Intent,
        from: Stage,
        to: Stage,
    ) -> Result<(), ClusterError> {
        let Some(id) = self.operation else {
            debug_assert!(false, "only an operation that has begun has stages");
            return Ok(());
        };
        let commands = intent.commands(to, &self.cluster.meta.state())?;
        let advance = OperationCommand::Advance { id, from, to };
        self.record_stage(&commands, advance).await
    }

    /// Moves the operation to the stage `to`, from whichever stage it has reached.
    pub(in crate::cluster) async fn advance(
        &self,
        intent: &Intent,
        to: Stage,
    ) -> Result<(), ClusterError> {
        loop {
            let from = self.stage().unwrap_or(Stage::Begun);
            self.advance_from(intent, from, to).await?;
            match self.stage() {
                Some(stage) if stage != to => {}
                // The operation has reached the stage, or is not running.
                _ => return Ok(()),
            }
        }
    }

    pub(super) async fn record_each(&self, commands: Vec<MetaCommand>) -> Result<(), ClusterError> {
        for command in commands {
            self.record(step_of(&command), command).await?;
        }
        Ok(())
    }

    /// Records `command`, which applies `commands`, and shows each of those to the observer.
    async fn record_stage(
        &self,
        commands: &[MetaCommand],
        command: OperationCommand,
    ) -> Result<(), ClusterError> {
        let steps: Vec<_> = commands.iter().map(step_of).collect();
        self.record_steps(&steps, MetaCommand::Operation(command))
            .await
    }

    /// Records a change in the meta group.
    pub(in crate::cluster) async fn record(
        &self,
        step: ChangeStep,
        command: MetaCommand,
    ) -> Result<(), ClusterError> {
        self.record_steps(from_ref(&step), command).await
    }

    async fn record_steps(
        &self,
        steps: &[ChangeStep],
        command: MetaCommand,
    ) -> Result<(), ClusterError> {
        for &step in steps {
            self.step_starting(None, step).await;
        }
        // Wait for the change to be applied locally, because the next steps read the local state.
        let deadline = self.options.deadline;
        self.cluster.record_and_apply(command, deadline).await?;
        for &step in steps {
            self.step_done(None, step).await;
        }
        Ok(())
    }

    /// Reports how far the operation has come, or what it waits for.
    pub(in crate::cluster) fn report(&self, progress: std::fmt::Arguments<'_>) {
        if let Some(id) = self.operation {
            self.cluster.peers().set_progress(id, progress.to_string());
        }
    }
}

const fn step_of(command: &MetaCommand) -> ChangeStep {
    match command {
        MetaCommand::Join { .. } => ChangeStep::NoteJoining,
        MetaCommand::Move { .. } => ChangeStep::NoteMove,
        MetaCommand::Leave { .. } => ChangeStep::NoteLeaving,
        _ => ChangeStep::NotePlace,
    }
}

/// Runs `work`, which carries out the operation `id`, and records the outcome. Stops the work if
/// the operation is cancelled. After an error that may be temporary, the operation stays in
/// progress.
pub(in crate::cluster) async fn supervise<T>(
    cluster: &Cluster,
    id: u64,
    work: impl Future<Output = Result<T, ClusterError>>,
) -> Result<T, ClusterError> {
    let work = Box::pin(work);
    let _reported = cluster.peers().carry_out(id);
    let mut changes = cluster.meta.changes();
    let aborted = async {
        let is_aborted = |outcome: &Outcome| *outcome != Outcome::Done;
        let state = changes
            .wait_for(|state| state.operations.outcome(id).is_some_and(is_aborted))
            .await
            .ok()?;
        state.operations.outcome(id).cloned()
    };
    let result = tokio::select! {
        biased;
        Some(outcome) = aborted => return Err(ClusterError::Aborted { id, outcome }),
        result = work => result,
    };

    let outcome = match &result {
        Ok(_) => Outcome::Done,
        Err(
            error @ (ClusterError::Refused(MetaRefusal::LastVoter { .. })
            | ClusterError::NotRebuilt { .. }),
        ) => Outcome::Failed(error.to_string()),
        Err(_) => return result,
    };
    // A node that has removed itself no longer learns that the operation has ended.
    if cluster.meta.state().operations.get(id).is_some() && cluster.progress.is_running() {
        let end = MetaCommand::Operation(OperationCommand::End { id, outcome });
        // If this fails, the leader of the meta group finds that nothing is left to do.
        drop(cluster.record_and_apply(end, cluster.ask_deadline()).await);
    }
    result
}
