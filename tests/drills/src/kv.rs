//! Constants from the external interface of a `kv` node.
//!
//! This crate treats nodes as black boxes, so it duplicates these values. A test in the examples
//! crate checks that the two copies match.

/// The maximum number of groups that keys can be sharded across.
pub const SHARDS: u64 = 4096;

/// The maximum size of a value, in bytes.
pub const VALUE_BYTES: u64 = 1024 * 1024;

/// The exit code of a node that finds one of its addresses in use.
pub const ADDRESS_IN_USE: i32 = 3;

/// The name of the group that stores the cluster's metadata.
pub const META: &str = "meta";

/// Returns the name of the data group with ID `group`.
pub fn shard(group: u64) -> String {
    format!("kv/{group}")
}
