//! Describes what the survivors have and what a recovery or a repair may lose. This module does no I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use crate::GroupName;

/// The data that a restore or recovery has found. It is displayed as a table for the operator.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct RecoveryReport {
    /// The ID of the cluster that the data comes from.
    pub former_uid: u128,
    /// This node, and the nodes that have provided an export.
    pub survivors: BTreeSet<u64>,
    /// The nodes that a recovery removes, as far as they are known before the logs are applied.
    pub lost: BTreeSet<u64>,
    /// Every known group, sorted by name.
    pub groups: Vec<GroupRecovery>,
    /// Whether the same operation has been run before. Some groups may then already have this node
    /// as their only voter, and no longer show what they have lost.
    pub is_repeated: bool,
    /// The survivors whose export is known to be older than their last start. Such an export may lack
    /// acknowledged writes, so it does not count towards a group's majority.
    pub outdated: BTreeSet<u64>,
}

/// The groups that a [repair](crate::RaftManager::repair) continues without their majority. It is
/// displayed as a table for the operator.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct RepairReport {
    /// The nodes that the repair removes.
    pub lost: BTreeSet<u64>,
    /// The groups that have no majority without those nodes, sorted by name.
    pub groups: Vec<GroupRecovery>,
    /// The groups that the repair cannot help now, each with the reason and the remedy.
    pub skipped: BTreeMap<GroupName, String>,
    /// The ID of the operation that is already repairing the loss of these nodes, if there is one. A
    /// repair then only waits for that operation, and `groups` is empty.
    pub joins: Option<u64>,
    /// The node that has the backup and the file's path, if a backup is used. A repair keeps the backup
    /// of a repair that is still in progress, unless the node with that file is lost too.
    pub backup: Option<(u64, String)>,
}

/// The surviving data of one group.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct GroupRecovery {
    /// The group's name.
    pub name: GroupName,
    /// The voters according to the chosen copy. The set is empty if that copy is an online backup,
    /// or if a recovery has chosen a replica that has to catch up.
    pub voters: BTreeSet<u64>,
    /// All copies of the group.
    pub copies: Vec<GroupCopy>,
    /// The nodes whose copy is known to differ from that of a majority, or fails to compute its
    /// digest.
    pub outvoted: BTreeSet<u64>,
    /// The nodes whose copy differs from another replica, without a majority for either. Only a repair
    /// reports them.
    pub disputed: BTreeSet<u64>,
    /// The node whose replica has failed, and [must be deleted](crate::RaftManager::repair_deleting)
    /// before the group can continue. Only a repair reports one.
    pub failed: Option<u64>,
    /// The copy with the most recent log, which is not always the longest log. An outvoted copy is
    /// chosen only if there is no other.
    pub chosen: Option<GroupCopy>,
    /// The acknowledged writes that may be missing from the chosen copy.
    pub loss: DataLoss,
    /// The reason why this node's own data is not among the copies and will be deleted, if so.
    pub deleted: Option<DeletedCopy>,
}

/// The reason why a recovery deletes a node's own copy of a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum DeletedCopy {
    /// The group's snapshot is damaged or missing.
    Damaged,
    /// The operator has [discarded](crate::recovery::StoppedNode::discard) the group.
    Discarded,
    /// The copy is [outvoted](GroupRecovery::outvoted), and a backup or an export has another copy.
    Outvoted,
}

/// One copy of a group's data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct GroupCopy {
    /// The survivor that has the copy, or `None` for an online backup.
    pub node: Option<u64>,
    /// The index of the copy's last entry.
    pub last_index: u64,
}

/// The acknowledged writes that a group may lose.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum DataLoss {
    /// No write is lost, because a majority of the voters has survived.
    Nothing,
    /// The lost voters may have committed writes that no survivor received.
    After {
        /// The index of the last entry that is kept.
        index: u64,
    },
    /// No copy is left, so the group starts empty.
    Everything,
}

/// Returns the possible loss of a group. `voters` has two sets during a joint membership.
///
/// The survivors must be a majority of every set. Exactly half of a set is not enough, because the lost
/// half may have changed the membership unnoticed: adding or removing one voter needs only a majority
/// of the new voters, and a joint membership can end in either of its sets.
pub(crate) fn data_loss(
    voters: &[BTreeSet<u64>],
    copies: &[GroupCopy],
    chosen: Option<GroupCopy>,
) -> DataLoss {
    let has_copy = |node: u64| copies.iter().any(|copy| copy.node == Some(node));
    let is_majority = |set: &BTreeSet<u64>| {
        let survivors = set.iter().filter(|&&node| has_copy(node)).count();
        survivors * 2 > set.len()
    };
    let has_every_commit = !voters.is_empty() && voters.iter().all(is_majority);
    match chosen {
        None => DataLoss::Everything,
        Some(_) if has_every_commit => DataLoss::Nothing,
        Some(GroupCopy { last_index, .. }) => DataLoss::After { index: last_index },
    }
}

fn list(items: impl IntoIterator<Item = impl ToString>) -> String {
    let items: Vec<_> = items.into_iter().map(|item| item.to_string()).collect();
    if items.is_empty() {
        "none".to_owned()
    } else {
        items.join(", ")
    }
}

impl fmt::Display for GroupCopy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.node {
            Some(node) => write!(f, "{} on node {node}", self.last_index),
            None => write!(f, "{} in a backup", self.last_index),
        }
    }
}

impl fmt::Display for DataLoss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Nothing => f.write_str("nothing"),
            Self::After { index } => write!(f, "writes after entry {index}"),
            Self::Everything => f.write_str("ALL DATA; the group starts empty"),
        }
    }
}

/// One line of the table of groups.
struct TableRow {
    name: String,
    voters: String,
    copies: String,
    loss: String,
}

fn write_table(f: &mut fmt::Formatter<'_>, groups: &[GroupRecovery]) -> fmt::Result {
    let mut rows = vec![TableRow {
        name: "GROUP".to_owned(),
        voters: "VOTERS".to_owned(),
        copies: "LAST ENTRY".to_owned(),
        loss: "MAY LOSE".to_owned(),
    }];
    for group in groups {
        let voters = if group.voters.is_empty() {
            "unknown".to_owned()
        } else {
            list(&group.voters)
        };
        rows.push(TableRow {
            name: group.name.to_string(),
            voters,
            copies: list(&group.copies),
            loss: group.loss.to_string(),
        });
    }

    let name_width = rows.iter().map(|row| row.name.len()).max().unwrap_or(0);
    let voters_width = rows.iter().map(|row| row.voters.len()).max().unwrap_or(0);
    let copies_width = rows.iter().map(|row| row.copies.len()).max().unwrap_or(0);
    for row in &rows {
        write!(
            f,
            "\n{:name_width$}  {:voters_width$}  {:copies_width$}  {}",
            row.name, row.voters, row.copies, row.loss
        )?;
    }
    Ok(())
}

impl fmt::Display for RepairReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "Lost nodes: {}", list(&self.lost))?;
        if let Some((node, path)) = &self.backup {
            writeln!(f, "Backup:     {path} on node {node}")?;
        }
        if let Some(id) = self.joins {
            return write!(
                f,
                "Operation {id} is already repairing this loss, and its choices are final."
            );
        }
        if self.groups.is_empty() && self.skipped.is_empty() {
            return f.write_str("Every group has a majority without them, so no write is lost.");
        }
        if !self.groups.is_empty() {
            write_table(f, &self.groups)?;
        }
        for group in &self.groups {
            write_bad_replicas(f, group)?;
        }
        for reason in self.skipped.values() {
            write!(f, "\nNot repaired yet: {reason}.")?;
        }
        Ok(())
    }
}

fn write_bad_replicas(f: &mut fmt::Formatter<'_>, group: &GroupRecovery) -> fmt::Result {
    let name = &group.name;
    let source = group.chosen.and_then(|copy| copy.node);
    if let Some(node) = group.failed {
        write!(
            f,
            "\nThe replica of {name} on node {node} has failed, and WILL BE DELETED. If a restart of \
             that node brings it back, the group loses less."
        )?;
    }
    for &node in &group.outvoted {
        write!(
            f,
            "\nThe replica of {name} on node {node} is outvoted or damaged"
        )?;
        if source == Some(node) {
            f.write_str(
                ", so the group would continue with A WRONG STATE. Pass a backup, which a \
                 repair prefers to this replica.",
            )?;
        } else {
            f.write_str(", so the group does not continue from it.")?;
        }
    }
    if let Some(node) = source
        && group.disputed.contains(&node)
    {
        write!(
            f,
            "\nThe replica of {name} on node {node} differs from another replica, so the group MAY \
             CONTINUE WITH A WRONG STATE."
        )?;
    }
    Ok(())
}

impl fmt::Display for RecoveryReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "Cluster:    {:032x}", self.former_uid)?;
        writeln!(f, "Survivors:  {}", list(&self.survivors))?;
        writeln!(f, "Lost nodes: {}", list(&self.lost))?;
        if self.is_repeated {
            f.write_str("This repeats an earlier run. Finished groups no longer show a loss.\n")?;
        }
        for node in &self.outdated {
            writeln!(
                f,
                "The export of node {node} is older than that node's last start. If the node has \
                 survived, stop it and export it again."
            )?;
        }
        write_table(f, &self.groups)?;
        for group in &self.groups {
            write_bad_replicas(f, group)?;
            let reason = match group.deleted {
                Some(DeletedCopy::Outvoted) => "has a wrong state",
                Some(DeletedCopy::Damaged) => "is damaged",
                Some(DeletedCopy::Discarded) => "was discarded",
                None => continue,
            };
            let name = &group.name;
            write!(
                f,
                "\nThis node's copy of {name} {reason}, and will be deleted."
            )?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn loss(voters: &[&[u64]], holders: &[Option<u64>]) -> DataLoss {
        let sets = voters.iter().map(|set| set.iter().copied().collect());
        let last_index = 9;
        let copies = holders.iter().map(|&node| GroupCopy { node, last_index });
        let copies: Vec<_> = copies.collect();
        data_loss(&sets.collect::<Vec<_>>(), &copies, copies.first().copied())
    }

    #[test]
    fn writes_may_be_lost_unless_a_majority_survives() {
        let (after, nothing) = (DataLoss::After { index: 9 }, DataLoss::Nothing);
        assert_eq!(loss(&[&[1, 2, 3]], &[Some(3)]), after);
        assert_eq!(loss(&[&[1, 2, 3]], &[Some(2), Some(3)]), nothing);
        assert_eq!(loss(&[&[1, 2, 3, 4, 5]], &[Some(4), Some(5)]), after);
        // A learner and a backup are not voters.
        assert_eq!(loss(&[&[1, 2, 3]], &[Some(3), Some(4), None]), after);
        assert_eq!(loss(&[], &[None]), after);
        assert_eq!(loss(&[], &[]), DataLoss::Everything);
    }

    #[test]
    fn lost_voters_may_have_changed_the_membership() {
        let (after, nothing) = (DataLoss::After { index: 9 }, DataLoss::Nothing);
        // Node 1 can promote a learner, and commit with it.
        assert_eq!(loss(&[&[1, 2]], &[Some(2)]), after);
        assert_eq!(loss(&[&[1, 2, 3, 4]], &[Some(3), Some(4)]), after);
        assert_eq!(loss(&[&[1, 2, 3], &[2, 3]], &[Some(3)]), after);
        let survivors = [Some(3), Some(4)];
        assert_eq!(loss(&[&[1, 2, 3], &[2, 3, 4]], &survivors), after);
        assert_eq!(loss(&[&[2, 3, 4], &[1, 2, 3]], &survivors), after);
        assert_eq!(loss(&[&[1, 3, 4], &[2, 3, 4]], &survivors), nothing);
    }
}
