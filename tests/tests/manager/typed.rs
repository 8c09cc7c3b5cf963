//! An application with demanding command types and client sessions, and its previous release.

use std::any::Any;
use std::fmt::{self, Debug};
use std::io::{self, Read};
use std::marker::PhantomData;

use bytes::Bytes;
use openraft::RaftTypeConfig;
use quicraft_storage::{Checkpoint, State};
use serde::{Deserialize, Deserializer, Serialize};

use super::*;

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
    Login {
        #[serde(skip_serializing)]
        password: Option<u64>,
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
    /// A text of this length.
    Text(usize),
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) enum Response {
    #[default]
    Done,
    Cluster(MetaReply),
    /// The index of the entry that executed a deposit.
    Deposited(u64),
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
    pub(crate) applied: Vec<String>,
    /// The sessions of deposits, and the number of deposits that were executed.
    sessions: Option<SessionTable<u64>>,
    pub(crate) deposits: usize,
    types: PhantomData<C>,
}

impl<C: RaftTypeConfig> State for Recorder<C> {
    type Command = C::D;
    type Response = Response;

    fn apply(&mut self, index: u64, command: C::D) -> io::Result<Response> {
        self.applied.push(format!("{command:?}"));
        Ok(match (&command as &dyn Any).downcast_ref::<Command>() {
            Some(Command::Tagged(Tagged::Cluster(command))) => {
                Response::Cluster(Meta::apply(&self.meta, command))
            }
            Some(Command::Tagged(Tagged::Deposit { id, .. })) => {
                let new = || SessionTable::new(SessionLimits::default());
                let deposited = self.sessions.get_or_insert_with(new).apply(*id, index, || {
                    self.deposits += 1;
                    index
                });
                Response::Deposited(deposited.unwrap())
            }
            Some(Command::Respond(ResponseKind::Unencodable)) => Response::Unencodable,
            Some(Command::Respond(ResponseKind::Null)) => {
                Response::Value(Some(serde_json::Value::Null))
            }
            Some(Command::Respond(ResponseKind::Text(length))) => {
                Response::Value(Some("x".repeat(*length).into()))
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

type TypedMachine<C> = Machine<Recorder<C>, C>;
pub(crate) type TypedGroup = Group<Types, TypedMachine<Types>>;

/// Nodes that each have a manager, and a state machine for one group.
pub(crate) struct TypedCluster {
    pub(crate) cluster: ManagedCluster,
    pub(crate) machines: Vec<TypedMachine<Types>>,
}

impl TypedCluster {
    pub(crate) async fn start(nodes: u64, change: impl FnOnce(&mut ManagedSpec)) -> Self {
        let mut spec = ManagedSpec::without_groups(nodes, ROUND_TRIP);
        change(&mut spec);
        let cluster = ManagedCluster::started(spec);
        cluster.linked().await;
        let machines = cluster.nodes().map(|_| Machine::default()).collect();
        Self { cluster, machines }
    }

    /// Starts four nodes, and the group on the first three, with node 1 as its leader.
    pub(crate) async fn with_group(
        change: impl FnOnce(&mut ManagedSpec),
    ) -> (Self, Vec<TypedGroup>) {
        let nodes = Self::start(4, change).await;
        let groups = join_all((1..=3).map(|node| nodes.open(node))).await;
        nodes.bootstrap(&groups[0]).await;
        (nodes, groups)
    }

    /// Returns the commands that `node` has applied.
    pub(crate) fn applied(&self, node: usize) -> Vec<String> {
        self.machines[node - 1].read(|recorder| recorder.applied.clone())
    }

    pub(crate) async fn open(&self, node: usize) -> TypedGroup {
        let spec = group_spec(orders(0), self.machines[node - 1].clone());
        let started = self.cluster.manager(node as u64).start_group(spec);
        started.await.unwrap()
    }

    /// Starts the group with the types of the previous release.
    pub(crate) async fn open_old(&self, node: u64) -> Group<OldTypes, TypedMachine<OldTypes>> {
        let spec = group_spec(orders(0), Machine::default());
        self.cluster.manager(node).start_group(spec).await.unwrap()
    }

    /// Bootstraps the group on node 1 with the voters 1, 2 and 3, and writes one command.
    pub(crate) async fn bootstrap(&self, first: &TypedGroup) {
        let voters = [1, 2, 3].map(|node| self.cluster.record(node));
        first.bootstrap(voters.into()).await.unwrap();
        let written = first.propose(put("first", None), once()).await;
        assert_eq!(written.unwrap().leader, 1);
    }
}

pub(crate) fn group_spec<C: RaftTypeConfig>(
    name: GroupName,
    machine: TypedMachine<C>,
) -> GroupSpec<MemLog<C>, TypedMachine<C>, MemorySnapshots> {
    let (id, raft, log) = (GroupId::new(1), Arc::new(raft_config::lan()), MemLog::new());
    GroupSpec::new(name, id, raft, log, machine, MemorySnapshots::new())
}

pub(crate) fn put(key: &str, ttl: Option<u64>) -> Command {
    let key = key.to_owned();
    Command::Put { key, ttl }
}

pub(crate) fn deposit(id: CommandId) -> Command {
    Command::Tagged(Tagged::Deposit { id, cents: 100 })
}
