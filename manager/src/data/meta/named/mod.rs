//! The part of the cluster state that describes named shards, and the commands that change it.
//!
//! Protocol rule M27: a named shard is an ordinary group such as `tenants/17`. Its number is never reused,
//! and determines its group ID. The name that the application has chosen is stored only here, so it
//! appears in no path, metric or log, and nothing that refers to a group can reach a later shard with the
//! same name.
//!
//! A new shard is first *pending*: its members run it, but it has no name and is not among
//! [`MetaState::groups`]. It has no clients either, so it can be dropped at any time, and the status,
//! backups and membership changes need not know of it. Its creator publishes it once it can commit.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{GroupRecord, MetaRefusal, MetaState, NewGroup};
use crate::GroupName;

/// The maximum length of a shard's name in bytes. Any e-mail address fits.
pub const NAME_BYTES_MAX: usize = 255;

/// The maximum number of named shards in a cluster, which is also that of the groups in a family.
pub const NAMED_SHARDS_MAX: usize = 1 << 16;

/// The first protocol version with [`NamedCommand`].
pub(crate) const NAMED_SINCE: u16 = 10;

/// The difference between a named shard's group ID and its number. It is far above the IDs that other
/// groups are assigned, and keeps the IDs exact in JSON.
const ID_OFFSET: u64 = 7_000_000_000;

/// Returns the group ID of the named shard with this `number`.
pub(crate) const fn named_id(number: u32) -> u64 {
    ID_OFFSET + number as u64
}

/// Returns the number of the named shard that would have the group ID `id`.
pub(crate) fn named_number(id: u64) -> Option<u32> {
    u32::try_from(id.checked_sub(ID_OFFSET)?).ok()
}

/// Checks that a shard may be called `name`.
pub(crate) fn check_name(name: &str) -> Result<(), MetaRefusal> {
    let problem = if name.is_empty() {
        "is empty".to_owned()
    } else if name.len() > NAME_BYTES_MAX {
        format!("has {} bytes", name.len())
    } else if name.chars().any(char::is_control) {
        "has a control character".to_owned()
    } else {
        return Ok(());
    };
    Err(MetaRefusal::Invalid(format!(
        "the shard's name {problem}; use 1 to {NAME_BYTES_MAX} bytes without control characters"
    )))
}

/// The named shards of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Stored", into = "Stored")]
pub struct NamedState {
    /// The number of the latest shard. The numbers start at 1, and are shared by all sets. A lower
    /// number that is neither published nor pending belongs to a deleted shard.
    last_number: u32,
    /// The number of each published shard, by set and name. No set is empty.
    sets: BTreeMap<String, BTreeMap<String, u32>>,
    /// The name of each published shard, by number.
    names: BTreeMap<u32, String>,
    pending: BTreeMap<u32, PendingShard>,
}

/// The serialized form of [`NamedState`], without the names by number.
#[derive(Serialize, Deserialize)]
#[serde(rename = "NamedState")]
struct Stored {
    last_number: u32,
    sets: BTreeMap<String, BTreeMap<String, u32>>,
    pending: BTreeMap<u32, PendingShard>,
}

impl From<NamedState> for Stored {
    fn from(state: NamedState) -> Self {
        Self {
            last_number: state.last_number,
            sets: state.sets,
            pending: state.pending,
        }
    }
}

impl From<Stored> for NamedState {
    fn from(stored: Stored) -> Self {
        let shards = stored.sets.values().flatten();
        Self {
            last_number: stored.last_number,
            names: shards
                .map(|(name, &number)| (number, name.clone()))
                .collect(),
            sets: stored.sets,
            pending: stored.pending,
        }
    }
}

/// A shard that is being created.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PendingShard {
    pub(crate) group: GroupName,
    pub(crate) record: GroupRecord,
    pub(crate) attempt: Attempt,
}

/// Identifies one attempt to create a shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attempt {
    /// The node that waits for the shard, and will publish it.
    pub(crate) creator: u64,
    /// A random number.
    pub(crate) token: u64,
}

/// A step in the creation of a named shard. Every command is idempotent.
///
/// Only the creator's own `Publish` gives a shard its name. A `Begin` that arrives late therefore
/// cannot bring a deleted name back, and merely leaves a pending shard that is abandoned.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum NamedCommand {
    /// Adds a pending shard. Has no effect if the members were chosen from outdated nodes.
    Begin {
        /// The shard's members. Its name is that of the set.
        group: NewGroup,
        /// The attempt by which the creator recognises the shard.
        attempt: Attempt,
    },
    /// Records that a pending shard has committed an entry.
    Founded {
        /// The shard's number.
        number: u32,
    },
    /// Gives a bootstrapped shard its name, or deletes the shard if the name is taken.
    Publish {
        /// The shard's number.
        number: u32,
        /// The name.
        name: String,
    },
    /// Deletes a shard if it is still pending.
    Abandon {
        /// The shard's number.
        number: u32,
    },
}

impl NamedState {
    /// Returns whether the cluster has ever had a named shard.
    pub(crate) const fn is_used(&self) -> bool {
        self.last_number > 0
    }

    pub(crate) const fn last_number(&self) -> u32 {
        self.last_number
    }

    pub(crate) const fn pending(&self) -> &BTreeMap<u32, PendingShard> {
        &self.pending
    }

    /// Returns the number of the pending shard of `attempt`.
    pub(crate) fn number_of(&self, attempt: Attempt) -> Option<u32> {
        let mut pending = self.pending.iter();
        let (&number, _) = pending.find(|(_, shard)| shard.attempt == attempt)?;
        Some(number)
    }

    /// Returns the lowest number that a shard can have if it is published later.
    pub fn lowest_publishable(&self) -> u32 {
        let first_pending = self.pending.keys().next().copied();
        first_pending.unwrap_or_else(|| self.last_number.saturating_add(1))
    }

    /// Returns the number of published shards.
    pub fn count(&self) -> usize {
        self.names.len()
    }

    /// Returns the number of shards that have been deleted or abandoned. It never falls.
    pub fn deletions(&self) -> u64 {
        let existing = self.names.len() + self.pending.len();
        u64::from(self.last_number).saturating_sub(existing as u64)
    }

    /// Returns whether `set` has a published or a pending shard.
    pub fn has_set(&self, set: &str) -> bool {
        let mut pending = self.pending.values();
        self.sets.contains_key(set) || pending.any(|shard| shard.group.family() == set)
    }

    /// Returns the name of the shard with this `number`, if it is published.
    pub fn name(&self, number: u32) -> Option<&str> {
        self.names.get(&number).map(String::as_str)
    }

    /// Returns the name and the number of each shard in `set`, in the order of the names.
    fn numbers(&self, set: &str) -> impl Iterator<Item = (&str, u32)> + use<'_> {
        let shards = self.sets.get(set).into_iter().flatten();
        shards.map(|(name, &number)| (name.as_str(), number))
    }

    /// Returns whether the shard with this `number` has been deleted or abandoned.
    pub fn is_deleted(&self, number: u32) -> bool {
        (1..=self.last_number).contains(&number)
            && !self.names.contains_key(&number)
            && !self.pending.contains_key(&number)
    }

    /// Returns the numbers of the deleted shards that are higher than `after`.
    pub(crate) fn deleted_after(&self, after: u32) -> impl Iterator<Item = u32> {
        let numbers = (after..self.last_number).map(|previous| previous + 1);
        numbers.filter(|&number| self.is_deleted(number))
    }

    /// Returns whether the group ID `id` is reserved for a named shard.
    pub(crate) fn reserves(&self, id: u64) -> bool {
        self.is_used() && named_number(id).is_some()
    }

    /// Returns whether the group ID `id` belongs to a published shard.
    pub(crate) fn is_published(&self, id: u64) -> bool {
        named_number(id).is_some_and(|number| self.names.contains_key(&number))
    }

    /// Abandons all pending shards.
    pub(crate) fn abandon_all(&mut self) {
        self.pending.clear();
    }

    /// Frees the name of the published shard `group`. Returns `false` for any other group.
    pub(super) fn unpublish(&mut self, group: &GroupName, id: u64) -> bool {
        let Some(name) = named_number(id).and_then(|number| self.names.remove(&number)) else {
            return false;
        };
        if let Some(set) = self.sets.get_mut(group.family()) {
            set.remove(&name);
            if set.is_empty() {
                self.sets.remove(group.family());
            }
        }
        true
    }
}

/// These methods are for the `quicraft` crate and the operator's tools, and are not a stable API.
#[doc(hidden)]
impl MetaState {
    /// Returns the group of the shard that is called `name` in `set`.
    pub fn named_shard(&self, set: &str, name: &str) -> Option<GroupName> {
        let &number = self.named.sets.get(set)?.get(name)?;
        Some(GroupName::of_shard(set, number))
    }

    /// Returns the name of `group`, if it is a named shard.
    pub fn shard_name(&self, group: &GroupName) -> Option<&str> {
        let number = group.shard()?;
        let name = self.named.name(number)?;
        let is_in_set = self.named.sets.get(group.family())?.get(name) == Some(&number);
        is_in_set.then_some(name)
    }

    /// Returns the name and the group of each shard in `set`, in the order of the names.
    pub fn named_shards<'a>(&'a self, set: &'a str) -> impl Iterator<Item = (&'a str, GroupName)> {
        let shards = self.named.numbers(set);
        shards.map(|(name, number)| (name, GroupName::of_shard(set, number)))
    }

    /// Returns the groups of the named shards whose number is at least `first`.
    pub fn named_from(&self, first: u32) -> impl Iterator<Item = (&GroupName, &GroupRecord)> {
        self.named.sets.keys().flat_map(move |set| {
            self.groups
                .range(GroupName::of_shard(set, first)..=GroupName::of_shard(set, u32::MAX))
        })
    }

    /// Returns whether `family` has groups that are not named shards.
    pub fn has_numbered(&self, family: &str) -> bool {
        let Ok(first) = GroupName::single(family) else {
            return false;
        };
        let next = self.groups.range(first..).next();
        next.is_some_and(|(name, _)| name.family() == family) && !self.named.has_set(family)
    }
}

impl MetaState {
    /// Returns whether the group with the ID `id` has been deleted.
    pub(crate) fn is_deleted(&self, id: u64) -> bool {
        self.retired.contains(&id)
            || named_number(id).is_some_and(|number| self.named.is_deleted(number))
    }

    /// Returns whether the group ID `id` is that of a named shard that is not published. Nodes may
    /// run such a group for a moment, but it has no clients.
    pub(crate) fn is_unpublished(&self, id: u64) -> bool {
        self.named.reserves(id) && !self.named.is_published(id)
    }

    /// Works like [`is_unpublished`](Self::is_unpublished) for a group in a set of named shards.
    pub(crate) fn is_unpublished_name(&self, group: &GroupName) -> bool {
        let is_issued = |number| (1..=self.named.last_number).contains(&number);
        group.shard().is_some_and(is_issued) && !self.groups.contains_key(group)
    }

    /// Deletes the named shards whose group IDs are not in `ids`.
    pub(crate) fn retain_named(&mut self, ids: &BTreeSet<u64>) {
        let is_kept = |id| !self.named.is_published(id) || ids.contains(&id);
        let groups = self.groups.iter();
        let dropped = groups.filter(|(_, record)| !is_kept(record.id));
        self.remove_groups(dropped.map(|(name, _)| name.clone()).collect());
    }

    /// Applies a command. A refused command changes nothing.
    pub(super) fn apply_named(&mut self, command: &NamedCommand) -> Result<(), MetaRefusal> {
        match command {
            NamedCommand::Begin { group, attempt } => self.begin_shard(group, *attempt)?,
            NamedCommand::Founded { number } => {
                if let Some(shard) = self.named.pending.get_mut(number) {
                    shard.record.founded = true;
                }
            }
            NamedCommand::Publish { number, name } => self.publish_shard(*number, name)?,
            NamedCommand::Abandon { number } => {
                self.named.pending.remove(number);
            }
        }
        Ok(())
    }

    fn begin_shard(&mut self, new: &NewGroup, attempt: Attempt) -> Result<(), MetaRefusal> {
        let set = new.name.family();
        self.check_room(set)?;
        let is_current = new.voters.contains(&new.founder)
            && new.voters.iter().all(|&node| self.joins_new_groups(node))
            && new.learners == self.learners_of_new_groups()
            && !self.omits_member(new);
        if !is_current || self.named.number_of(attempt).is_some() {
            return Ok(());
        }

        self.named.last_number += 1;
        let number = self.named.last_number;
        let shard = PendingShard {
            group: GroupName::of_shard(set, number),
            record: GroupRecord {
                id: named_id(number),
                voters: new.voters.clone(),
                learners: new.learners.clone(),
                founder: new.founder,
                founded: false,
            },
            attempt,
        };
        self.named.pending.insert(number, shard);
        Ok(())
    }

    /// Checks that `set` can have a further named shard.
    fn check_room(&self, set: &str) -> Result<(), MetaRefusal> {
        let named = &self.named;
        let has_foreign_id = || {
            let ids = self.groups.values().map(|group| &group.id);
            ids.chain(&self.retired)
                .any(|&id| named_number(id).is_some())
        };
        let reason = if self.has_numbered(set) {
            format!("the cluster has numbered shards called {set:?}; choose another name")
        } else if named.names.len() + named.pending.len() >= NAMED_SHARDS_MAX {
            format!("the cluster has reached its limit of {NAMED_SHARDS_MAX}; delete some")
        } else if named.last_number == u32::MAX {
            format!("the cluster has used up its {} numbers", u32::MAX)
        } else if !named.is_used() && has_foreign_id() {
            "other groups have the IDs that named shards need".to_owned()
        } else {
            return Ok(());
        };
        Err(MetaRefusal::Invalid(format!(
            "cannot create a named shard, because {reason}"
        )))
    }

    fn publish_shard(&mut self, number: u32, name: &str) -> Result<(), MetaRefusal> {
        check_name(name)?;
        let Some(PendingShard { group, record, .. }) = self.named.pending.remove(&number) else {
            return Ok(());
        };
        let set = group.family();
        if !record.founded || self.named_shard(set, name).is_some() {
            return Ok(());
        }

        let names = self.named.sets.entry(set.to_owned()).or_default();
        names.insert(name.to_owned(), number);
        self.named.names.insert(number, name.to_owned());
        if let Some(zones) = &mut self.zones {
            zones.add_group(&group, &record);
        }
        self.groups.insert(group, record);
        Ok(())
    }
}

#[cfg(test)]
mod tests;
