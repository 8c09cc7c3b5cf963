//! The replicated application: registers with read, write and compare-and-swap, so that client
//! histories can be checked for linearizability. The commands use the same serde features as those
//! of real applications.
//!
//! - [`Request`], [`Encoding`], [`KvCommand`]: a request and its representation as a command.
//! - [`KvResponse`]: the result of applying a command.
//! - [`Release`]: a release of the application. Two releases run side by side.
//! - [`KvMachine`]: the in-memory state machine, with its snapshot on disk. [`Registers`] holds its
//!   data.

mod command;
mod machine;
mod registers;
mod release;
mod response;

pub use self::command::{
    Change, Encoding, Full, InSession, KvCommand, Order, PricedOrder, Request,
};
pub use self::machine::KvMachine;
pub use self::registers::{Content, Promotion, Registers, SESSION_LIMITS, Step};
pub use self::release::{
    Command, EntryId, KvTypes, PricedTypes, Release, Version, demands_release_two, payload_hash,
};
pub use self::response::{Applied, KvResponse, hashed};
