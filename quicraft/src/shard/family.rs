//! The sets of shards that the application has declared, and the slots of their shards.

use std::any::{TypeId, type_name};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::iter::successors;
use std::ops::Bound;
use std::sync::{Arc, Mutex};

use quicraft_manager::{GroupName, MetaState, ShardFamily};
use quicraft_transport::internal::lock;

use super::application::{Constructor, Kind};
use super::queries::Responder;
use super::slot::{Replica, Slot};
use crate::Error;
use crate::error::Problem;

/// The type of an application's state machine.
#[derive(Clone, Copy)]
struct StateType {
    id: TypeId,
    name: &'static str,
}

/// The operator's tools show this as part of a node's settings.
impl fmt::Debug for StateType {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("").field(&self.id).field(&self.name).finish()
    }
}

/// The arguments of [`NodeBuilder::shards`](crate::NodeBuilder::shards).
#[derive(Clone, Debug)]
pub(crate) struct Declaration {
    name: String,
    /// The number of shards, or `None` for named shards.
    count: Option<u32>,
    state: StateType,
    constructor: Constructor,
}

impl Declaration {
    pub(crate) fn new<S: 'static>(
        name: &str,
        count: Option<u32>,
        constructor: Constructor,
    ) -> Self {
        Self {
            name: name.to_owned(),
            count,
            state: StateType {
                id: TypeId::of::<S>(),
                name: type_name::<S>(),
            },
            constructor,
        }
    }
}

/// One set of shards.
#[derive(Debug)]
pub(crate) struct Family {
    pub(crate) name: String,
    /// The mapping of keys to shards, or `None` if the shards are named.
    keys: Option<Arc<ShardFamily>>,
    pub(crate) constructor: Constructor,
    pub(super) responder: Option<Responder>,
    /// The numbered shards, in the order of their numbers.
    pub(super) numbered: Vec<Arc<Slot>>,
    /// The named shards that have a replica or have had a handle on this node, by number.
    named: Mutex<BTreeMap<u32, Arc<Slot>>>,
    state: StateType,
}

impl Family {
    fn new(declaration: &Declaration, responders: &[Responder]) -> Result<Self, Error> {
        // A family of any size validates the name.
        let keys = ShardFamily::new(&declaration.name, declaration.count.unwrap_or(1))?;
        let keys = declaration.count.map(|_| Arc::new(keys));
        let groups = keys.iter().flat_map(|keys| keys.groups());
        Ok(Self {
            name: declaration.name.clone(),
            numbered: groups.map(Slot::new).map(Arc::new).collect(),
            named: Mutex::default(),
            keys,
            constructor: declaration.constructor.clone(),
            responder: responders
                .iter()
                .copied()
                .find(|responder| responder.state == declaration.state.id),
            state: declaration.state,
        })
    }

    pub(crate) const fn is_named(&self) -> bool {
        self.keys.is_none()
    }

    /// Returns the mapping of keys to shards, which named shards do not have.
    pub(crate) fn keys(&self) -> Result<&Arc<ShardFamily>, Error> {
        self.keys.as_ref().ok_or_else(|| self.other_kind())
    }

    /// Returns the error for a call that is meant for the other kind of shards.
    pub(crate) fn other_kind(&self) -> Error {
        let name = self.name.clone();
        if self.is_named() {
            Problem::NotNumbered { name }.into()
        } else {
            Problem::NotNamed { name }.into()
        }
    }

    /// Returns the groups of the numbered shards.
    pub(crate) fn numbered_groups(&self) -> impl Iterator<Item = GroupName> {
        self.numbered.iter().map(|slot| slot.name.clone())
    }

    pub(crate) fn slot(&self, name: &GroupName) -> Option<Arc<Slot>> {
        let number = name.shard()?;
        if self.is_named() {
            return lock(&self.named).get(&number).cloned();
        }
        self.numbered.get(number as usize).cloned()
    }

    fn slots(&self) -> Vec<Arc<Slot>> {
        let named = lock(&self.named);
        self.numbered
            .iter()
            .chain(named.values())
            .cloned()
            .collect()
    }

    /// Returns the slot of the named shard `group`, after adding one if necessary.
    pub(super) fn slot_or_new(&self, group: &GroupName) -> Arc<Slot> {
        debug_assert!(self.is_named(), "{group} is a numbered shard");
        let mut named = lock(&self.named);
        let slot = named
            .entry(group.shard().unwrap_or_default())
            .or_insert_with(|| Arc::new(Slot::new(group.clone())));
        Arc::clone(slot)
    }

    pub(super) fn remove_slot(&self, group: &GroupName) {
        lock(&self.named).remove(&group.shard().unwrap_or_default());
    }

    /// Returns the slots of the named shards that `cluster` has deleted.
    pub(super) fn deleted_slots(&self, cluster: &MetaState) -> Vec<Arc<Slot>> {
        lock(&self.named)
            .iter()
            .filter(|&(&number, _)| cluster.named.is_deleted(number))
            .map(|(_, slot)| Arc::clone(slot))
            .collect()
    }

    /// Checks that `group` is not a named shard that `cluster` has deleted.
    pub(super) fn check_not_deleted(
        &self,
        cluster: &MetaState,
        group: &GroupName,
    ) -> Result<(), Error> {
        let is_deleted = |number| cluster.named.is_deleted(number);
        if self.is_named() && group.shard().is_some_and(is_deleted) {
            let shard = group.clone();
            return Err(Problem::ShardDeleted { shard }.into());
        }
        Ok(())
    }

    /// Checks that the shards were declared with the state machine `S`.
    pub(crate) fn check_type<S: 'static>(&self) -> Result<(), Error> {
        if self.state.id != TypeId::of::<S>() {
            return Err(self.other_type::<S>());
        }
        Ok(())
    }

    pub(crate) fn other_type<S>(&self) -> Error {
        Error::from(Problem::OtherType {
            name: self.name.clone(),
            declared: self.state.name,
            requested: type_name::<S>(),
        })
    }

    /// Checks that the cluster has either none of these shards, or the kind and the number that this node
    /// declares.
    ///
    /// The last shard is always created first, so its number gives the count even while the others
    /// are still being created.
    pub(crate) fn check_count(&self, cluster: &MetaState) -> Result<(), Error> {
        let is_other_kind = if self.is_named() {
            cluster.has_numbered(&self.name)
        } else {
            cluster.named.has_set(&self.name)
        };
        if is_other_kind {
            let name = self.name.clone();
            return Err(Problem::OtherKind { name }.into());
        }

        let Some(upper_bound) = last_group(&self.name) else {
            return Ok(());
        };
        let last = cluster.groups.range(..=upper_bound).next_back();
        self.check_last(last.map(|(name, _)| name))
    }

    /// Checks the count against `last`, which is the cluster's last group, in name order, that does
    /// not sort after this set of shards.
    fn check_last(&self, last: Option<&GroupName>) -> Result<(), Error> {
        let Some(keys) = &self.keys else {
            return Ok(());
        };
        let name = keys.name();
        let last_number = last
            .filter(|group| group.family() == name)
            .and_then(GroupName::shard);
        let Some(last_number) = last_number else {
            return Ok(());
        };

        let declared = keys.shards();
        let actual = last_number.saturating_add(1);
        if actual != declared {
            return Err(Error::from(Problem::OtherCount {
                name: name.to_owned(),
                declared,
                actual,
            }));
        }
        Ok(())
    }
}

/// All shards that the application has declared.
#[derive(Debug)]
pub(crate) struct Families(BTreeMap<String, Arc<Family>>);

impl Families {
    pub(crate) fn new(
        declarations: &[Declaration],
        responders: &[Responder],
    ) -> Result<Self, Error> {
        let mut families = BTreeMap::new();
        for declaration in declarations {
            let family = Family::new(declaration, responders)?;
            let name = family.name.clone();
            let is_reserved = name == GroupName::meta().family();
            if is_reserved || families.contains_key(&name) {
                return Err(Problem::NameTaken { name }.into());
            }
            families.insert(name, Arc::new(family));
        }
        Ok(Self(families))
    }

    pub(crate) fn get(&self, name: &str) -> Result<&Arc<Family>, Error> {
        self.0.get(name).ok_or_else(|| {
            Error::from(Problem::Undeclared {
                name: name.to_owned(),
            })
        })
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Family> {
        self.0.values().map(|family| &**family)
    }

    pub(crate) fn slots(&self) -> impl Iterator<Item = Arc<Slot>> {
        self.iter().flat_map(Family::slots)
    }

    /// Returns the running replicas whose states are of the given kind.
    pub(crate) fn running(&self, kind: Kind) -> Vec<Arc<Replica>> {
        self.0
            .values()
            .filter(|family| family.constructor.kind == kind)
            .flat_map(|family| family.slots())
            .filter_map(|slot| slot.running())
            .collect()
    }

    /// Returns whether any state has files.
    pub(super) fn has_files(&self) -> bool {
        self.0
            .values()
            .any(|family| family.constructor.kind != Kind::InMemory)
    }

    /// Checks [the count](Family::check_count) of every set of shards.
    pub(super) fn check_counts(&self, cluster: &MetaState) -> Result<(), Error> {
        for family in self.0.values() {
            family.check_count(cluster)?;
        }
        Ok(())
    }

    /// Works like [`check_counts`](Self::check_counts) for a cluster that has the groups `names`.
    pub(crate) fn check_names(&self, names: &BTreeSet<GroupName>) -> Result<(), Error> {
        for (family_name, family) in &self.0 {
            let last = names.iter().rfind(|name| name.family() == family_name);
            family.check_last(last)?;
        }
        Ok(())
    }

    pub(crate) fn declares(&self, name: &str) -> bool {
        self.0.contains_key(name)
    }

    /// Returns the sets of shards that `cluster` has and this node does not declare.
    pub(crate) fn undeclared<'a>(
        &'a self,
        cluster: &'a MetaState,
    ) -> impl Iterator<Item = &'a str> {
        // Visit only the first group of each set, because this runs after every change to the cluster.
        let next_set = |group: &&GroupName| {
            let after = (
                Bound::Excluded(last_group(group.family())?),
                Bound::Unbounded,
            );
            cluster.groups.range(after).map(|(name, _)| name).next()
        };
        successors(cluster.groups.keys().next(), next_set)
            .filter(|&name| cluster.meta.as_ref() != Some(name))
            .map(GroupName::family)
            .filter(|name| !self.declares(name))
    }
}

/// Returns the name that sorts last among those that a group of `family` can have.
fn last_group(family: &str) -> Option<GroupName> {
    GroupName::parse(&format!("{family}/{}", u32::MAX)).ok()
}
