//! Applies the commands that begin, advance and end operations.

use super::{
    ENDED_MAX, Intent, Operation, OperationCommand, Operations, Outcome, RUNNING_MAX, Stage,
};
use crate::GroupName;
use crate::data::meta::{MetaCommand, MetaRefusal, MetaState, NewGroup, NodeStanding};

impl Operations {
    fn push(&mut self, intent: Intent) -> Result<(), MetaRefusal> {
        if self.running.len() >= RUNNING_MAX {
            return Err(MetaRefusal::Invalid(format!(
                "{RUNNING_MAX} operations are already in progress; wait for them, or cancel some"
            )));
        }
        self.last_id += 1;
        self.running.push(Operation {
            id: self.last_id,
            intent,
            stage: Stage::Begun,
        });
        Ok(())
    }

    /// Records the outcome of the operation `id`. Returns its intent if it was in progress.
    fn close(&mut self, id: u64, outcome: Outcome) -> Option<Intent> {
        let position = self
            .running
            .iter()
            .position(|operation| operation.id == id)?;
        let operation = self.running.remove(position);
        if self.ended.len() == ENDED_MAX {
            self.ended.pop_front();
        }
        self.ended.push_back((operation.clone(), outcome));
        Some(operation.intent)
    }
}

/// Returns whether the `later` request cancels the `earlier` operation.
fn is_superseded(earlier: &Intent, later: &Intent) -> bool {
    let is_removed = |node| match later {
        Intent::Repair { nodes, .. } => nodes.contains(&node),
        _ => later.removed() == Some(node),
    };
    match (earlier, later) {
        (Intent::Repair { .. }, Intent::Repair { .. }) => true,
        (Intent::Drain { node, .. }, Intent::Drain { node: other, .. }) => node == other,
        (&Intent::Rebuild { node, source, .. }, _) => is_removed(node) || is_removed(source),
        _ => {
            let removes_added_node = earlier.added().is_some_and(is_removed);
            let adds_removed_node = earlier
                .removed()
                .is_some_and(|node| later.added() == Some(node));
            removes_added_node || adds_removed_node
        }
    }
}

/// Returns whether `command` removes `removed` from `group`.
fn is_removal(command: &MetaCommand, group: &GroupName, removed: u64) -> bool {
    matches!(
        command,
        MetaCommand::Place { node, groups, role: None } if *node == removed && groups.has(group)
    )
}

impl MetaState {
    /// Applies an operation's command. The caller must discard the state if the command is refused.
    pub(in crate::data::meta) fn apply_operation(
        &mut self,
        command: &OperationCommand,
    ) -> Result<(), MetaRefusal> {
        match command {
            OperationCommand::Begin { seen, intent } if !self.checks_operations() => {
                self.begin_unchecked(*seen, intent)
            }
            OperationCommand::Begin { seen, intent } => {
                let operations = &self.operations;
                if *seen != operations.last_id || operations.begun(*seen, intent).is_some() {
                    return Ok(());
                }
                // A running operation already adds and removes the same nodes. Apply the request's
                // commands anyway, because they may correct an address or name further groups.
                if operations.counterpart(intent).is_some() {
                    return self.enter_stage(intent, Stage::Begun);
                }
                self.check_overlap(intent)?;
                self.begin(&self.with_running_repair(intent.clone()))
            }
            &OperationCommand::Advance { id, from, to } => {
                let found = self
                    .operations
                    .running
                    .iter_mut()
                    .find(|operation| operation.id == id && operation.stage == from);
                let Some(operation) = found else {
                    return Ok(());
                };
                operation.stage = to;
                let intent = operation.intent.clone();
                self.enter_stage(&intent, to)
            }
            OperationCommand::End { id, outcome } => self.end(*id, outcome),
            OperationCommand::Create(groups) => self.create_all(groups),
            OperationCommand::Retire(groups) => self.retire_all(groups),
            OperationCommand::Continue { id, sources } => {
                self.continue_groups(*id, sources);
                Ok(())
            }
        }
    }

    pub(super) fn begin(&mut self, intent: &Intent) -> Result<(), MetaRefusal> {
        match intent {
            Intent::Drain { node, .. } => {
                self.joining_or_member_mut(*node)?;
            }
            Intent::Rebuild { group, .. } => self.check_rebuild(group)?,
            _ => {}
        }

        let superseded: Vec<u64> = self
            .operations
            .running
            .iter()
            .filter(|operation| is_superseded(&operation.intent, intent))
            .map(|operation| operation.id)
            .collect();
        for id in superseded {
            self.abandon(id, Outcome::Cancelled);
        }

        match intent {
            Intent::Repair { nodes, .. } => self.remove_lost(nodes)?,
            _ => self.enter_stage(intent, Stage::Begun)?,
        }
        self.operations.push(intent.clone())
    }

    /// Refuses a second addition, removal or replacement of a node. Only the exact opposite of an
    /// operation is accepted, because that has always been a way to cancel it.
    fn check_overlap(&self, later: &Intent) -> Result<(), MetaRefusal> {
        for operation in &self.operations.running {
            let Operation { id, intent, .. } = operation;
            let shared = intent
                .nodes()
                .into_iter()
                .flatten()
                .find(|&node| later.nodes().contains(&Some(node)));
            let Some(node) = shared else {
                continue;
            };

            let is_opposite = match (intent, later) {
                (Intent::Remove { .. }, Intent::Add { .. }) => true,
                _ => intent.added() == Some(node) && later.removed() == Some(node),
            };
            let is_leaving = intent
                .removed()
                .is_some_and(|removed| self.standing(removed) == Some(NodeStanding::Leaving));
            if is_opposite && !is_leaving {
                continue;
            }

            let remedy = if self.can_cancel(operation) {
                format!(", or end it with `quicraft cancel {id}`")
            } else {
                String::new()
            };
            return Err(MetaRefusal::Invalid(format!(
                "node {node} is part of operation {id} ({intent}); wait until that has ended{remedy}"
            )));
        }
        Ok(())
    }

    fn check_rebuild(&self, group: &GroupName) -> Result<(), MetaRefusal> {
        let other = match self.operations.rebuild_in(group) {
            Some(rebuild) => format!("the operation \"{rebuild}\""),
            None if self.replica_move(group).is_some() => "the move of a replica".to_owned(),
            None => return Ok(()),
        };
        Err(MetaRefusal::Invalid(format!(
            "{other} is in progress in group {group}; wait until it has ended"
        )))
    }

    fn enter_stage(&mut self, intent: &Intent, stage: Stage) -> Result<(), MetaRefusal> {
        for command in intent.commands(stage, self)? {
            self.apply_change(&command)?;
        }
        Ok(())
    }

    /// Refuses to cancel an operation that can no longer be undone.
    fn check_cancellation(&self, operation: &Operation) -> Result<(), MetaRefusal> {
        if self.can_cancel(operation) {
            return Ok(());
        }
        let Operation { id, intent, .. } = operation;
        Err(MetaRefusal::Invalid(format!(
            "operation {id} ({intent}) has gone too far to be cancelled"
        )))
    }

    fn end(&mut self, id: u64, outcome: &Outcome) -> Result<(), MetaRefusal> {
        let Some(operation) = self.operations.get(id) else {
            return Ok(());
        };
        if *outcome == Outcome::Done {
            self.operations.close(id, Outcome::Done);
            return Ok(());
        }

        let is_old_repair =
            matches!(operation.intent, Intent::Repair { .. }) && !self.has_final_repairs();
        if *outcome == Outcome::Cancelled && !is_old_repair {
            self.check_cancellation(operation)?;
        }
        let added = operation.intent.added();
        self.abandon(id, outcome.clone());

        // Remove a node that has not finished joining, because it would otherwise hold up its
        // groups forever.
        if let Some(node) = added
            && self.standing(node) == Some(NodeStanding::Joining)
            && !self.operations.removes(node)
        {
            return self.begin(&Intent::Remove { node });
        }
        Ok(())
    }

    /// Ends an operation that is not done, and gives the node that it concerns its roles back.
    fn abandon(&mut self, id: u64, outcome: Outcome) {
        let Some(intent) = self.operations.close(id, outcome) else {
            return;
        };
        if let Some(node) = intent.removed()
            && !self.operations.removes(node)
        {
            if let Some(zones) = &mut self.zones {
                zones.vacating.remove(&node);
            }
            if let Some(replication) = &mut self.replication {
                replication.vacating.remove(&node);
            }
        }
        if matches!(intent, Intent::Rebuild { .. }) {
            // This is refused, and changes nothing, if the group or the node is gone.
            drop(self.enter_stage(&intent, Stage::Copying));
        }
    }

    /// Forgets all operations, because the state is about to become that of a new cluster.
    pub(crate) fn abandon_operations(&mut self) {
        while let Some(operation) = self.operations.running.first() {
            self.abandon(operation.id, Outcome::Cancelled);
        }
        self.operations = Operations::default();
    }

    fn create_all(&mut self, groups: &[NewGroup]) -> Result<(), MetaRefusal> {
        let new: Vec<_> = groups
            .iter()
            .filter(|group| !self.groups.contains_key(&group.name))
            .collect();
        let Some(first) = new.first() else {
            return Ok(());
        };
        let family = first.name.family().to_owned();
        // A node may have been added since the proposer chose the voters. Nothing would give it a
        // replica later, so the proposer has to choose again.
        if self.checks_new_groups() && new.iter().any(|group| self.omits_member(group)) {
            return Ok(());
        }
        for group in new {
            self.apply_change(&MetaCommand::CreateGroup(group.clone()))?;
        }
        self.operations.push(Intent::Create { family })
    }

    /// Returns whether `group` has no replication factor, and yet leaves out a member.
    pub(in crate::data::meta) fn omits_member(&self, group: &NewGroup) -> bool {
        let is_omitted = |node: &u64| !group.voters.contains(node) && self.joins_new_groups(*node);
        self.replication_factor(&group.name).is_none() && self.nodes.keys().any(is_omitted)
    }

    fn retire_all(&mut self, groups: &[(GroupName, u64)]) -> Result<(), MetaRefusal> {
        let count_before = self.groups.len();
        for (group, id) in groups.iter().cloned() {
            self.apply_change(&MetaCommand::RemoveGroup { group, id })?;
        }
        if self.groups.len() < count_before
            && let Some((first, _)) = groups.first()
        {
            self.operations.push(Intent::Retire {
                family: first.family().to_owned(),
            })?;
        }
        Ok(())
    }

    /// Ends the operations that the `latest` command has completed or made pointless.
    pub(in crate::data::meta) fn update_operations(&mut self, latest: &MetaCommand) {
        let mut ended = Vec::new();
        for operation in &self.operations.running {
            if let Some(outcome) = self.outcome_of(operation, latest) {
                ended.push((operation.id, outcome));
            }
        }
        for (id, outcome) in ended {
            self.operations.close(id, outcome);
        }
        let mut repaired = std::mem::take(&mut self.operations.repaired);
        repaired.retain(|&id, _| !self.is_deleted(id));
        self.operations.repaired = repaired;
    }

    fn outcome_of(&self, operation: &Operation, latest: &MetaCommand) -> Option<Outcome> {
        let is_removed = |node| self.standing(node) == Some(NodeStanding::Removed);
        let is_done = match &operation.intent {
            Intent::Rebuild { group, node, .. } => {
                let is_wanted = match operation.stage {
                    // The node has no role in this stage, so the state cannot show that the node
                    // was removed from the group. Check the latest command instead.
                    Stage::Deleting => {
                        self.groups.contains_key(group) && !is_removal(latest, group, *node)
                    }
                    _ => self.role_in(group, *node).is_some(),
                };
                if is_wanted {
                    return None;
                }
                return Some(Outcome::Cancelled);
            }
            Intent::Add { .. } | Intent::Repair { .. } => false,
            Intent::Remove { node } => is_removed(*node),
            Intent::Replace { old, new } => is_removed(*old) && self.is_full_member(new.node),
            Intent::Drain { node, .. } => !self.is_joining_or_member(*node),
            Intent::Create { family } => self
                .groups
                .iter()
                .all(|(name, group)| group.founded || name.family() != family),
            Intent::Retire { .. } => true,
        };
        if is_done { Some(Outcome::Done) } else { None }
    }
}
