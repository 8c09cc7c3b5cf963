//! The types that all other layers share: settings, errors, reports and the replicated cluster state.

pub mod backup;
pub(crate) mod change;
pub(crate) mod config;
pub(crate) mod data_loss;
pub(crate) mod error;
pub(crate) mod group_name;
pub mod health;
pub(crate) mod label;
pub(crate) mod meta;
pub mod operations;
pub mod replication;
pub(crate) mod restore;
pub(crate) mod shard_family;
pub(crate) mod shard_hash;
pub(crate) mod wide_id;
pub mod zones;
