//! Runs many Raft groups on one transport, and manages the cluster that they form.
//!
//! ```text
//!        node 1              node 2              node 3
//!   +---------------+   +---------------+   +---------------+
//!   | meta        * |   | meta          |   | meta          |   cluster state: nodes, groups
//!   | orders/0      |   | orders/0    * |   | orders/0      |
//!   | orders/1      |   | orders/1      |   | orders/1    * |   * leader
//!   +---------------+   +---------------+   +---------------+
//!          one authenticated link between any two of them
//! ```
//!
//! A proposal made on any node is forwarded to its group's leader. A read is served by the node
//! that receives it.
//!
//! ```text
//!  sender:   Group::propose -> find the leader -> the local Raft, or a link to the peer's Raft
//!  receiver: link -> the group's service -> Raft -> the response, or a redirect to the leader
//! ```
//!
//! # Overview
//!
//! | API | Purpose |
//! | --- | --- |
//! | [`RaftManager::initialize_cluster`] | Bootstrap or join the cluster. Call it on every node at every start. |
//! | [`group_factory`], [`RaftManager::start_group`] | Open this node's replica of a group. |
//! | [`RaftManager::group`], [`Group::propose`], [`Group::query`] | Propose commands and make linearizable reads, from any node. |
//! | [`RaftManager::placed`] | Propose to and query groups that this node does not host. |
//! | [`RaftManager::add_node`], [`remove_node`](RaftManager::remove_node), [`replace_node`](RaftManager::replace_node) | Add, remove and replace nodes. |
//! | [`RaftManager::create_group`], [`place`](RaftManager::place) | Create groups and move them between nodes. |
//! | [`RaftManager::transfer`], [`balance`](RaftManager::balance), [`drain`](RaftManager::drain) | Move leadership. |
//! | [`RaftManager::status`], [`RaftManager::events`] | Inspect the cluster and watch it change. |
//! | [`ShardFamily`] | Map keys to groups. |
//! | [`SessionTable`], [`ClientSession`] | Apply each command once, even if it is retried. |
//! | [`RaftManager::health`] | Find out whether this node can serve requests, and if not, why. |
//! | [`backup`], [`recovery`] | Back up a running cluster, restore it, and recover from a lost majority. |
//! | [`zones`] | Spread voters across zones, and keep leaders in preferred zones. |
//! | [`replication`] | Keep a number of replicas of each group, spread evenly over the nodes. |
//! | [`Timing`] | Let timeouts follow the network, and let idle groups sleep. |
//! | [`raft_config`] | Get openraft presets for local and wide-area networks. |
//!
//! The cluster's own state is replicated by a group called `meta`, on the application's storage.
//! `Meta::open` provides that storage. Alternatively, the application embeds [`Meta`] in a state
//! machine of its own.
//!
//! `docs/guide.md` in the repository explains how to move an existing Raft to the manager. A new
//! application can use the `quicraft` crate, which needs only a state machine.
//!
//! # Running a group
//!
//! This example runs one group on one node, with the log and the state machine of
//! `quicraft-storage`. Any other openraft storage works too. With more nodes, each runs the same
//! code, and the proposal is forwarded to the leader.
//!
//! ```
//! use std::{collections::BTreeMap, sync::Arc, time::Duration};
//!
//! use openraft::ReadPolicy;
//! use quicraft_certs::{Authority, ClusterName, CredentialStore, NodeId};
//! use quicraft_manager::{
//!     GroupName, GroupSpec, RaftManager, RaftManagerConfig, RequestOptions, raft_config,
//! };
//! use quicraft_storage::{Storage, log_store::LogStoreOptions};
//! use quicraft_transport::{GroupId, Incarnation, Transport};
//! use tokio::time::Instant;
//!
//! openraft::declare_raft_types!(Types: D = String, R = (), Node = ());
//! # use std::io::{self, Read, Write};
//! # struct Orders;
//! # impl quicraft_storage::State for Orders {
//! #     type Command = String;
//! #     type Response = ();
//! #     fn apply(&mut self, _: u64, _: String) -> io::Result<()> { Ok(()) }
//! #     fn checkpoint(&self) -> io::Result<quicraft_storage::Checkpoint> {
//! #         Ok(Box::new(|_: &mut dyn Write| Ok(())))
//! #     }
//! #     fn restore(&mut self, _: &mut dyn Read) -> io::Result<()> { Ok(()) }
//! # }
//!
//! # #[tokio::main]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let authority = Authority::new(ClusterName::new("orders.example")?)?;
//! let credentials = authority.issue(NodeId::new(1)?)?.credentials(&authority)?;
//! # let directory = tempfile::tempdir()?;
//! let transport = Transport::builder(CredentialStore::new(credentials))
//!     .incarnation(Incarnation::persisted(&directory.path().join("incarnation"))?)
//!     .bind("127.0.0.1:0".parse()?)
//!     .start()?;
//! let manager = RaftManager::new(transport.handle(), RaftManagerConfig::adaptive())?;
//!
//! let name = GroupName::parse("orders/0")?;
//! let id = GroupId::new(7);
//! let storage = Storage::open(directory.path().join("raft"), LogStoreOptions::default())?;
//! let (log, machine) = storage.group::<Types, _>(id, Orders).await?;
//! let settings = Arc::new(raft_config::lan());
//! let snapshots = machine.snapshots();
//! let spec = GroupSpec::new(name, id, settings, log, machine, snapshots);
//! let orders = manager.start_group(spec).await?;
//! orders.raft().initialize(BTreeMap::from([(1, ())])).await?;
//!
//! let deadline = Instant::now() + Duration::from_secs(10);
//! let proposed = orders.propose("a book".to_owned(), RequestOptions::until(deadline)).await?;
//! // A read that starts after the proposal has returned sees its write.
//! let applied = orders.read(ReadPolicy::ReadIndex, deadline).await?;
//! assert!(applied >= proposed.log_id.index);
//! # manager.stop_group(orders.name()).await?;
//! # transport.shutdown(Duration::from_secs(10)).await;
//! # Ok(())
//! # }
//! ```
//!
//! # Mapping keys to groups
//!
//! ```
//! use quicraft_manager::{GroupName, ShardFamily};
//!
//! let orders = ShardFamily::new("orders", 32)?;
//! let group = orders.group_of(b"order-4711");
//! assert_eq!(group.family(), "orders");
//! assert_eq!(group, GroupName::parse(&group.to_string())?);
//! assert_eq!(GroupName::meta().shard(), None);
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! # Features
//!
//! - `log-store`: enables ready-made storage. The `log_store` module is a durable log for all
//!   groups of a node. The `storage` module adds snapshots and state machines, which
//!   `StoredGroup::open` and `Meta::open` connect to the manager.
//!
//! The features of `quicraft-transport` select the cryptography provider.

mod api;
mod cluster;
mod data;
mod group;
#[doc(hidden)]
pub mod internal;
mod node;
mod observation;
mod plan;
pub mod recovery;
mod requests;

#[cfg(test)]
mod golden;

pub use data::{backup, health, operations, replication, zones};

pub use api::manager::{GroupFactory, GroupStopped, RaftManager, group_factory};
pub use api::sessions::{
    ClientSession, CommandId, Delivery, Reservation, SessionLimits, SessionTable, StaleCommand,
};
#[cfg(feature = "log-store")]
pub use api::stored_group::{MetaTypes, StoredGroup};
pub use cluster::{ChangeObserver, ChangeOptions, ChangeReport, ClusterSpec, GroupChange};
pub use data::change::{ChangePoint, ChangeStep, GroupProgress, GroupRefusal, Transferred};
pub use data::config::{InvalidConfig, RaftManagerConfig, Timing};
pub use data::error::{
    ClusterError, FactoryError, NodeAt, OperationError, RequestError, StartGroupError,
};
pub use data::group_name::{GroupName, InvalidGroupName};
pub use data::label::{Label, Labelled};
pub use data::meta::{
    ClusterNode, DATA_BYTES_MAX, GroupRecord, GroupRole, GroupSelection, InvalidNode, Meta,
    MetaCommand, MetaRefusal, MetaReply, MetaState, NewGroup, NodeEntry, NodeRecord, NodeStanding,
    ReleaseCommand, ReleaseState,
};
pub use data::shard_family::{InvalidShardCount, NewFamilyError, ShardFamily, ShardOutOfRange};
pub use group::{
    ActionOutcome, Group, GroupAction, GroupOperations, GroupSpec, GroupStatus, PromptCommits,
    Queries,
};
pub use node::leaders::LeaderMove;
pub use node::many::GroupResult;
pub use node::watch::{
    ClusterStatus, Event, FollowerReport, FormationReport, FormationStage, FormationState,
    GroupHealth, GroupReport, GroupView, HostFacts, LinkReport, LinkStanding, Liveness, MemberView,
    NodeReport, NodeView, Problem, Reach,
};
pub use observation::clock::{ClockReading, ClusterClock};
pub use observation::compare::{Comparison, ReplicaDigest};
pub use observation::peers::{GroupVerdict, Voter, VoterState};
#[cfg(feature = "log-store")]
pub use quicraft_storage::{self as storage, log_store};
pub use quicraft_transport::openraft_010::raft_config;
pub use requests::forward::{GroupClient, Proposed, RemoteGroup, RequestOptions};
