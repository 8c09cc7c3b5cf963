//! The named sets of shards that the application has declared.

use std::any::{TypeId, type_name};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quicraft_manager::{GroupName, MetaState, ShardFamily};

use super::application::{Constructor, Kind};
use super::queries::Responder;
use super::slot::{Replica, Slot};
use crate::Error;
use crate::error::Problem;

/// The arguments of [`NodeBuilder::shards`](crate::NodeBuilder::shards).
#[derive(Clone, Debug)]
pub(crate) struct Declaration {
    name: String,
    count: u32,
    state: (TypeId, &'static str),
    constructor: Constructor,
}

impl Declaration {
    pub(crate) fn new<S: 'static>(name: &str, count: u32, constructor: Constructor) -> Self {
        Self {
            name: name.to_owned(),
            count,
            state: (TypeId::of::<S>(), type_name::<S>()),
            constructor,
        }
    }
}

#[derive(Debug)]
pub(crate) struct Family {
    pub(crate) keys: ShardFamily,
    pub(crate) constructor: Constructor,
    pub(super) responder: Option<Responder>,
    /// The shards, in the order of their numbers.
    pub(crate) slots: Vec<Arc<Slot>>,
    state: (TypeId, &'static str),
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
                .find(|it| it.state == declaration.state.0),
            state: declaration.state,
        })
    }

    pub(crate) fn slot(&self, name: &GroupName) -> Option<&Arc<Slot>> {
        self.slots.get(name.shard()? as usize)
    }

    /// Checks that the shards were declared with the state machine `S`.
    pub(crate) fn check_type<S: 'static>(&self) -> Result<(), Error> {
        match self.state.0 == TypeId::of::<S>() {
            true => Ok(()),
            false => Err(self.other_type::<S>()),
        }
    }

    pub(crate) fn other_type<S>(&self) -> Error {
        Error::from(Problem::OtherType {
            name: self.keys.name().to_owned(),
            declared: self.state.1,
            requested: type_name::<S>(),
        })
    }

    /// Checks that the cluster has either none of these shards, or as many as this node declares.
    ///
    /// The last shard is always created first, so its number gives the count even while the others
    /// are still being created.
    pub(crate) fn check_count(&self, cluster: &MetaState) -> Result<(), Error> {
        let beyond = GroupName::parse(&format!("{}/{}", self.keys.name(), u32::MAX));
        let last = beyond
            .ok()
            .and_then(|it| cluster.groups.range(..=it).next_back());
        self.check_last(last.map(|it| it.0))
    }

    /// Checks the count, given the last of the groups whose names do not sort after these shards.
    fn check_last(&self, last: Option<&GroupName>) -> Result<(), Error> {
        let (name, declared) = (self.keys.name(), self.keys.shards());
        let last = last
            .filter(|it| it.family() == name)
            .and_then(GroupName::shard);
        match last.map(|last| last.saturating_add(1)) {
            Some(actual) if actual != declared => Err(Error::from(Problem::OtherCount {
                name: name.to_owned(),
                declared,
                actual,
            })),
            _ => Ok(()),
        }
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
            if is_reserved || families.insert(name.clone(), Arc::new(family)).is_some() {
                return Err(Problem::NameTaken { name }.into());
            }
        }
        Ok(Self(families))
    }

    pub(crate) fn get(&self, name: &str) -> Result<&Arc<Family>, Error> {
        let undeclared = || Problem::Undeclared {
            name: name.to_owned(),
        };
        Ok(self.0.get(name).ok_or_else(undeclared)?)
    }

    pub(crate) fn slots(&self) -> impl Iterator<Item = &Arc<Slot>> {
        self.0.values().flat_map(|family| &family.slots)
    }

    /// Returns the running replicas whose states are of the given kind.
    pub(crate) fn running(&self, kind: Kind) -> Vec<Arc<Replica>> {
        let families = self.0.values().filter(|it| it.constructor.kind == kind);
        let slots = families.flat_map(|family| &family.slots);
        slots.filter_map(|slot| slot.running()).collect()
    }

    /// Returns whether any state has files.
    pub(super) fn has_files(&self) -> bool {
        let mut families = self.0.values();
        families.any(|family| family.constructor.kind != Kind::InMemory)
    }

    /// Checks [the count](Family::check_count) of every set of shards.
    pub(super) fn check_counts(&self, cluster: &MetaState) -> Result<(), Error> {
        self.0.values().try_for_each(|it| it.check_count(cluster))
    }

    /// Works like [`check_counts`](Self::check_counts) for a cluster that has the groups `names`.
    pub(crate) fn check_names(&self, names: &BTreeSet<GroupName>) -> Result<(), Error> {
        let last_of = |set: &str| names.iter().rfind(|it| it.family() == set);
        self.0
            .iter()
            .try_for_each(|(set, it)| it.check_last(last_of(set)))
    }

    pub(crate) fn declares(&self, name: &str) -> bool {
        self.0.contains_key(name)
    }

    /// Returns the name of the set of each shard that `cluster` has, but this node does not declare.
    pub(crate) fn undeclared<'a>(
        &'a self,
        cluster: &'a MetaState,
    ) -> impl Iterator<Item = &'a str> {
        let shards = cluster.groups.keys();
        let shards = shards.filter(|&name| cluster.meta.as_ref() != Some(name));
        let names = shards.map(GroupName::family);
        names.filter(|name| !self.declares(name))
    }
}
