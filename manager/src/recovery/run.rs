//! Carries out a restore or recovery.

use std::collections::BTreeMap;

use quicraft_transport::GroupId;

use super::{Journal, Recovery, RecoveryError, RecoveryReport, StoppedNode, state};
use crate::cluster::reset_inventory;
use crate::{GroupName, MetaCommand};

/// A change that a restore or recovery makes to a node's storage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum RecoveryAction {
    /// Record that the operation has begun. From now on, the node does not start.
    Begin,
    /// Store the new cluster ID.
    ChangeClusterId,
    /// Discard a group's unapplied entries, because a file has a more recent log.
    TruncateLog,
    /// Install a group's snapshot from a file.
    InstallSnapshot,
    /// Copy a group's log entries from a file.
    CopyEntries,
    /// Append a membership with this node as the only voter.
    ChangeMembership,
    /// Apply a group's whole log.
    ApplyLog,
    /// Build a snapshot that has the new membership.
    BuildSnapshot,
    /// Purge a group's log. This is the last action for each group.
    PurgeLog,
    /// Record that the operation has finished. The node can start again.
    Finish,
    /// Delete this node's copy of a group, because it is damaged or was discarded.
    DeleteGroup,
}

/// A completed step of a restore or recovery.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct RecoveryStep<'a> {
    /// The change that was made.
    pub action: RecoveryAction,
    /// The group that was changed, or `None` if the step concerns the whole node.
    pub group: Option<&'a GroupName>,
}

/// A restore or recovery that is ready to run. Dropping the plan leaves the node unchanged.
#[derive(Debug)]
pub struct RecoveryPlan {
    pub(super) recovery: Recovery,
    pub(super) node: StoppedNode,
    pub(super) journal: Journal,
    /// The position of the file with the most recent log, by group ID. A group is missing if this
    /// node's own log is the most recent.
    pub(super) imports: BTreeMap<u64, usize>,
    pub(super) report: RecoveryReport,
}

type Progress<'a> = &'a mut (dyn FnMut(RecoveryAction, Option<&GroupName>) + Send);

impl RecoveryPlan {
    /// Returns what the survivors have and what may be lost. Show this to the operator before you
    /// run a recovery.
    pub const fn report(&self) -> &RecoveryReport {
        &self.report
    }

    /// Changes the node's storage, and returns the new cluster ID. This cannot be undone.
    /// `progress` is called after each step.
    ///
    /// # Errors
    ///
    /// Returns a [`RecoveryError`] if the storage or a file fails. The node then refuses to start
    /// until the same operation has been run again.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped or the process is killed, run the same operation again.
    pub async fn run(
        mut self,
        mut progress: impl FnMut(RecoveryStep<'_>) + Send,
    ) -> Result<u128, RecoveryError> {
        let mut done = |action, group: Option<&GroupName>| progress(RecoveryStep { action, group });
        self.journal.finished = None;
        self.journal.write(&self.node.directory)?;
        done(RecoveryAction::Begin, None);
        self.node.directory.change_cluster(self.journal.uid)?;
        done(RecoveryAction::ChangeClusterId, None);
        for (id, (name, _)) in std::mem::take(&mut self.node.unusable) {
            let deleted = self
                .node
                .storage(&name)?
                .delete(name.clone(), GroupId::new(id));
            deleted.await.map_err(RecoveryError::of(&name))?;
            done(RecoveryAction::DeleteGroup, Some(&name));
        }
        self.import(&mut done).await?;
        self.take_over(&mut done).await?;
        reset_inventory(&self.node.directory, self.node.opened())?;
        self.journal.finished = Some(self.node.directory.epoch());
        self.journal.write(&self.node.directory)?;
        done(RecoveryAction::Finish, None);
        Ok(self.journal.uid)
    }

    /// Copies the logs that are more recent than this node's own from the files.
    async fn import(&mut self, done: Progress<'_>) -> Result<(), RecoveryError> {
        let me = self.node.me;
        for (at, file) in self.recovery.files.iter().enumerate() {
            let mut reader = file.read().await?;
            while let Some(head) = reader.next_group().await? {
                let (name, id) = (&head.group.name, head.group.id);
                if self.imports.get(&id) == Some(&at) {
                    let (group, _) = self.node.group(name, id).await?;
                    let mut done = |action| done(action, Some(name));
                    let imported = group.replica.import(me, &head, &mut reader, &mut done);
                    imported.await.map_err(RecoveryError::of(name))?;
                }
            }
        }
        Ok(())
    }

    /// Makes this node the only voter of every group, and replaces the cluster state.
    async fn take_over(&mut self, done: Progress<'_>) -> Result<(), RecoveryError> {
        let Self { node, recovery, .. } = self;
        let (me, meta_name, meta_id) = (node.me, node.meta_name.clone(), node.meta_id);
        // The end of the meta group's log may create or delete groups.
        let (meta, _) = node.group(&meta_name, meta_id).await?;
        let applied = meta.replica.apply_all().await;
        applied.map_err(RecoveryError::of(&meta_name))?;
        done(RecoveryAction::ApplyLog, Some(&meta_name));
        let old = node.meta.state();
        let mut new = match recovery.is_restore {
            true => state::restored(&old, &recovery.spec)?,
            false => state::recovered(&old, &recovery.spec, &self.report.survivors)?,
        };
        new.uid = self.journal.uid;
        let own = new.nodes.get(&me).filter(|_| old.uid != 0);
        let own = &own.ok_or(RecoveryError::NoData { node: me })?.record;
        for (name, record) in &new.groups {
            let reset = || MetaCommand::Reset(Box::new(new.clone()));
            let command = (record.id == meta_id).then(reset);
            let (group, _) = node.group(name, record.id).await?;
            let mut done = |action| done(action, Some(name));
            let taken = group.replica.take_over(own, command, &mut done);
            taken.await.map_err(RecoveryError::of(name))?;
        }
        Ok(())
    }
}
