//! Re-exports what only Quicraft's own crates and tests need. Nothing here is part of the public API,
//! and any release may change it.

pub use crate::api::manager::diagnostics::Diagnostics;
pub use crate::api::manager::inspector::{Inspector, Internals};
#[cfg(feature = "log-store")]
pub use crate::api::state_copy::StateNotCopied;
pub use crate::cluster::named::{Creation, Seed};
pub use crate::cluster::{GroupActed, NodeActed};
pub use crate::data::backup::contents::Coverage;
pub use crate::data::backup::snapshot_reader::SnapshotReader;
pub use crate::data::backup::syncing_file::SyncingFile;
pub use crate::data::change::{Changed, GroupGoal, GroupStep};
pub use crate::data::config::{ASK_TIMEOUT, RETRY_MAX, RETRY_MIN};
pub use crate::data::error::handshake_advice;
pub use crate::data::meta::named::{
    Attempt, NAME_BYTES_MAX, NAMED_SHARDS_MAX, NamedCommand, NamedState,
};
pub use crate::data::shard_hash::shard_hash;
pub use crate::group::{FollowerSample, GroupSample, NotServed, OutputRoom, QueryOutput};
pub use crate::observation::clock::Stamper;
pub use quicraft_storage::internal::DiskSpace;

pub mod health_limits {
    pub use crate::data::health::limits::{DISK_STALL_MAX, LINK_WAIT_MAX};
}

pub mod trace {
    pub use crate::requests::trace::{Stage, Timeline, Trace};
}
