//! The registers as an application of the `quicraft` crate would write them.

use quicraft::StateMachine;
use serde::{Deserialize, Serialize};

use super::command::{KvCommand, Order};
use super::registers::{Content, Decoded};
use super::response::KvResponse;

/// The size of the padding. It makes a snapshot span several datagrams.
const PADDING_BYTES: usize = 8 << 10;

/// The registers of one shard.
#[derive(Debug, Serialize, Deserialize)]
pub struct ApiRegisters {
    padding: String,
    /// The replicated data.
    pub content: Content,
}

impl Default for ApiRegisters {
    fn default() -> Self {
        Self {
            padding: " ".repeat(PADDING_BYTES),
            content: Content::default(),
        }
    }
}

impl StateMachine for ApiRegisters {
    type Command = KvCommand<Order>;
    type Response = KvResponse;

    fn apply(&mut self, command: KvCommand<Order>) -> KvResponse {
        // This interface has no log indexes, which only the digest would use.
        let took = self.content.apply(0, Some(Decoded::of(&command)));
        KvResponse::to(&command, took == Some(true))
    }
}
