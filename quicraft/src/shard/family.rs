//! A named set of shards that the application has declared.

use std::any::{TypeId, type_name};
use std::sync::Arc;

use quicraft_manager::{GroupName, MetaState, ShardFamily};

use super::application::Constructor;
use super::slot::Slot;
use crate::error::Problem;
use crate::{Error, StreamingStateMachine};

/// The arguments of [`NodeBuilder::shards`](crate::NodeBuilder::shards).
#[derive(Clone, Debug)]
pub(crate) struct Declaration {
    name: String,
    count: u32,
    state: (TypeId, &'static str),
    constructor: Constructor,
}

impl Declaration {
    pub(crate) fn new<S: StreamingStateMachine>(name: &str, count: u32) -> Self {
        Self {
            name: name.to_owned(),
            count,
            state: (TypeId::of::<S>(), type_name::<S>()),
            constructor: Constructor::of::<S>(),
        }
    }
}

#[derive(Debug)]
pub(crate) struct Family {
    pub(crate) keys: ShardFamily,
    pub(crate) constructor: Constructor,
    /// The shards, in the order of their numbers.
    pub(crate) slots: Vec<Arc<Slot>>,
    state: (TypeId, &'static str),
}

impl Family {
    pub(crate) fn new(declaration: &Declaration) -> Result<Self, Error> {
        let keys = ShardFamily::new(&declaration.name, declaration.count)?;
        Ok(Self {
            slots: keys.groups().map(Slot::new).map(Arc::new).collect(),
            keys,
            constructor: declaration.constructor,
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
        let (name, declared) = (self.keys.name(), self.keys.shards());
        let beyond = GroupName::parse(&format!("{name}/{}", u32::MAX));
        let last = beyond.ok().and_then(|beyond| {
            let (last, _) = cluster.groups.range(..=beyond).next_back()?;
            last.shard().filter(|_| last.family() == name)
        });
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
