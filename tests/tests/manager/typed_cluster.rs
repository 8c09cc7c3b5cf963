//! A simulated cluster whose application has demanding command types, and an older release.

use std::any::Any;
use std::fmt::{self, Debug};
use std::io::{self, Read};
use std::marker::PhantomData;
use std::sync::Arc;

use bytes::Bytes;
use openraft::RaftTypeConfig;
use quicraft_manager::{
    CommandId, Group, GroupName, GroupOperations as _, GroupSpec, Meta, MetaCommand, MetaReply,
    RequestOptions, raft_config,
};
use quicraft_storage::{Checkpoint, State};
use quicraft_tests::managed::{ManagedCluster, ManagedSpec};
use quicraft_tests::raft::{InMemory, Machine, MemLog};
use quicraft_tests::sim::{LIMIT, MS};
use quicraft_transport::GroupId;
use quicraft_transport::openraft_010::MemorySnapshots;
use serde::{Deserialize, Deserializer, Serialize};
use tokio::time::Instant;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Command {
    Put {
        key: String,
        #[serde(default)]
        ttl: Option<u64>,
    },
    /// Returns the given response.
    Respond(ResponseKind),
    Tagged(Tagged),
    Set(Cell),
    Clear(Option<Option<u8>>),
    Count(#[serde(deserialize_with = "narrow")] u128),
    Trace {
        #[serde(skip)]
        span: u64,
    },
}

/// Commands with an internal tag that contain the manager's own types.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(tag = "type")]
pub(crate) enum Tagged {
    Deposit { id: CommandId, cents: u64 },
    Cluster(Box<MetaCommand>),
}

impl From<MetaCommand> for Command {
    fn from(command: MetaCommand) -> Self {
        Self::Tagged(Tagged::Cluster(Box::new(command)))
    }
}

impl TryFrom<Response> for MetaReply {
    type Error = ();

    fn try_from(response: Response) -> Result<Self, ()> {
        match response {
            Response::Cluster(reply) => Ok(reply),
            _ => Err(()),
        }
    }
}

/// MessagePack decodes bytes that are valid UTF-8 as the first variant, and every encoding decodes
/// a small `Large` as `Small`.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(untagged)]
pub(crate) enum Cell {
    Text(String),
    Blob(Bytes),
    Small(u8),
    Large(u64),
}

/// Reads a `u64` where a `u128` was written, which MessagePack does not support.
fn narrow<'de, D: Deserializer<'de>>(from: D) -> Result<u128, D::Error> {
    u64::deserialize(from).map(u128::from)
}

/// The commands of the previous release, which has only `Put`, without `ttl`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum OldCommand {
    Put { key: String },
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) enum ResponseKind {
    Done,
    Null,
    Unencodable,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) enum Response {
    #[default]
    Done,
    Cluster(MetaReply),
    Value(Option<serde_json::Value>),
    #[serde(skip)]
    Unencodable,
}

impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        Debug::fmt(self, f)
    }
}

impl fmt::Display for OldCommand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        Debug::fmt(self, f)
    }
}

openraft::declare_raft_types!(pub(crate) Types: D = Command, R = Response);
openraft::declare_raft_types!(pub(crate) OldTypes: D = OldCommand, R = Response);

/// A state that records the debug form of each command.
#[derive(Default)]
pub(crate) struct Recorder<C> {
    pub(crate) meta: Meta,
    applied: Vec<String>,
    types: PhantomData<C>,
}

impl<C: RaftTypeConfig> State for Recorder<C> {
    type Command = C::D;
    type Response = Response;

    fn apply(&mut self, _index: u64, command: C::D) -> io::Result<Response> {
        self.applied.push(format!("{command:?}"));
        Ok(match (&command as &dyn Any).downcast_ref::<Command>() {
            Some(Command::Tagged(Tagged::Cluster(command))) => {
                Response::Cluster(Meta::apply(&self.meta, command))
            }
            Some(Command::Respond(ResponseKind::Unencodable)) => Response::Unencodable,
            Some(Command::Respond(ResponseKind::Null)) => {
                Response::Value(Some(serde_json::Value::Null))
            }
            _ => Response::Done,
        })
    }

    fn checkpoint(&self) -> io::Result<Checkpoint> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn restore(&mut self, _: &mut dyn Read) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }
}

type TypedMachine<C> = Machine<InMemory, Recorder<C>, C>;
pub(crate) type TypedGroup = Group<Types, TypedMachine<Types>>;

/// Nodes that each have a manager, and a state machine for one group.
pub(crate) struct TypedCluster {
    pub(crate) cluster: ManagedCluster,
    pub(crate) machines: Vec<TypedMachine<Types>>,
}

impl TypedCluster {
    pub(crate) fn spec(nodes: u64) -> ManagedSpec {
        ManagedSpec::without_groups(nodes, 2 * MS)
    }

    pub(crate) async fn start(spec: ManagedSpec) -> Self {
        let cluster = ManagedCluster::started(spec);
        cluster.linked().await;
        let machines = cluster.nodes().map(|_| Machine::default()).collect();
        Self { cluster, machines }
    }

    /// Starts the group on the first three nodes of `spec`, with node 1 as its leader.
    pub(crate) async fn with_group(spec: ManagedSpec) -> (Self, [TypedGroup; 3]) {
        let nodes = Self::start(spec).await;
        let groups = [
            nodes.open(1).await,
            nodes.open(2).await,
            nodes.open(3).await,
        ];
        nodes.bootstrap(&groups[0]).await;
        (nodes, groups)
    }

    /// Returns the commands that `node` has applied.
    pub(crate) fn applied(&self, node: usize) -> Vec<String> {
        self.machines[node - 1].read(|recorder| recorder.applied.clone())
    }

    pub(crate) async fn open(&self, node: usize) -> TypedGroup {
        let spec = group_spec("orders", self.machines[node - 1].clone());
        let started = self.cluster.node(node as u64).manager.start_group(spec);
        started.await.expect("the group starts")
    }

    /// Starts the group with the types of the previous release.
    pub(crate) async fn open_old(&self, node: usize) -> Group<OldTypes, TypedMachine<OldTypes>> {
        let spec = group_spec("orders", Machine::default());
        let started = self.cluster.node(node as u64).manager.start_group(spec);
        started.await.expect("the group starts")
    }

    /// Bootstraps the group on node 1 with the voters 1, 2 and 3, and writes one command.
    pub(crate) async fn bootstrap(&self, first: &TypedGroup) {
        let voters = [1, 2, 3].map(|node| self.cluster.record(node));
        first.bootstrap(voters.into()).await.expect("bootstrapped");
        let written = first.propose(put("first", None), once()).await;
        assert_eq!(written.expect("written").leader, 1);
    }
}

pub(crate) fn group_spec<C: RaftTypeConfig>(
    name: &str,
    machine: TypedMachine<C>,
) -> GroupSpec<MemLog<C>, TypedMachine<C>, MemorySnapshots> {
    let (name, id) = (GroupName::parse(name).expect("a name"), GroupId::new(1));
    let (raft, log) = (Arc::new(raft_config::lan()), MemLog::new());
    GroupSpec::new(name, id, raft, log, machine, MemorySnapshots::new())
}

pub(crate) fn once() -> RequestOptions {
    RequestOptions::until(Instant::now() + LIMIT)
}

pub(crate) fn put(key: &str, ttl: Option<u64>) -> Command {
    let key = key.to_owned();
    Command::Put { key, ttl }
}
