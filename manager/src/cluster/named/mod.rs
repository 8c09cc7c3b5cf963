//! Creates and deletes named shards. [`data::meta::named`](crate::data::meta::named) describes their
//! records.
//!
//! - `create` runs on the node that was asked. It records a pending shard, and then publishes it.
//! - `pending` runs on every node. It opens and bootstraps pending shards, and abandons those that
//!   nobody waits for.
//! - `delete` removes a shard, and then its name from the log of the meta group.
//!
//! None of these steps scans all groups, so their cost does not grow with the number of shards.

mod create;
mod delete;
mod pending;

pub(super) use self::create::Attempts;
pub(crate) use self::create::create;
pub use self::create::{Creation, Seed};
pub(crate) use self::delete::delete;
pub(super) use self::delete::purge_names;
pub(super) use self::pending::follow_pending;
