//! The ledger as a state in memory.

use std::ops::RangeInclusive;
use std::time::SystemTime;

use quicraft::{Context, Queryable, StateMachine};
use serde::{Deserialize, Serialize};

use super::data::{Command, Ledger, Query, Response};
use crate::kv::Version;

/// A ledger in memory, on a node that runs release 2 if `IS_NEW` is set.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct InMemory<const IS_NEW: bool>(Ledger);

impl<const IS_NEW: bool> AsRef<Ledger> for InMemory<IS_NEW> {
    fn as_ref(&self) -> &Ledger {
        &self.0
    }
}

impl<const IS_NEW: bool> From<Ledger> for InMemory<IS_NEW> {
    fn from(ledger: Ledger) -> Self {
        Self(ledger)
    }
}

impl<const IS_NEW: bool> StateMachine for InMemory<IS_NEW> {
    type Command = Command;
    type Response = Response;

    fn observe(&mut self, context: &Context) {
        self.0.observe(context);
    }

    fn upgrade_with_context(&mut self, releases: RangeInclusive<u64>, context: &Context) {
        self.0.upgrade(releases, context);
    }

    fn apply_with_context(&mut self, command: Command, context: &Context) -> Response {
        let version = if IS_NEW { Version::Two } else { Version::One };
        self.0.apply(command, context, version)
    }

    fn next_timer(&self) -> Option<SystemTime> {
        self.0.next_timer()
    }

    fn on_timer(&mut self, context: &Context) {
        self.0.on_timer(context);
    }
}

impl<const IS_NEW: bool> Queryable for InMemory<IS_NEW> {
    type Query = Query;
    type Output = Option<u64>;

    fn query(&self, query: &Query) -> Option<u64> {
        self.0.query(*query)
    }

    fn has_answer(&self, query: &Query) -> bool {
        self.0.query(*query).is_some()
    }

    fn is_quick(_: &Query) -> bool {
        IS_NEW
    }
}
