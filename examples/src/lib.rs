//! Example applications for Quicraft, from a minimal two-node program to `kv`, a key-value store
//! sharded over many Raft groups. The `kv-cluster` binary uses `quicraft-drills` to start `kv`
//! nodes, kill one and check for lost writes.
//!
//! This crate shows what an application adds around the transport: storage, configuration and an
//! HTTP API.

pub mod kv;
#[cfg(feature = "openraft-09")]
pub mod kv09;
pub mod memory;
pub mod node_list;
pub mod text_file;

#[doc(no_inline)]
#[cfg(not(without_drills))]
pub use quicraft_drills as cluster;
