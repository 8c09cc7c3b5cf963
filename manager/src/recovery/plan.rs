//! Plans a restore or recovery, and carries out the plan. Planning validates the operation and
//! chooses the copy of each group, and changes nothing.

use std::collections::{BTreeMap, BTreeSet};

use quicraft_transport::GroupId;
use quicraft_transport::internal::chance;

use super::node::{OpenGroup, Unusable};
use super::replica::Found;
use super::{
    DeletedCopy, GroupCopy, GroupRecovery, RecoveryError, RecoveryReport, ScratchGroup,
    StoppedNode, state,
};
use crate::cluster::{Journal, reset_inventory};
use crate::data::backup::{BackupFile, BackupHeader, BackupKind, GroupHead};
use crate::data::data_loss::data_loss;
use crate::group::{CONTRADICTED_FILE, parse_contradicted};
use crate::observation::compare::forget_replicas;
use crate::{ClusterSpec, GroupName, MetaCommand};

/// A copy of a group, on the node or in a file.
struct Candidate {
    /// The position of the file that has the copy, or `None` for the node's own copy.
    file: Option<usize>,
    head: GroupHead,
}

/// The copies of each group, by its name and ID.
type Copies = BTreeMap<(GroupName, u64), Vec<Candidate>>;

/// A restore or recovery whose arguments have been checked. Call [`Recovery::plan`] next.
#[derive(Debug)]
pub struct Recovery {
    pub(super) spec: ClusterSpec,
    pub(super) files: Vec<BackupFile>,
    pub(super) is_restore: bool,
}

impl Recovery {
    /// Prepares to restore an online backup as a new cluster of the members in `spec`, which may
    /// have any IDs and addresses. `cluster` is the name of the cluster that the backup is expected
    /// to come from.
    ///
    /// Restore only on the member with the lowest ID, into empty storage. Then start all members as
    /// usual. The restored node becomes a voter in every group. The other members get the roles
    /// that [`ClusterSpec::groups`] gives them, and vote in every group that is not listed there.
    /// Groups with a [replication factor](crate::replication) keep it, and are spread over the
    /// members instead. Zones and zone policies are not restored.
    ///
    /// # Errors
    ///
    /// Returns [`RecoveryError::Foreign`], [`RecoveryError::NotFirst`] or
    /// [`RecoveryError::Members`].
    pub fn restore(
        spec: ClusterSpec,
        file: BackupFile,
        cluster: &str,
    ) -> Result<Self, RecoveryError> {
        let header = &file.summary.header;
        if header.kind != BackupKind::Online {
            let reason = "it is an export of one node, which only a recovery can use";
            return Err(foreign(&file, reason.to_owned()));
        }
        if header.cluster != cluster {
            let found = &header.cluster;
            let reason = format!("it is a backup of cluster {found:?}, not of {cluster:?}");
            return Err(foreign(&file, reason));
        }
        state::validate(&spec)?;
        let node = spec.me;
        let first = spec.members.iter().map(|member| member.node).min();
        if let Some(first) = first
            && first != node
        {
            return Err(RecoveryError::NotFirst { node, first });
        }
        Ok(Self {
            spec,
            files: vec![file],
            is_restore: true,
        })
    }

    /// Prepares to turn the surviving nodes of a cluster into a new cluster. Stop all survivors,
    /// and recover only one of them. `spec` is that node's usual configuration.
    ///
    /// `files` holds an [export](StoppedNode::export) of each other survivor. It may also hold
    /// online backups of the same cluster, for groups of which no survivor has a recent copy.
    ///
    /// An export must be made after its node has stopped for the last time. The plan reports an older
    /// one as [outdated](RecoveryReport::outdated) only if this node has admitted the later incarnation.
    ///
    /// Every other node counts as lost, and is removed. The other survivors keep their IDs and
    /// roles, but must start with empty storage. They rejoin by themselves if `spec` lists them,
    /// and otherwise through [`add_node`](crate::RaftManager::add_node).
    ///
    /// # Errors
    ///
    /// Returns [`RecoveryError::Members`].
    pub fn from_survivors(
        spec: ClusterSpec,
        files: Vec<BackupFile>,
    ) -> Result<Self, RecoveryError> {
        state::validate(&spec)?;
        Ok(Self {
            spec,
            files,
            is_restore: false,
        })
    }

    /// Compares the data on `node` with the data in the files, and returns the plan. Nothing is
    /// changed until the plan is [run](RecoveryPlan::run).
    ///
    /// # Errors
    ///
    /// Returns a [`RecoveryError`] if the node's data or a file does not fit the operation, or if
    /// the storage fails.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub async fn plan(self, mut node: StoppedNode) -> Result<RecoveryPlan, RecoveryError> {
        let own = node.heads().await?;
        let earlier = Journal::repeatable(&node.directory)?;
        let is_repeated = earlier.is_some();
        let journal = self.journal(&node, &own, earlier)?;
        let mut outdated_files = BTreeSet::new();
        for (position, file) in self.files.iter().enumerate() {
            check_origin(file, journal.former, &node)?;
            if node.knows_later_start(&file.summary.header)? {
                outdated_files.insert(position);
            }
        }
        if let Some(check) = &node.check {
            let mut names: BTreeSet<_> = self
                .files
                .iter()
                .flat_map(|file| &file.summary.groups)
                .map(|group| group.name.clone())
                .collect();
            names.extend(node.meta.state().groups.keys().cloned());
            check(&names).map_err(RecoveryError::OtherGroups)?;
        }

        let contradicted = parse_contradicted(node.directory.kept(CONTRADICTED_FILE)?);
        let mut groups = Vec::new();
        let mut imports = BTreeMap::new();
        let mut kept = Vec::new();
        for ((name, id), copies) in self.copies(&mut node).await? {
            node.check_declared(&name)?;
            if node.is_undeclared(&name) {
                groups.push(self.describe(&node, name, id, &copies, None, &outdated_files));
                continue;
            }

            let found = self.found(&node, id, &copies);
            let newest = newest(&mut node, &name, id, &found).await?;
            let chosen = newest.and_then(|position| copies.get(position));
            match chosen {
                Some(copy) => match copy.file {
                    Some(file) => {
                        imports.insert(id, file);
                    }
                    None => kept.push((name.clone(), id)),
                },
                None if id == node.meta_id => return Err(RecoveryError::NoData { node: node.me }),
                None if self.is_left_out(&node, id) => continue,
                None if self.is_restore && !node.discarded.contains(&name) => {
                    return Err(RecoveryError::Unusable {
                        group: name,
                        source: "the backup is partial, and has no data for the group".into(),
                    });
                }
                None => {}
            }

            // Never give up a replica that its leader has contradicted, even if it is outvoted. It
            // may hold the only copy of some writes.
            let is_outvoted = node.outvoted.contains(&id) && !contradicted.contains(&id);
            if is_outvoted && imports.contains_key(&id) && node.storage.is_some() {
                node.give_up(&name, id);
            }
            groups.push(self.describe(&node, name, id, &copies, chosen, &outdated_files));
        }

        node.check_damage(|id| imports.contains_key(&id))?;
        if !self.is_restore {
            self.check_histories(&mut node, &imports, &contradicted)
                .await?;
        }
        // A restore has no data to lose, so it does not have to be tried first.
        if !self.is_restore && node.storage.is_some() {
            self.try_copies(&mut node, &kept, &imports).await?;
        }

        let survivors = self.survivors();
        let mut lost = BTreeSet::new();
        if !self.is_restore {
            lost.extend(node.meta.state().admitted().map(|entry| entry.record.node));
            lost.extend(groups.iter().flat_map(|group| group.voters.iter().copied()));
            lost.retain(|node| !survivors.contains(node));
        }
        let outdated_nodes = &survivors - &self.current_survivors(&outdated_files);
        let report = RecoveryReport {
            former_uid: journal.former,
            survivors,
            lost,
            groups,
            is_repeated,
            outdated: outdated_nodes,
        };
        Ok(RecoveryPlan {
            recovery: self,
            node,
            journal,
            imports,
            report,
        })
    }

    /// Returns whether `id` is a named shard that was created or deleted during the backup, and so is not
    /// restored. The node knows of such a shard if an interrupted restore has stored the meta group.
    fn is_left_out(&self, node: &StoppedNode, id: u64) -> bool {
        let mut heads = self.files.iter().flat_map(|file| &file.heads);
        self.is_restore
            && node.meta.state().named.reserves(id)
            && heads.all(|head| head.group.id != id)
    }

    /// Returns all copies of each group, by its name and ID. The node's own copy comes first.
    async fn copies(&self, node: &mut StoppedNode) -> Result<Copies, RecoveryError> {
        let state = node.meta.state();
        let mut in_files = Vec::new();
        for (position, file) in self.files.iter().enumerate() {
            let is_export = file.summary.header.kind == BackupKind::Export;
            for head in &file.heads {
                let group = &head.group;
                if state.is_deleted(group.id) {
                    continue;
                }
                // Open the local copy too, because an interrupted recovery may have stored a group
                // that is not assigned to this node.
                if group.last_index.is_some() {
                    node.head(&group.name, group.id).await?;
                }
                let mut head = head.clone();
                if is_export && node.discarded.contains(&group.name) {
                    head.group.last_index = None;
                }
                in_files.push(Candidate {
                    file: Some(position),
                    head,
                });
            }
        }

        let own = node
            .heads()
            .await?
            .into_iter()
            .map(|head| Candidate { file: None, head });
        let mut copies = Copies::new();
        for copy in own.chain(in_files) {
            let group = &copy.head.group;
            // A group is listed even if none of its copies has a log.
            let of_group = copies.entry((group.name.clone(), group.id)).or_default();
            if group.last_index.is_some() {
                of_group.push(copy);
            }
        }
        Ok(copies)
    }

    /// Fails if a copy in `imports` lacks entries that this node has applied. The two belong to
    /// different [histories](crate::plan::history), and only the operator can choose between them.
    async fn check_histories(
        &self,
        node: &mut StoppedNode,
        imports: &BTreeMap<u64, usize>,
        contradicted: &BTreeSet<u64>,
    ) -> Result<(), RecoveryError> {
        for (position, file) in self.files.iter().enumerate() {
            if !imports.values().any(|&source| source == position) {
                continue;
            }
            let mut reader = file.read().await?;
            while let Some(head) = reader.next_group().await? {
                let name = &head.group.name;
                let id = head.group.id;
                if imports.get(&id) != Some(&position) || node.unusable.contains_key(&id) {
                    continue;
                }
                let replica = &mut node.group(name, id).await?.group.replica;
                let is_continued = replica
                    .is_continued_by(&head, &mut reader)
                    .await
                    .map_err(RecoveryError::of(name))?;
                if !is_continued || contradicted.contains(&id) {
                    let reason = format!(
                        "its history of group {name} lacks writes that node {} has applied; to keep \
                         those writes, leave the file out, and to keep the file's history, recover \
                         the node that it comes from",
                        node.me
                    );
                    return Err(foreign(file, reason));
                }
            }
        }
        Ok(())
    }

    /// Tries the chosen copy of each group other than `meta` on a scratch state machine. `kept`
    /// lists the groups that keep the node's own copy.
    async fn try_copies(
        &self,
        node: &mut StoppedNode,
        kept: &[(GroupName, u64)],
        imports: &BTreeMap<u64, usize>,
    ) -> Result<(), RecoveryError> {
        let meta = node.meta_id;
        for (name, id) in kept.iter().filter(|(_, id)| *id != meta) {
            let scratch = scratch(node, name, *id).await?;
            // This export of one group is never stored, so it needs no cluster name.
            let header = node.header("", 1);
            let OpenGroup { group, head } = node.group(name, *id).await?;
            scratch
                .try_replica(&mut *group.replica, head.clone(), header)
                .await
                .map_err(RecoveryError::unusable(name))?;
        }

        for (position, file) in self.files.iter().enumerate() {
            let mut reader = file.read().await?;
            while let Some(head) = reader.next_group().await? {
                let name = &head.group.name;
                let id = head.group.id;
                if id != meta && imports.get(&id) == Some(&position) {
                    let mut scratch = scratch(node, name, id).await?;
                    scratch
                        .machine
                        .try_copy(&head, &mut reader)
                        .await
                        .map_err(RecoveryError::unusable(name))?;
                }
            }
        }
        Ok(())
    }

    /// Returns the record of this operation, after checking that the node is in the right state.
    fn journal(
        &self,
        stopped: &StoppedNode,
        own: &[GroupHead],
        earlier: Option<Journal>,
    ) -> Result<Journal, RecoveryError> {
        let node = stopped.me;
        let stored_uid = stopped.directory.cluster_uid();
        if node != self.spec.me {
            let reason = format!("it is for node {}, not node {node}", self.spec.me);
            return Err(RecoveryError::Members(reason));
        }

        let files = self.files.iter().map(|file| {
            let header = &file.summary.header;
            match header.kind {
                BackupKind::Online => format!("the backup with ID {:016x}", header.id),
                BackupKind::Export => format!("an export of node {}", header.node),
            }
        });
        let operation = Journal::describe(self.is_restore, &files.collect());
        if let Some(earlier) = earlier {
            if earlier.operation != operation {
                return Err(RecoveryError::OtherOperation {
                    node,
                    earlier: earlier.operation,
                });
            }
            return Ok(earlier);
        }

        let former = match self.files.first() {
            Some(file) if self.is_restore => {
                if stored_uid != 0 || own.iter().any(|head| head.group.last_index.is_some()) {
                    return Err(RecoveryError::NotEmpty { node });
                }
                file.summary.header.uid
            }
            _ if stored_uid == 0 => return Err(RecoveryError::NoData { node }),
            _ => stored_uid,
        };
        Ok(Journal {
            // The ID 0 means that a node is in no cluster.
            uid: chance::random::<u128>().max(1),
            former,
            finished: None,
            operation,
            has_members: false,
        })
    }

    /// Returns the header of the file at the position `file`, if the copy is in a file.
    fn header(&self, file: Option<usize>) -> Option<&BackupHeader> {
        let position = file?;
        let file = self.files.get(position)?;
        Some(&file.summary.header)
    }

    /// Returns the node whose data a copy holds, or `None` for an online backup. A copy without a
    /// file is this node's own.
    fn holder(&self, file: Option<usize>) -> Option<u64> {
        match self.header(file) {
            Some(header) if header.kind == BackupKind::Export => Some(header.node),
            Some(_) => None,
            None => Some(self.spec.me),
        }
    }

    /// Returns this node and the nodes that have provided an export.
    fn survivors(&self) -> BTreeSet<u64> {
        self.current_survivors(&BTreeSet::new())
    }

    /// Returns this node and the nodes that have provided an export, apart from the files at the
    /// positions `outdated`.
    fn current_survivors(&self, outdated: &BTreeSet<usize>) -> BTreeSet<u64> {
        (0..self.files.len())
            .filter(|file| !outdated.contains(file))
            .filter_map(|file| self.holder(Some(file)))
            .chain([self.spec.me])
            .collect()
    }

    /// Returns whether the copy of the group `id` in `file`, or else on `node`, is known to be wrong.
    fn is_outvoted(&self, node: &StoppedNode, id: u64, file: Option<usize>) -> bool {
        match self.header(file) {
            Some(header) => header.outvoted.contains(&id),
            None => node.outvoted.contains(&id),
        }
    }

    /// Returns the facts by which the `copies` of the group `id` are ranked.
    fn found<'a>(&self, node: &StoppedNode, id: u64, copies: &'a [Candidate]) -> Vec<Found<'a>> {
        let mut found = Vec::new();
        for copy in copies {
            // The node's own copy can be deleted only through the application's storage.
            let is_replaceable = copy.file.is_some() || node.storage.is_some();
            found.push(Found {
                head: &copy.head,
                kind: self.header(copy.file).map(|header| header.kind),
                is_outvoted: is_replaceable && self.is_outvoted(node, id, copy.file),
            });
        }
        found
    }

    /// Describes the `copies` of a group. `outdated` has the positions of the outdated exports.
    fn describe(
        &self,
        node: &StoppedNode,
        name: GroupName,
        id: u64,
        copies: &[Candidate],
        chosen: Option<&Candidate>,
        outdated: &BTreeSet<usize>,
    ) -> GroupRecovery {
        let describe = |copy: &Candidate| GroupCopy {
            node: self.holder(copy.file),
            last_index: copy.head.group.last_index.unwrap_or_default(),
        };
        let voters: &[BTreeSet<u64>] = match chosen {
            Some(copy) => &copy.head.voters,
            None => &[],
        };
        let chosen = chosen.map(describe);
        let outvoted: BTreeSet<_> = copies
            .iter()
            .filter(|copy| self.is_outvoted(node, id, copy.file))
            .filter_map(|copy| self.holder(copy.file))
            .collect();

        let mut intact = Vec::new();
        for copy in copies {
            let described = describe(copy);
            let is_outdated = copy.file.is_some_and(|file| outdated.contains(&file));
            let is_outvoted = described.node.is_some_and(|node| outvoted.contains(&node));
            let is_passed_over = is_outvoted && Some(described) != chosen;
            if copy.head.is_intact_replica() && !is_outdated && !is_passed_over {
                intact.push(described);
            }
        }

        let deleted = node
            .unusable
            .get(&id)
            .map(|unusable| match unusable.damage {
                Some(_) => DeletedCopy::Damaged,
                None if node.discarded.contains(&unusable.name) => DeletedCopy::Discarded,
                None => DeletedCopy::Outvoted,
            });
        GroupRecovery {
            name,
            voters: voters.iter().flatten().copied().collect(),
            loss: data_loss(voters, &intact, chosen),
            copies: copies.iter().map(describe).collect(),
            outvoted,
            disputed: BTreeSet::new(),
            failed: None,
            chosen,
            deleted,
        }
    }
}

/// Returns the position of the best of a group's `copies`.
async fn newest(
    node: &mut StoppedNode,
    name: &GroupName,
    id: u64,
    copies: &[Found<'_>],
) -> Result<Option<usize>, RecoveryError> {
    let position = if node.unusable.contains_key(&id) {
        scratch(node, name, id).await?.machine.newest(copies)
    } else if copies.is_empty() {
        Ok(None)
    } else {
        node.group(name, id).await?.group.replica.newest(copies)
    };
    position.map_err(RecoveryError::of(name))
}

/// Creates a scratch state machine for a group. The future does not borrow `node`, which is not
/// `Sync`.
fn scratch(
    node: &StoppedNode,
    name: &GroupName,
    id: u64,
) -> impl Future<Output = Result<ScratchGroup, RecoveryError>> + use<> {
    let created = node
        .storage(name)
        .map(|storage| storage.scratch(name.clone(), GroupId::new(id)));
    let failed = RecoveryError::of(name);
    async move { created?.await.map_err(failed) }
}

/// Checks that `file` comes from the cluster `uid`, and from the application that runs on `node`.
fn check_origin(file: &BackupFile, uid: u128, node: &StoppedNode) -> Result<(), RecoveryError> {
    let found = file.summary.header.uid;
    if found != uid {
        let reason = format!("it comes from cluster {found:032x}, not from {uid:032x}");
        return Err(foreign(file, reason));
    }
    let name = &node.meta_name;
    let id = node.meta_id;
    let first = file.summary.groups.first();
    let begins_with_meta = first.is_some_and(|first| first.name == *name && first.id == id);
    if !begins_with_meta {
        let reason =
            format!("it has no group {name} with ID {id}, so another application wrote it");
        return Err(foreign(file, reason));
    }
    Ok(())
}

fn foreign(file: &BackupFile, reason: String) -> RecoveryError {
    RecoveryError::Foreign {
        path: file.path.clone(),
        reason,
    }
}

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
    recovery: Recovery,
    node: StoppedNode,
    journal: Journal,
    /// The position of the file with the most recent log, by group ID. A group is missing if this
    /// node's own log is the most recent.
    imports: BTreeMap<u64, usize>,
    report: RecoveryReport,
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

        let replaced = self.node.unusable.keys().copied().collect();
        for (id, Unusable { name, .. }) in std::mem::take(&mut self.node.unusable) {
            let deleted = self
                .node
                .storage(&name)?
                .delete(name.clone(), GroupId::new(id));
            deleted.await.map_err(RecoveryError::of(&name))?;
            done(RecoveryAction::DeleteGroup, Some(&name));
        }
        self.import(&mut done).await?;
        self.take_over(&mut done).await?;

        forget_replicas(&self.node.directory, &replaced)?;
        reset_inventory(&self.node.directory, self.node.opened())?;
        self.journal.finished = Some(self.node.directory.epoch());
        self.journal.write(&self.node.directory)?;
        done(RecoveryAction::Finish, None);
        Ok(self.journal.uid)
    }

    /// Copies the logs that are more recent than this node's own from the files.
    async fn import(&mut self, done: Progress<'_>) -> Result<(), RecoveryError> {
        let me = self.node.me;
        for (position, file) in self.recovery.files.iter().enumerate() {
            let mut reader = file.read().await?;
            while let Some(head) = reader.next_group().await? {
                let name = &head.group.name;
                let id = head.group.id;
                if self.imports.get(&id) == Some(&position) {
                    let replica = &mut self.node.group(name, id).await?.group.replica;
                    let mut done = |action| done(action, Some(name));
                    replica
                        .import(me, &head, &mut reader, &mut done)
                        .await
                        .map_err(RecoveryError::of(name))?;
                }
            }
        }
        Ok(())
    }

    /// Makes this node the only voter of every group, and replaces the cluster state.
    async fn take_over(&mut self, done: Progress<'_>) -> Result<(), RecoveryError> {
        let Self { node, recovery, .. } = self;
        let me = node.me;
        let meta_name = node.meta_name.clone();
        let meta_id = node.meta_id;

        // The end of the meta group's log may create or delete groups.
        let meta = &mut node.group(&meta_name, meta_id).await?.group.replica;
        meta.apply_all()
            .await
            .map_err(RecoveryError::of(&meta_name))?;
        done(RecoveryAction::ApplyLog, Some(&meta_name));

        let old = node.meta.state();
        let mut new = if recovery.is_restore {
            let mut restored = state::restored(&old, &recovery.spec)?;
            // A backup has no data of a named shard that was created or deleted while it was taken.
            let heads = recovery.files.iter().flat_map(|file| &file.heads);
            restored.retain_named(&heads.map(|head| head.group.id).collect());
            restored
        } else {
            state::recovered(&old, &recovery.spec, &self.report.survivors)?
        };
        let dropped = new.groups.keys().filter(|name| node.is_undeclared(name));
        new.remove_groups(dropped.cloned().collect());
        new.uid = self.journal.uid;
        let own = match new.nodes.get(&me) {
            Some(entry) if old.uid != 0 => &entry.record,
            _ => return Err(RecoveryError::NoData { node: me }),
        };

        for (name, record) in &new.groups {
            let command = if record.id == meta_id {
                Some(MetaCommand::Reset(Box::new(new.clone())))
            } else {
                None
            };
            let replica = &mut node.group(name, record.id).await?.group.replica;
            let mut done = |action| done(action, Some(name));
            replica
                .take_over(own, command, &mut done)
                .await
                .map_err(RecoveryError::of(name))?;
        }
        Ok(())
    }
}
