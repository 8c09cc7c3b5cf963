//! The registers as an application of the `quicraft` crate would write them, in two releases.

use std::ops::RangeInclusive;

use quicraft::{Context, Queryable, StateMachine};
use serde::{Deserialize, Serialize};

use super::command::{KvCommand, Order};
use super::registers::{Content, Decoded};
use super::release::Version;
use super::response::{KvResponse, hashed};

/// Text that makes a snapshot span several datagrams.
#[derive(Debug, Serialize, Deserialize)]
struct Padding(String);

impl Default for Padding {
    fn default() -> Self {
        Self(" ".repeat(8 << 10))
    }
}

/// The registers of one shard in release 1.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct ApiRegisters {
    padding: Padding,
    /// The replicated data.
    pub content: Content,
}

/// Applies a command, and mixes `salt` into the digest that the checker compares.
pub(super) fn apply(content: &mut Content, command: &KvCommand<Order>, salt: u64) -> KvResponse {
    let took = content.apply(salt, Some(Decoded::of(command)));
    KvResponse::to(command, took == Some(true))
}

impl StateMachine for ApiRegisters {
    type Command = KvCommand<Order>;
    type Response = KvResponse;

    fn apply(&mut self, command: KvCommand<Order>) -> KvResponse {
        apply(&mut self.content, &command, 0)
    }
}

impl Queryable for ApiRegisters {
    type Query = u64;
    type Output = Option<u64>;

    fn query(&self, register: &u64) -> Option<u64> {
        self.content.value(*register)
    }
}

/// The registers of one shard in release 2, which has a new field and applies commands differently.
/// Replicas that switch at different indexes, or lose the field, end up with different digests.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct AuditedRegisters {
    padding: Padding,
    /// The replicated data.
    pub content: Content,
    /// A hash of the state at the switch, and of the log index of every command since.
    #[serde(default)]
    pub audit: u64,
    /// The log index of the current command, if release 2 is active for it.
    #[serde(skip)]
    index: Option<u64>,
}

impl StateMachine for AuditedRegisters {
    type Command = KvCommand<Order>;
    type Response = KvResponse;

    fn upgrade(&mut self, releases: RangeInclusive<u64>) {
        if releases.contains(&Version::Two.number()) {
            self.audit = hashed(&format!("{} {:?}", self.audit, self.content.summary()));
        }
    }

    fn observe(&mut self, context: &Context) {
        self.index = (context.release() >= Version::Two.number()).then_some(context.index());
    }

    fn apply(&mut self, command: KvCommand<Order>) -> KvResponse {
        if let Some(index) = self.index {
            self.audit = hashed(&format!("{} {index}", self.audit));
        }
        apply(&mut self.content, &command, self.audit)
    }
}
