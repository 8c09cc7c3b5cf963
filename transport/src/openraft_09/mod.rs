//! The network layer for openraft 0.9.
//!
//! Use [`RaftFactory`] as each group's network, and call [`serve`] to handle incoming RPCs. The
//! factory creates a [`RaftNetwork`] for each peer, which encodes requests and sends them on a lane
//! of the link. On the peer, a service decodes them and passes them to openraft.
//!
//! Groups on 0.9 and on [`openraft_010`](crate::openraft_010) can share a link, but all nodes in
//! one group must use the same openraft version. Each version has its own method numbers, and a
//! node refuses the other version's messages with an error that explains the mismatch.
//!
//! # Example
//!
//! ```no_run
//! use std::sync::Arc;
//!
//! use quicraft_transport::openraft_09::openraft::{Config, Raft, RaftTypeConfig};
//! use quicraft_transport::openraft_09::openraft::storage::{RaftLogStorage, RaftStateMachine};
//! use quicraft_transport::openraft_09::{MemorySnapshots, RaftFactory, serve};
//! use quicraft_transport::{GroupId, TransportHandle};
//!
//! # type Error = Box<dyn std::error::Error>;
//! async fn group<C, L, M>(
//!     transport: &TransportHandle,
//!     log: L,
//!     machine: M,
//! ) -> Result<Raft<C>, Error>
//! where
//!     C: RaftTypeConfig<NodeId = u64, SnapshotData = std::io::Cursor<Vec<u8>>>,
//!     L: RaftLogStorage<C>,
//!     M: RaftStateMachine<C>,
//! {
//!     let group = GroupId::new(1);
//!     let network = RaftFactory::new(transport, group, MemorySnapshots::new());
//!     let config = Arc::new(Config::default().validate()?);
//!     let raft = Raft::new(transport.node_id().get(), config, network, log, machine).await?;
//!     // Dropping the registration stops serving the group, so store it with the `Raft`.
//!     let registration = serve(transport, group, raft.clone(), MemorySnapshots::new())?;
//! #   drop(registration);
//!     Ok(raft)
//! }
//! ```
//!
//! # Limitations
//!
//! openraft 0.9 has no pre-vote, no leadership transfer and no pipelining. Only one append is in
//! flight per follower, and a commit takes two round trips.
//!
//! # Features
//!
//! This module compiles with or without openraft's `generic-snapshot-data` and `storage-v2`
//! features. It does not need openraft 0.10. See [features](crate#features) for
//! how to build without it.

mod appends;
mod beside;
mod dispatcher;
mod errors;
mod factory;
mod machine_snapshots;
mod network;
mod restart;
mod wire;

pub use openraft09 as openraft;

pub use self::{
    beside::{BesideFactory, BesideNetwork},
    dispatcher::{serve, serve_with_ids},
    factory::RaftFactory,
    machine_snapshots::{StateMachineSnapshotSink, StateMachineSnapshots},
    network::RaftNetwork,
};
pub use crate::raft_common::codec::CodecError;
pub use crate::raft_common::node_ids::NodeIds;
pub use crate::raft_common::snapshot::{
    FileSnapshotReader, FileSnapshotSink, FileSnapshots, HashedPrefix, LeftPart, MemoryData,
    MemorySnapshotSink, MemorySnapshots, SnapshotIo, SnapshotSink,
};

/// Derives transport settings from an openraft 0.9 configuration. See
/// [`RaftTiming`](crate::openraft_010::RaftTiming).
pub fn timing(config: &openraft09::Config) -> crate::openraft_010::RaftTiming {
    crate::openraft_010::RaftTiming::from_millis(
        config.heartbeat_interval,
        config.election_timeout_min,
        config.election_timeout_max,
    )
}
