//! Bytes between two proven nodes over one QUIC connection, and the openraft network on top of them.
//!
//! All Raft groups of a process share one link to each peer, and both ends open streams on it.
//!
//! ```text
//!    node 1                                                        node 2
//!  +---------+   Control   votes, heartbeats of all groups      +---------+
//!  | group 1 |   Append    a stream for each busy group         | group 1 |
//!  | group 2 |== Call      proposals, reads, calls of the host ==| group 2 |
//!  |   ...   |   Snapshot  a stream for each                    |   ...   |
//!  +---------+                                                  +---------+
//!              one connection, TLS 1.3, a certificate at each end
//! ```
//!
//! A call takes one of two journeys, and the modules stand in their order:
//!
//! ```text
//!  we ask:      openraft -> openraft_010::network -> (bytes) -> link -> lane -> frame -> quinn
//!  they answer: quinn -> link -> admission (once) -> frame -> service -> openraft_010::dispatcher -> openraft
//! ```
//!
//! # From the outside in
//!
//! | | |
//! | --- | --- |
//! | [`Transport::builder`] | who this node is, where it listens, which run of it this is |
//! | [`Roster`] | which nodes exist, where they are, who may enter |
//! | [`openraft_010::RaftFactory`], [`openraft_010::serve`] | the two ends of a Raft group |
//! | [`service::Service`], [`link::Peer::call`] | a host's own calls on the same link |
//! | [`Transport::status`](TransportHandle::status), [`Event`] | what is up, what happened, and why |
//! | [`TransportConfig`], [`limits`] | what may be set, and every bound |
//!
//! # A call of the host's own
//!
//! A Raft group is one user of the link; anything that answers bytes with bytes is another.
//!
//! ```
//! use std::{sync::Arc, time::Duration};
//!
//! use quicraft_certs::{Authority, ClusterName, CredentialStore, NodeId};
//! use quicraft_transport::link::{CallLane, Request};
//! use quicraft_transport::service::{CallContext, Service};
//! use quicraft_transport::{GroupId, RosterEntry, Transport};
//!
//! struct Greeter;
//!
//! impl Service for Greeter {
//!     fn call(&self, context: CallContext, name: Bytes) -> BoxFuture<'static, Result<Bytes, Refusal>> {
//!         // Admission has proven who asks.
//!         let from = context.from.node();
//!         let answer = format!("hello {}, node {from}", String::from_utf8_lossy(&name));
//!         Box::pin(async { Ok(answer.into()) })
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
//!     let transport = Transport::builder(CredentialStore::new(credentials));
//!     Ok(transport.bind("127.0.0.1:0".parse()?).start()?)
//! };
//! let (one, two) = (start(1)?, start(2)?);
//! // Node 2 first: it knows node 1 then when that dials.
//! for (here, there) in [(&two, &one), (&one, &two)] {
//!     let address = there.local_addr().ok_or("no address")?;
//!     here.roster().insert(RosterEntry::new(there.node_id(), vec![address.into()]))?;
//! }
//!
//! let group = GroupId::new(7);
//! let _serving = two.register(group, Arc::new(Greeter))?;
//! let request = Request::new(group, 1, Bytes::from("Ada"));
//! let deadline = tokio::time::Instant::now() + Duration::from_secs(10);
//! let answer = one.peer(two.node_id()).call(CallLane::Call, request, deadline).await?;
//! assert_eq!(answer, "hello Ada, node 1");
//! # Ok(())
//! # }
//! ```
//!
//! # What this crate does not do
//!
//! It knows no membership and runs no group (that is `quicraft-manager`), it retries no Raft message, and
//! it stores nothing but the [`Incarnation`], and snapshots that come in where the host wants them in files.
//! openraft's feature `single-threaded` is not supported.
//!
//! # Features
//!
//! | feature | default | |
//! | --- | --- | --- |
//! | `openraft-010` | on | the network for openraft 0.10 in [`openraft_010`]; all types of the host's type config need serde |
//! | `openraft-09` | | the same for the stable line 0.9 of openraft, in `openraft_09`; both can be on |
//! | `issuing` | on, and with `openraft-09` | [`certs`] is all of `quicraft-certs`, which issues certificates, too; without it there is no `rcgen` |
//! | `aws-lc-rs` | | cryptography by aws-lc-rs instead of ring, with the post-quantum key exchange X25519MLKEM768 |
//! | `dangerous-key-log` | | writes the keys of all sessions to the file that `SSLKEYLOGFILE` names; for laboratories |
//! | `fuzzing` | | doors for the tests of this project; no part of the public API |
//!
//! openraft 0.10 is an alpha. A host that runs 0.9 alone leaves it out of its dependency tree:
//!
//! ```toml
//! quicraft-transport = { version = "0.1", default-features = false, features = ["openraft-09"] }
//! ```
//!
//! With neither feature there are links, services and calls, and no openraft at all. All nodes of the
//! cluster are built so then: one that has a codec refuses one that has none (`CODEC_MISMATCH`).

// In the order of a call's way; what everything shares comes last.
mod address;
pub mod admission;
#[doc(hidden)]
pub mod chance;
pub mod close;
mod config;
pub mod connection_state;
mod credential_files;
mod endpoint;
mod error;
mod event;
#[doc(hidden)]
pub mod folder_lock;
pub mod frame;
#[cfg(feature = "fuzzing")]
#[doc(hidden)]
pub mod fuzzing;
mod group;
mod handle;
mod incarnation;
pub mod limits;
pub mod link;
mod listed;
pub mod openraft_010;
#[cfg(feature = "openraft-09")]
pub mod openraft_09;
mod private_file;
#[cfg(any(feature = "openraft-010", feature = "openraft-09"))]
mod raft_common;
mod refusal;
mod renamed;
mod roster;
pub mod service;
mod socket;
#[doc(hidden)]
pub mod task;

pub use address::{InvalidAddress, PeerAddress, Resolver, SystemResolver};
pub use admission::AuthenticatedNode;
pub use config::{Congestion, InvalidSetting, TransportConfig};
pub use credential_files::ReloadError;
pub use endpoint::{ShutdownReport, StartError, Transport, TransportBuilder};
pub use error::{CallError, LinkEnd, UnreachableReason};
pub use event::{Event, SnapshotDirection};
pub use group::{GroupId, TraceContext};
pub use handle::{AlreadyRegistered, HandshakeStatus, Registration, TransportHandle};
pub use incarnation::{Incarnation, IncarnationError};
pub use link::{LinkState, LinkStatus, Peer};
#[cfg(feature = "openraft-010")]
pub use openraft;
#[cfg(feature = "issuing")]
pub use quicraft_certs as certs;
#[cfg(not(feature = "issuing"))]
pub use quicraft_identity as certs;
pub use quicraft_identity::NodeId;
pub use refusal::{Refusal, RefusalCode};
#[cfg(feature = "openraft-09")]
#[expect(deprecated, reason = "as above")]
pub use renamed::raft09;
#[expect(
    deprecated,
    reason = "they are handed on under their former names, too"
)]
pub use renamed::{ProvenNode, life, raft};
pub use roster::{Dial, Roster, RosterEntry, RosterError};
pub use {quinn, rustls};
