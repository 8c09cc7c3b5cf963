//! The part of the cluster state that describes replication factors and replica moves, and the
//! commands that change it.
//!
//! Each stage of a move changes the group's record, and ends when the group's actual membership
//! matches that record. Any node can therefore resume a move after a crash.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::operations::Intent;
use super::{GroupRecord, GroupRole, MetaRefusal, MetaState, NodeStanding};
use crate::GroupName;

/// The most voters that the `meta` group has in a cluster with a replication factor. All other
/// nodes are learners of that group.
pub(crate) const META_REPLICAS: usize = 5;

/// The replication factors of a cluster, and the replica moves that are in progress.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Replication {
    /// The desired number of voters in each group of a family, by the family's name.
    pub factors: BTreeMap<String, usize>,
    /// Whether an operator has paused rebalancing.
    pub is_paused: bool,
    /// The nodes that are about to be removed, and whose replicas are moved to other nodes first.
    pub vacating: BTreeSet<u64>,
    /// The moves in progress. A group has at most one.
    pub moves: BTreeMap<GroupName, ReplicaMove>,
}

/// A change to the voters of one group. The new node catches up before the old one loses its vote.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ReplicaMove {
    /// The node that loses its replica, or `None` if the group only gains one.
    pub from: Option<u64>,
    /// The node that gains a replica, or `None` if the group only loses one.
    pub to: Option<u64>,
    /// The stage that the move has reached.
    pub stage: MoveStage,
}

impl ReplicaMove {
    /// Returns the node that is still receiving the group's data, if there is one.
    pub(crate) const fn arriving(self) -> Option<u64> {
        match self.stage {
            MoveStage::Adding => self.to,
            MoveStage::Demoting | MoveStage::Removing => None,
        }
    }
}

/// The stages of a [`ReplicaMove`], in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum MoveStage {
    /// The new node receives the group's data, and then takes over the old node's vote.
    Adding,
    /// The old node gives up its leadership and its vote, if it still has them.
    Demoting,
    /// The old node leaves the group and deletes its data.
    Removing,
}

/// A change to the [`Replication`] of a cluster. Every command is idempotent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum ReplicationCommand {
    /// Sets the replication factor of a family of groups, including groups that are created later.
    Factor {
        /// The family's name.
        family: String,
        /// The desired number of voters in each group.
        replicas: usize,
    },
    /// Pauses or resumes rebalancing.
    Pause(bool),
    /// Records that a node is about to be removed. Adding the node again cancels this.
    Vacate {
        /// The node's ID.
        node: u64,
    },
    /// Takes one step in each of several groups.
    Steps(Vec<(GroupName, MoveStep)>),
}

/// One step of a replica move. Each step names the state that it was planned from, and has no
/// effect in any other state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum MoveStep {
    /// Begins a move.
    Begin {
        /// The group's voters before the move.
        voters: BTreeSet<u64>,
        /// See [`ReplicaMove::from`].
        from: Option<u64>,
        /// See [`ReplicaMove::to`].
        to: Option<u64>,
    },
    /// Ends the current stage of a move.
    Advance(ReplicaMove),
    /// Gives up a move that is still adding its new voter, and removes that node again.
    Cancel(ReplicaMove),
}

impl MetaState {
    /// Returns the replication factor of `group`, or `None` if the application places the group's
    /// replicas itself.
    pub fn replication_factor(&self, group: &GroupName) -> Option<usize> {
        let factors = &self.replication.as_ref()?.factors;
        if !self.is_meta_group(group) {
            factors.get(group.family()).copied()
        } else if factors.is_empty() {
            None
        } else {
            Some(META_REPLICAS)
        }
    }

    /// Returns the nodes that are assigned to `group`, except one that is still receiving the
    /// group's data in a move. Voters come first.
    pub fn holders<'a>(&'a self, group: &'a GroupName) -> impl Iterator<Item = u64> + 'a {
        self.groups
            .get(group)
            .into_iter()
            .flat_map(|record| record.voters.iter().chain(&record.learners))
            .copied()
            .filter(|&node| !self.is_arriving(group, node))
    }

    /// Returns the [holders](Self::holders) of `group` that vote.
    #[doc(hidden)]
    pub fn voting_holders<'a>(&'a self, group: &'a GroupName) -> impl Iterator<Item = u64> + 'a {
        self.recorded_voters(group)
            .filter(|&node| !self.is_arriving(group, node))
    }

    /// Returns whether `node` is still receiving the data of `group` in a move.
    #[doc(hidden)]
    pub fn is_arriving(&self, group: &GroupName, node: u64) -> bool {
        // Every node has the data of the meta group.
        if self.is_meta_group(group) {
            return false;
        }
        self.replica_move(group)
            .is_some_and(|moving| moving.arriving() == Some(node))
    }

    /// Returns whether a move is giving `node` a replica of `group`, or is taking its replica away.
    pub(crate) fn is_moving(&self, group: &GroupName, node: u64) -> bool {
        self.replica_move(group)
            .is_some_and(|moving| moving.from == Some(node) || moving.to == Some(node))
    }

    /// Returns whether a move is taking the replica of `group` away from `node`.
    pub(crate) fn is_moving_away(&self, group: &GroupName, node: u64) -> bool {
        self.replica_move(group)
            .is_some_and(|moving| moving.from == Some(node))
    }

    /// Returns the number of voters that `group` should have, once its changes have ended.
    pub(crate) fn voters_wanted(&self, group: &GroupName) -> usize {
        // Count the recorded voters of the meta group, because its factor is only an upper limit.
        if let Some(factor) = self.replication_factor(group)
            && !self.is_meta_group(group)
        {
            return factor;
        }

        let remaining = self
            .recorded_voters(group)
            .filter(|&voter| self.is_full_member(voter) && !self.is_losing_vote(group, voter))
            .count();
        match self.operations.rebuild_in(group) {
            // The rebuilt replica gets its vote back.
            Some(Intent::Rebuild {
                role: GroupRole::Voter,
                ..
            }) => remaining + 1,
            _ => remaining,
        }
    }

    pub(crate) fn replica_move(&self, group: &GroupName) -> Option<ReplicaMove> {
        self.replication.as_ref()?.moves.get(group).copied()
    }

    /// Returns whether `group` has a replication factor, and fewer voters than that once the nodes
    /// that are being removed have left.
    pub(crate) fn lacks_replicas(&self, group: &GroupName) -> bool {
        let remaining = self
            .recorded_voters(group)
            .filter(|&voter| !self.is_vacating(voter))
            .count();
        self.replication_factor(group)
            .is_some_and(|factor| remaining < factor)
    }

    /// Returns whether `node` may be made a voter automatically. A read replica may not. Nor may
    /// a node that is a learner in some group other than `meta`, and a voter or standby in none,
    /// because such a node was added without a vote on purpose.
    pub(crate) fn is_recruitable(&self, node: u64) -> bool {
        if self.is_read_replica(node) {
            return false;
        }
        let mut is_learner = false;
        for (name, role) in self.groups_of(node) {
            let is_standby = self
                .zone_settings(name)
                .is_some_and(|settings| settings.standby.contains(&node));
            if role == GroupRole::Voter || is_standby {
                return true;
            }
            if !self.is_meta_group(name) && !self.is_moving_away(name, node) {
                is_learner = true;
            }
        }
        !is_learner
    }

    /// Drops the entries of deleted groups and removed nodes.
    pub(super) fn update_replication(&mut self) {
        let Some(replication) = &mut self.replication else {
            return;
        };
        replication.vacating.retain(|node| {
            let standing = self.nodes.get(node).map(|entry| entry.standing);
            standing != Some(NodeStanding::Removed)
        });
        replication
            .moves
            .retain(|name, _| self.groups.contains_key(name));
    }

    /// Applies a replication command. The caller must discard the state if the command is refused.
    pub(super) fn apply_replication(
        &mut self,
        command: &ReplicationCommand,
    ) -> Result<(), MetaRefusal> {
        match command {
            ReplicationCommand::Factor { family, replicas } => {
                self.set_factor(family, *replicas)?;
            }
            ReplicationCommand::Pause(is_paused) => {
                self.replication.get_or_insert_default().is_paused = *is_paused;
            }
            ReplicationCommand::Vacate { node } => {
                self.entry_mut(*node)?;
                let replication = self.replication.get_or_insert_default();
                replication.vacating.insert(*node);
            }
            ReplicationCommand::Steps(steps) => {
                for (group, step) in steps {
                    self.take_step(group, step);
                }
            }
        }
        Ok(())
    }

    fn set_factor(&mut self, family: &str, replicas: usize) -> Result<(), MetaRefusal> {
        let name = GroupName::single(family)
            .map_err(|invalid| MetaRefusal::Invalid(invalid.to_string()))?;
        let meta = self.meta.clone().unwrap_or_else(GroupName::meta);
        if replicas == 0 || name.family() == meta.family() {
            return Err(MetaRefusal::Invalid(format!(
                "{family} cannot have {replicas} replicas; the factor must be at least 1, and \
                 cannot be set for the {meta} group"
            )));
        }
        let factors = &mut self.replication.get_or_insert_default().factors;
        factors.insert(family.to_owned(), replicas);

        // Make the standbys of these groups voters again. Zones no longer choose the voters of
        // these groups, so nothing else would release a standby.
        let Some(zones) = &mut self.zones else {
            return Ok(());
        };
        for (name, settings) in &mut zones.groups {
            if name.family() == family
                && let Some(record) = self.groups.get_mut(name)
            {
                for node in std::mem::take(&mut settings.standby) {
                    record.place(node, Some(GroupRole::Voter));
                }
            }
        }
        Ok(())
    }

    fn take_step(&mut self, name: &GroupName, step: &MoveStep) {
        let current = self.replica_move(name);
        let is_meta = self.is_meta_group(name);
        let is_rebuilding = self.operations.rebuild_in(name).is_some();
        let can_receive = match *step {
            MoveStep::Begin { to: Some(node), .. } => {
                self.is_full_member(node) && !self.is_vacating(node) && !self.is_read_replica(node)
            }
            _ => true,
        };

        let Some(replication) = &mut self.replication else {
            return;
        };
        let Some(record) = self.groups.get_mut(name) else {
            return;
        };
        if !record.founded {
            return;
        }

        let next = match step {
            MoveStep::Begin { voters, from, to } => {
                if current.is_some() || !can_receive || is_rebuilding || *voters != record.voters {
                    return;
                }
                begin(record, *from, *to)
            }
            MoveStep::Advance(done) => {
                if current != Some(*done) {
                    return;
                }
                advance(record, *done, is_meta)
            }
            MoveStep::Cancel(failed) => {
                if current != Some(*failed) || failed.stage != MoveStage::Adding {
                    return;
                }
                demote(record, failed.to, None)
            }
        };
        match next {
            Some(moving) => replication.moves.insert(name.clone(), moving),
            None => replication.moves.remove(name),
        };
    }
}

// Each of these functions changes `record` for the next stage of a move, and returns the move in
// that stage. The result is `None` if the move has ended.

fn begin(record: &mut GroupRecord, from: Option<u64>, to: Option<u64>) -> Option<ReplicaMove> {
    let Some(node) = to else {
        return demote(record, from, None);
    };
    record.place(node, Some(GroupRole::Voter));
    Some(ReplicaMove {
        from,
        to,
        stage: MoveStage::Adding,
    })
}

fn advance(record: &mut GroupRecord, done: ReplicaMove, is_meta: bool) -> Option<ReplicaMove> {
    // An operator may have changed the role of either node in the meantime.
    match done.stage {
        MoveStage::Adding => {
            if record.role(done.to?) != Some(GroupRole::Voter) {
                return None;
            }
            demote(record, done.from, done.to)
        }
        MoveStage::Demoting if !is_meta => {
            let node = done.from?;
            if record.role(node) != Some(GroupRole::Learner) {
                return None;
            }
            record.place(node, None);
            Some(ReplicaMove {
                stage: MoveStage::Removing,
                ..done
            })
        }
        MoveStage::Demoting | MoveStage::Removing => None,
    }
}

fn demote(record: &mut GroupRecord, from: Option<u64>, to: Option<u64>) -> Option<ReplicaMove> {
    let node = from?;
    if !record.voters.contains(&node) || record.voters.len() == 1 {
        return None;
    }
    record.place(node, Some(GroupRole::Learner));
    Some(ReplicaMove {
        from,
        to,
        stage: MoveStage::Demoting,
    })
}
