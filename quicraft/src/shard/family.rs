//! The named sets of shards that the application has declared.

use std::any::{TypeId, type_name};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use quicraft_manager::{GroupName, MetaState, ShardFamily};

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
    count: u32,
    state: StateType,
    constructor: Constructor,
}

impl Declaration {
    pub(crate) fn new<S: 'static>(name: &str, count: u32, constructor: Constructor) -> Self {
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

/// One named set of shards.
#[derive(Debug)]
pub(crate) struct Family {
    pub(crate) keys: ShardFamily,
    pub(crate) constructor: Constructor,
    pub(super) responder: Option<Responder>,
    /// The shards, in the order of their numbers.
    pub(crate) slots: Vec<Arc<Slot>>,
    state: StateType,
}

impl Family {
    fn new(declaration: &Declaration, responders: &[Responder]) -> Result<Self, Error> {
        let keys = ShardFamily::new(&declaration.name, declaration.count)?;
        Ok(Self {
            slots: keys.groups().map(Slot::new).map(Arc::new).collect(),
            keys,
            constructor: declaration.constructor.clone(),
            responder: responders
                .iter()
                .copied()
                .find(|responder| responder.state == declaration.state.id),
            state: declaration.state,
        })
    }

    pub(crate) fn slot(&self, name: &GroupName) -> Option<&Arc<Slot>> {
        let slot = self.slots.get(name.shard()? as usize)?;
        debug_assert_eq!(
            slot.name.shard(),
            name.shard(),
            "the slots are out of order"
        );
        Some(slot)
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
            name: self.keys.name().to_owned(),
            declared: self.state.name,
            requested: type_name::<S>(),
        })
    }

    /// Checks that the cluster has either none of these shards, or as many as this node declares.
    ///
    /// The last shard is always created first, so its number gives the count even while the others
    /// are still being created.
    pub(crate) fn check_count(&self, cluster: &MetaState) -> Result<(), Error> {
        let Ok(upper_bound) = GroupName::parse(&format!("{}/{}", self.keys.name(), u32::MAX))
        else {
            return Ok(());
        };
        let last = cluster.groups.range(..=upper_bound).next_back();
        self.check_last(last.map(|(name, _)| name))
    }

    /// Checks the count against `last`, which is the cluster's last group, in name order, that does
    /// not sort after this set of shards.
    fn check_last(&self, last: Option<&GroupName>) -> Result<(), Error> {
        let name = self.keys.name();
        let last_number = last
            .filter(|group| group.family() == name)
            .and_then(GroupName::shard);
        let Some(last_number) = last_number else {
            return Ok(());
        };

        let declared = self.keys.shards();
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
            let name = family.keys.name().to_owned();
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

    /// Returns the name and the size of each set of shards.
    pub(super) fn keys(&self) -> impl Iterator<Item = &ShardFamily> {
        self.0.values().map(|family| &family.keys)
    }

    pub(crate) fn slots(&self) -> impl Iterator<Item = &Arc<Slot>> {
        self.0.values().flat_map(|family| &family.slots)
    }

    /// Returns the running replicas whose states are of the given kind.
    pub(crate) fn running(&self, kind: Kind) -> Vec<Arc<Replica>> {
        self.0
            .values()
            .filter(|family| family.constructor.kind == kind)
            .flat_map(|family| &family.slots)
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

    /// For each shard that `cluster` has and this node does not declare, returns the name of its
    /// set.
    pub(crate) fn undeclared<'a>(
        &'a self,
        cluster: &'a MetaState,
    ) -> impl Iterator<Item = &'a str> {
        cluster
            .groups
            .keys()
            .filter(|&name| cluster.meta.as_ref() != Some(name))
            .map(GroupName::family)
            .filter(|name| !self.declares(name))
    }
}
