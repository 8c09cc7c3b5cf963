//! An authenticated QUIC transport between the nodes of a cluster, and an openraft network built on
//! it.
//!
//! All Raft groups in a process share one connection to each peer, called the *link*. Both sides
//! open streams on it. Traffic is divided into four *lanes*, each with its own streams and limits:
//!
//! ```text
//!    node 1                                                        node 2
//!  +---------+   Control   votes, heartbeats of all groups      +---------+
//!  | group 1 |   Append    one stream per busy group            | group 1 |
//!  | group 2 |== Call      proposals, reads, application RPCs ==| group 2 |
//!  |   ...   |   Snapshot  one stream per snapshot              |   ...   |
//!  +---------+                                                  +---------+
//!              one connection, TLS 1.3, a certificate at each end
//! ```
//!
//! A call passes through these modules:
//!
//! ```text
//!  outgoing: openraft -> openraft_010::network -> (bytes) -> link -> lane -> frame -> quinn
//!  incoming: quinn -> link -> admission (once) -> frame -> service
//!              -> openraft_010::dispatcher -> openraft
//! ```
//!
//! # Running a Raft group
//!
//! Use [`openraft_010::RaftFactory`] as each group's network, and call [`openraft_010::serve`] to
//! handle incoming RPCs. The log and the state machine are the application's own.
//!
//! ```no_run
//! # #[cfg(feature = "openraft-010")]
//! # mod example {
//! use std::{error::Error, io::Cursor, net::SocketAddr, path::Path, sync::Arc};
//!
//! use openraft::Raft;
//! use openraft::storage::{RaftLogStorage, RaftStateMachine};
//! use quicraft_transport::certs::{CredentialStore, Credentials};
//! use quicraft_transport::openraft_010::{
//!     MemorySnapshots, RaftFactory, RaftTiming, raft_config, serve,
//! };
//! use quicraft_transport::{GroupId, Incarnation, RosterEntry, Transport, TransportConfig};
//!
//! openraft::declare_raft_types!(Types: D = String, R = String);
//!
//! async fn run_node(
//!     credentials: Credentials,
//!     address: SocketAddr,
//!     peers: Vec<RosterEntry>,
//!     data_directory: &Path,
//!     log: impl RaftLogStorage<Types>,
//!     state_machine: impl RaftStateMachine<Types, SnapshotData = Cursor<Vec<u8>>>,
//! ) -> Result<(), Box<dyn Error>> {
//!     let config = Arc::new(raft_config::lan().validate()?);
//!
//!     // Start one transport per process, and list the nodes that may connect to it.
//!     let transport = Transport::builder(CredentialStore::new(credentials))
//!         .bind(address)
//!         .incarnation(Incarnation::persisted(data_directory)?)
//!         .config(TransportConfig::default().with_timing(RaftTiming::derive(&config)))
//!         .start()?;
//!     for peer in peers {
//!         transport.roster().insert(peer)?;
//!     }
//!
//!     // Repeat this for each group. The node ID comes from the certificate.
//!     let group = GroupId::new(1);
//!     let node_id = transport.node_id().get();
//!     let network = RaftFactory::new(&transport, group, MemorySnapshots::new());
//!     let raft = Raft::build(node_id, config, network, log, state_machine).await?;
//!     let _registration = serve(&transport, group, raft.clone(), MemorySnapshots::new())?;
//!     raft.run();
//!
//!     // Use `raft` as usual. Peers can reach the group until `_registration` is dropped.
//!     Ok(())
//! }
//! # }
//! # fn main() {}
//! ```
//!
//! # Where to start
//!
//! | Item | Purpose |
//! | --- | --- |
//! | [`Transport::builder`] | Sets this node's credentials, listen address and incarnation |
//! | [`Roster`] | Lists the nodes that may connect, with their addresses |
//! | [`openraft_010::RaftFactory`], [`openraft_010::serve`] | Send and handle a Raft group's RPCs |
//! | [`service::Service`], [`link::Peer::call`] | Handle and send application RPCs on the same link |
//! | [`Transport::status`](TransportHandle::status), [`Event`] | Report the state of each link and changes to it |
//! | [`TransportConfig`] | Defines the settings |
//!
//! # Application RPCs
//!
//! Links are not limited to Raft. Any service that maps request bytes to reply bytes can use them:
//!
//! ```
//! use std::{sync::Arc, time::Duration};
//!
//! use quicraft_certs::{Authority, ClusterName, CredentialStore, NodeId};
//! use quicraft_transport::link::{CallLane, Request};
//! use quicraft_transport::service::{CallContext, Service};
//! use quicraft_transport::{GroupId, Incarnation, RosterEntry, Transport};
//!
//! struct Greeter;
//!
//! impl Service for Greeter {
//!     fn call(
//!         &self,
//!         context: CallContext,
//!         name: Bytes,
//!     ) -> BoxFuture<'static, Result<Bytes, Refusal>> {
//!         // The transport has already authenticated the caller.
//!         let from = context.from.node();
//!         let reply = format!("hello {}, node {from}", String::from_utf8_lossy(&name));
//!         Box::pin(async { Ok(reply.into()) })
//!     }
//! }
//! # use bytes::Bytes;
//! # use futures_util::future::BoxFuture;
//! # use quicraft_transport::Refusal;
//!
//! # #[tokio::main]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let authority = Authority::new(ClusterName::new("greetings.example")?)?;
//! let start = |id| -> Result<Transport, Box<dyn std::error::Error>> {
//!     let credentials = authority.issue(NodeId::new(id)?)?.credentials(&authority)?;
//!     // These nodes store nothing.
//!     let transport = Transport::builder(CredentialStore::new(credentials))
//!         .incarnation(Incarnation::unordered());
//!     Ok(transport.bind("127.0.0.1:0".parse()?).start()?)
//! };
//! let one = start(1)?;
//! let two = start(2)?;
//! // Fill node 2's roster first, so that it knows node 1 when node 1 dials.
//! for (here, there) in [(&two, &one), (&one, &two)] {
//!     let address = there.local_addr().ok_or("no address")?;
//!     here.roster().insert(RosterEntry::new(there.node_id(), vec![address.into()]))?;
//! }
//!
//! let group = GroupId::new(7);
//! let _serving = two.register(group, Arc::new(Greeter))?;
//! let request = Request::new(group, 1, Bytes::from("Ada"));
//! let deadline = tokio::time::Instant::now() + Duration::from_secs(10);
//! let reply = one.peer(two.node_id()).call(CallLane::Call, request, deadline).await?;
//! assert_eq!(reply, "hello Ada, node 1");
//! # Ok(())
//! # }
//! ```
//!
//! # What this crate does not do
//!
//! This crate does not manage membership or run groups; `quicraft-manager` does that. It never
//! retries a Raft message. It stores only the [`Incarnation`] and, if the application asks for it,
//! incoming snapshots. openraft's `single-threaded` feature is not supported.
//!
//! # Features
//!
//! | Feature | Default | Description |
//! | --- | --- | --- |
//! | `openraft-010` | on | The network for openraft 0.10, in [`openraft_010`]. All types in the application's type config must support serde. |
//! | `openraft-09-network` | | The network for openraft 0.9, in `openraft_09`. Can be combined with `openraft-010`. |
//! | `openraft-09` | | Enables `openraft-09-network` and `issuing`. |
//! | `issuing` | on, also enabled by `openraft-09` | Makes [`certs`] a re-export of `quicraft-certs`, which can issue certificates. Disabling it removes the `rcgen` dependency. |
//! | `aws-lc-rs` | | Uses aws-lc-rs instead of ring, with the post-quantum key exchange X25519MLKEM768. |
//! | `dangerous-key-log` | | Writes all TLS session keys to the file named by `SSLKEYLOGFILE`. For debugging only. |
//! | `fuzzing` | | Exposes internals to this project's tests. Not part of the public API. |
//!
//! An application that uses only openraft 0.9 should leave 0.10 out of the dependency tree:
//!
//! ```toml
//! quicraft-transport = { version = "0.1", default-features = false, features = ["openraft-09-network"] }
//! ```
//!
//! With neither feature, the crate provides links, services and calls without depending on
//! openraft. All nodes of the cluster must then be built that way, because a node with a Raft codec
//! refuses a node without one (`CODEC_MISMATCH`).

mod address;
mod admission;
mod batch;
mod chance;
pub mod close;
mod config;
mod connection_state;
mod credential_files;
mod descriptors;
mod endpoint;
mod error;
mod event;
mod folder_lock;
mod frame;
#[cfg(feature = "fuzzing")]
mod fuzzing;
mod group;
mod handle;
mod incarnation;
#[doc(hidden)]
pub mod internal;
mod large_buffer;
mod limits;
pub mod link;
mod lock;
pub mod openraft_010;
#[cfg(feature = "openraft-09-network")]
pub mod openraft_09;
#[cfg(any(feature = "openraft-010", feature = "openraft-09-network"))]
mod raft_common;
mod raft_limits;
mod redacted;
mod refusal;
mod roster;
pub mod service;
mod task;
mod task_owner;

pub use address::{InvalidAddress, PeerAddress};
pub use admission::{AuthenticatedNode, Standing};
pub use config::{Congestion, InvalidSetting, TransportConfig};
pub use credential_files::ReloadError;
pub use endpoint::{ShutdownReport, StartError, Transport, TransportBuilder};
pub use error::{CallError, LinkEnd, UnreachableReason};
pub use event::{Event, SnapshotDirection};
pub use frame::Lane;
pub use group::{GroupId, TraceContext};
pub use handle::{AlreadyRegistered, HandshakeStatus, Registration, TransportHandle};
pub use incarnation::{Incarnation, IncarnationError};
pub use link::{LinkState, LinkStatus, Peer, RestoreState};
#[cfg(feature = "openraft-010")]
pub use openraft;
#[cfg(feature = "issuing")]
pub use quicraft_certs as certs;
#[cfg(not(feature = "issuing"))]
pub use quicraft_identity as certs;
pub use quicraft_identity::NodeId;
pub use redacted::Redacted;
pub use refusal::{Refusal, RefusalCode};
pub use roster::{Dial, Roster, RosterEntry, RosterError};
pub use task_owner::TaskFailure;
pub use {quinn, rustls};
