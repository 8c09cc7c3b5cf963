//! Zone names, the part of the cluster state that describes zones, and the commands that change it.
//!
//! The state records how many voters each group should have. Spreading therefore needs no record of
//! a move in progress: after a crash, a group that has a voter too many or too few shows what
//! remains to be done.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use super::{GroupRecord, GroupRole, GroupSelection, MetaRefusal, MetaState, NodeStanding};
use crate::GroupName;

/// The maximum number of preferred leader zones in a [`ZonePolicy`]. The limit keeps the cluster
/// state small, because every group stores its own list.
pub(crate) const LEADER_ZONES_MAX: usize = 8;

/// The rules for placing a group's leader and voters in zones.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
#[must_use]
pub struct ZonePolicy {
    /// The zones in which the leader should run, most preferred first. The list has at most
    /// 8 entries. Defaults to an empty list, which means no preference.
    pub leader_zones: Vec<Zone>,
    /// Whether the manager changes the group's voters to spread them across zones. Defaults to
    /// `true`.
    pub spread: bool,
}

impl Default for ZonePolicy {
    fn default() -> Self {
        Self::leaders_in([])
    }
}

impl ZonePolicy {
    /// Creates a policy that spreads voters and prefers leaders in `zones`, in that order.
    pub fn leaders_in(zones: impl IntoIterator<Item = Zone>) -> Self {
        Self {
            leader_zones: zones.into_iter().collect(),
            spread: true,
        }
    }
}

/// The zone settings of one group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct GroupZones {
    /// The group's policy.
    pub policy: ZonePolicy,
    /// The number of voters that the application gave the group. Removing a node from the cluster
    /// does not lower the number, so the manager looks for a substitute.
    pub voters: usize,
    /// The learners that the manager demoted and may promote again.
    pub standby: BTreeSet<u64>,
}

/// The zones of a cluster's nodes, and the zone settings of its groups.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Zones {
    /// The zone of each node that has one.
    pub nodes: BTreeMap<u64, Zone>,
    /// The settings of every group.
    pub groups: BTreeMap<GroupName, GroupZones>,
    /// The policy that a new group starts with.
    pub policy: ZonePolicy,
    /// The nodes that are about to be removed. Their votes no longer count towards a group's
    /// spread.
    pub vacating: BTreeSet<u64>,
}

/// A role that the manager gives a node in order to spread a group's voters.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum SpreadRole {
    /// The node becomes a voter.
    Voter,
    /// The voter becomes a learner that may be promoted again.
    Standby,
    /// The standby leaves the group. In the `meta` group, it becomes an ordinary learner.
    Released,
}

/// A change to the [`Zones`] of a cluster. Every command is idempotent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum ZoneCommand {
    /// Sets or clears a node's zone, and cancels an earlier [`ZoneCommand::Vacate`].
    Label {
        /// The node's ID.
        node: u64,
        /// The node's zone.
        zone: Option<Zone>,
    },
    /// Sets the policy of some groups. With [`GroupSelection::All`], the policy also applies to
    /// groups that are created later.
    Policy {
        /// The groups to change.
        groups: GroupSelection,
        /// The new policy.
        policy: ZonePolicy,
    },
    /// Records that a node is about to be removed.
    Vacate {
        /// The node's ID.
        node: u64,
        /// The node that has been added to the same groups as a replacement, if any.
        successor: Option<u64>,
    },
    /// Takes one step towards spreading a group's voters.
    Assign {
        /// The group's name.
        group: GroupName,
        /// The voters from which the step was planned. The command has no effect if they have
        /// changed, so that two nodes do not both add or demote a voter.
        voters: BTreeSet<u64>,
        /// The node whose role changes.
        node: u64,
        /// The node's new role.
        role: SpreadRole,
    },
}

impl Zones {
    /// Adds the settings of new groups, and drops the entries of deleted groups and departed nodes.
    fn follow(&mut self, state: &MetaState) {
        self.groups
            .retain(|name, _| state.groups.contains_key(name));
        for (name, record) in &state.groups {
            let group = self.add_group(name, record);
            group.standby.retain(|node| record.learners.contains(node));
        }
        let is_removed = |node: &u64| state.standing(*node) == Some(NodeStanding::Removed);
        self.nodes.retain(|node, _| !is_removed(node));
        self.vacating.retain(|node| !is_removed(node));
    }

    /// Returns the settings of a group, after adding them if the group is new.
    pub(super) fn add_group(&mut self, name: &GroupName, record: &GroupRecord) -> &mut GroupZones {
        self.groups
            .entry(name.clone())
            .or_insert_with(|| GroupZones {
                policy: self.policy.clone(),
                voters: record.voters.len(),
                standby: BTreeSet::new(),
            })
    }

    /// Records that the application has chosen the role of `node` in a group. `was_voter` is whether
    /// the node was a voter before. If the choice adds or removes a voter, the resulting number of
    /// voters becomes the desired number.
    pub(crate) fn placed(
        &mut self,
        name: &GroupName,
        record: &GroupRecord,
        node: u64,
        was_voter: bool,
    ) {
        let Some(group) = self.groups.get_mut(name) else {
            return;
        };
        let was_standby = group.standby.remove(&node);
        let is_voter = record.voters.contains(&node);
        let has_vote_changed = was_voter != is_voter;
        if was_standby || has_vote_changed {
            group.voters = record
                .voters
                .iter()
                .chain(&group.standby)
                .filter(|node| !self.vacating.contains(node))
                .count();
        }
    }

    fn vacate(&mut self, state: &MetaState, node: u64, successor: Option<u64>) {
        self.vacating.insert(node);
        // A node that was replaced, or that never finished joining, needs no substitute.
        if successor.is_none() && state.standing(node) != Some(NodeStanding::Joining) {
            return;
        }
        for (name, group) in &mut self.groups {
            let Some(record) = state.groups.get(name) else {
                continue;
            };
            if group.standby.contains(&node) {
                if let Some(successor) = successor
                    && record.learners.contains(&successor)
                {
                    group.standby.insert(successor);
                }
            } else if !record.voters.contains(&node) {
                continue;
            }
            // The vacating node is one of these voters or standbys, and no longer counts.
            group.voters = record.voters.len() + group.standby.len() - 1;
        }
    }
}

impl MetaState {
    /// Returns the zone of `node`, if it has one.
    pub fn zone(&self, node: u64) -> Option<&Zone> {
        self.zones.as_ref()?.nodes.get(&node)
    }

    /// Returns the zones in which the leader of `group` should run, most preferred first.
    pub fn leader_zones(&self, group: &GroupName) -> &[Zone] {
        match self.zone_settings(group) {
            Some(settings) => &settings.policy.leader_zones,
            None => &[],
        }
    }

    /// Returns the zone settings of `group`, if the cluster uses zones.
    pub(crate) fn zone_settings(&self, group: &GroupName) -> Option<&GroupZones> {
        self.zones.as_ref()?.groups.get(group)
    }

    /// Returns the zone settings of `group`, if its voters are spread across zones.
    pub(crate) fn spread_settings(&self, group: &GroupName) -> Option<&GroupZones> {
        self.zone_settings(group)
            .filter(|settings| settings.policy.spread)
    }

    /// Returns whether `node` is about to be removed. A pending removal is known only if the
    /// cluster records its operations, uses zones or has a replication factor.
    pub(crate) fn is_vacating(&self, node: u64) -> bool {
        if let Some(zones) = &self.zones
            && zones.vacating.contains(&node)
        {
            return true;
        }
        if let Some(replication) = &self.replication
            && replication.vacating.contains(&node)
        {
            return true;
        }
        self.operations.removes(node)
    }

    /// Brings the zone settings up to date after a change to the nodes or groups.
    pub(crate) fn update_zones(&mut self) {
        if let Some(mut zones) = self.zones.take() {
            zones.follow(self);
            self.zones = Some(zones);
        }
    }

    /// Applies a zone command. The caller must discard the state if the command is refused.
    pub(crate) fn apply_zones(&mut self, command: &ZoneCommand) -> Result<(), MetaRefusal> {
        let mut zones = self.zones.take().unwrap_or_default();
        zones.follow(self);
        match command {
            ZoneCommand::Label { node, zone } => {
                self.joining_or_member_mut(*node)?;
                zones.vacating.remove(node);
                match zone {
                    Some(zone) => zones.nodes.insert(*node, zone.clone()),
                    None => zones.nodes.remove(node),
                };
            }
            ZoneCommand::Policy { groups, policy } => {
                let count = policy.leader_zones.len();
                if count > LEADER_ZONES_MAX {
                    return Err(MetaRefusal::Invalid(format!(
                        "the policy has {count} leader zones; the limit is {LEADER_ZONES_MAX}"
                    )));
                }
                for name in self.selected(groups)? {
                    if let Some(group) = zones.groups.get_mut(&name) {
                        group.policy = policy.clone();
                    }
                }
                if *groups == GroupSelection::All {
                    zones.policy = policy.clone();
                }
            }
            ZoneCommand::Vacate { node, successor } => {
                self.entry_mut(*node)?;
                zones.vacate(self, *node, *successor);
            }
            ZoneCommand::Assign {
                group,
                voters,
                node,
                role,
            } => {
                let is_current = self
                    .groups
                    .get(group)
                    .is_some_and(|record| record.voters == *voters);
                if let Some(settings) = zones.groups.get_mut(group)
                    && is_current
                    && self.is_full_member(*node)
                    && !self.is_read_replica(*node)
                    && !zones.vacating.contains(node)
                {
                    self.assign(group, settings, *node, *role);
                }
            }
        }
        self.zones = Some(zones);
        Ok(())
    }

    fn assign(&mut self, name: &GroupName, group: &mut GroupZones, node: u64, role: SpreadRole) {
        let is_meta = self.is_meta_group(name);
        let Some(record) = self.groups.get_mut(name).filter(|record| record.founded) else {
            return;
        };
        match role {
            SpreadRole::Voter => record.place(node, Some(GroupRole::Voter)),
            SpreadRole::Standby if record.voters.contains(&node) && record.voters.len() > 1 => {
                record.place(node, Some(GroupRole::Learner));
                group.standby.insert(node);
            }
            SpreadRole::Released if group.standby.contains(&node) => {
                if is_meta {
                    record.place(node, Some(GroupRole::Learner));
                } else {
                    record.place(node, None);
                }
                group.standby.remove(&node);
            }
            SpreadRole::Standby | SpreadRole::Released => {}
        }
    }
}

/// The maximum length of a zone's name: 63 bytes, as for the value of a Kubernetes label.
pub(crate) const ZONE_BYTES_MAX: usize = 63;

/// The name of a zone, such as `eu-west-1a`.
///
/// A name has 1 to 63 ASCII letters, digits, `-`, `_` or `.`, and is case-sensitive. Create one
/// with [`str::parse`].
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Zone(String);

/// The error for an invalid zone name.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "{name:?} is not a valid zone name; use 1 to {ZONE_BYTES_MAX} ASCII letters, digits, '-', '_' \
     or '.'"
)]
#[non_exhaustive]
pub struct InvalidZone {
    /// The rejected name, truncated if it is much too long.
    pub name: String,
}

impl Zone {
    /// Returns the name as a string.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl TryFrom<String> for Zone {
    type Error = InvalidZone;

    fn try_from(name: String) -> Result<Self, InvalidZone> {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
        if (1..=ZONE_BYTES_MAX).contains(&name.len()) && name.bytes().all(is_allowed) {
            return Ok(Self(name));
        }
        Err(InvalidZone {
            name: name.chars().take(2 * ZONE_BYTES_MAX).collect(),
        })
    }
}

impl FromStr for Zone {
    type Err = InvalidZone;

    fn from_str(name: &str) -> Result<Self, InvalidZone> {
        name.to_owned().try_into()
    }
}

impl From<Zone> for String {
    fn from(zone: Zone) -> Self {
        zone.0
    }
}

impl fmt::Display for Zone {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}
