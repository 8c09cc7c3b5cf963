//! `kv` is a key-value store that is sharded over many Raft groups. The `kv-cluster` binary uses
//! `quicraft-drills` to start `kv` nodes, kill one and check for lost writes.
//!
//! This crate shows what an application adds around the transport: storage, configuration and an
//! HTTP API.

pub mod kv;
#[cfg(feature = "openraft-09")]
pub mod kv09;

#[doc(no_inline)]
#[cfg(not(without_drills))]
pub use quicraft_drills as cluster;
