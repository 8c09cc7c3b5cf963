//! A simulated cluster whose application has demanding command types, and an older release.

use std::any::Any;
use std::fmt::{self, Debug};
use std::io::{self, Cursor};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use futures_util::{Stream, TryStreamExt as _};
use openraft::storage::{EntryResponder, RaftSnapshotBuilder, RaftStateMachine};
use openraft::type_config::alias::{
    DefaultEntryOf, EntryPayloadOf, LogIdOf, SnapshotMetaOf, SnapshotOf, StoredMembershipOf,
};
use openraft::{EntryPayload, OptionalSend, RaftTypeConfig};
use quicraft_manager::{
    CommandId, Group, GroupName, GroupOperations as _, GroupSpec, Meta, MetaCommand, MetaReply,
    NodeRecord, RaftManager, RaftManagerConfig, RequestOptions, raft_config,
};
use quicraft_tests::raft::MemLog;
use quicraft_tests::sim::{LIMIT, MS, SimCluster, SimSpec};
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

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Response {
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

/// A state machine that records the debug form of each command.
#[derive(Clone, Default)]
pub(crate) struct Recorder {
    pub(crate) meta: Meta,
    applied: Arc<Mutex<Vec<String>>>,
}

impl Recorder {
    fn run<D: Debug + 'static>(&self, command: &D) -> Response {
        let mut applied = self.applied.lock().expect("no panic");
        applied.push(format!("{command:?}"));
        match (command as &dyn Any).downcast_ref::<Command>() {
            Some(Command::Tagged(Tagged::Cluster(command))) => {
                Response::Cluster(self.meta.apply(command))
            }
            Some(Command::Respond(ResponseKind::Unencodable)) => Response::Unencodable,
            Some(Command::Respond(ResponseKind::Null)) => {
                Response::Value(Some(serde_json::Value::Null))
            }
            _ => Response::Done,
        }
    }
}

type Data = Cursor<Vec<u8>>;

impl<C> RaftStateMachine<C> for Recorder
where
    C: RaftTypeConfig<R = Response, Payload = EntryPayloadOf<C>, Entry = DefaultEntryOf<C>>,
{
    type SnapshotData = Data;
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> io::Result<(Option<LogIdOf<C>>, StoredMembershipOf<C>)> {
        Ok((None, StoredMembershipOf::<C>::default()))
    }

    async fn apply<I>(&mut self, mut entries: I) -> io::Result<()>
    where
        I: Stream<Item = io::Result<EntryResponder<C>>> + Unpin + OptionalSend,
    {
        while let Some((entry, responder)) = entries.try_next().await? {
            let response = match &entry.payload {
                EntryPayload::Normal(command) => self.run(command),
                _ => Response::Done,
            };
            if let Some(responder) = responder {
                responder.send(response);
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn install_snapshot(&mut self, _: &SnapshotMetaOf<C>, _: Data) -> io::Result<()> {
        Err(io::Error::other("snapshots are not supported"))
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<SnapshotOf<C, Data>>> {
        Ok(None)
    }
}

impl<C: RaftTypeConfig> RaftSnapshotBuilder<C> for Recorder {
    type SnapshotData = Data;

    async fn build_snapshot(&mut self) -> io::Result<SnapshotOf<C, Data>> {
        Err(io::Error::other("snapshots are not supported"))
    }
}

pub(crate) type TypedGroup = Group<Types, Recorder>;

/// Nodes that each have a manager, and a state machine for one group.
pub(crate) struct TypedCluster {
    pub(crate) cluster: SimCluster,
    pub(crate) managers: Vec<RaftManager>,
    pub(crate) recorders: Vec<Recorder>,
}

impl TypedCluster {
    pub(crate) fn spec(nodes: u64) -> SimSpec {
        SimSpec::new(nodes, 0, 2 * MS)
    }

    pub(crate) async fn start(spec: SimSpec) -> Self {
        let cluster = SimCluster::start(spec).await;
        let handles = cluster.nodes().map(|node| node.transport.handle());
        let managers = handles.map(|it| RaftManager::new(it, RaftManagerConfig::default()));
        Self {
            managers: managers.map(|it| it.expect("a valid config")).collect(),
            recorders: cluster.nodes().map(|_| Recorder::default()).collect(),
            cluster,
        }
    }

    /// Starts the group on the first three nodes of `spec`, with node 1 as its leader.
    pub(crate) async fn with_group(spec: SimSpec) -> (Self, [TypedGroup; 3]) {
        let nodes = Self::start(spec).await;
        let groups = [
            nodes.open(1).await,
            nodes.open(2).await,
            nodes.open(3).await,
        ];
        nodes.bootstrap(&groups[0]).await;
        (nodes, groups)
    }

    pub(crate) fn record(&self, node: u64) -> NodeRecord {
        NodeRecord::new(node, [self.cluster.address(node).to_string()])
    }

    /// Returns the commands that `node` has applied.
    pub(crate) fn applied(&self, node: usize) -> Vec<String> {
        let applied = self.recorders[node - 1].applied.lock();
        applied.expect("no panic").clone()
    }

    pub(crate) fn group_spec<C: RaftTypeConfig>(
        &self,
        node: usize,
        name: &str,
    ) -> GroupSpec<MemLog<C>, Recorder, MemorySnapshots> {
        let (name, id) = (GroupName::parse(name).expect("a name"), GroupId::new(1));
        let (raft, recorder) = (
            Arc::new(raft_config::lan()),
            self.recorders[node - 1].clone(),
        );
        GroupSpec::new(
            name,
            id,
            raft,
            MemLog::new(),
            recorder,
            MemorySnapshots::new(),
        )
    }

    pub(crate) async fn open(&self, node: usize) -> TypedGroup {
        let started = self.managers[node - 1].start_group(self.group_spec::<Types>(node, "orders"));
        started.await.expect("the group starts")
    }

    /// Starts the group with the types of the previous release.
    pub(crate) async fn open_old(&self, node: usize) -> Group<OldTypes, Recorder> {
        let spec = self.group_spec::<OldTypes>(node, "orders");
        let started = self.managers[node - 1].start_group(spec);
        started.await.expect("the group starts")
    }

    /// Bootstraps the group on node 1 with the voters 1, 2 and 3, and writes one command.
    pub(crate) async fn bootstrap(&self, first: &TypedGroup) {
        let voters = [1, 2, 3].map(|node| self.record(node));
        first.bootstrap(voters.into()).await.expect("bootstrapped");
        let written = first.propose(put("first", None), once()).await;
        assert_eq!(written.expect("written").leader, 1);
    }
}

pub(crate) fn once() -> RequestOptions {
    RequestOptions::until(Instant::now() + LIMIT)
}

pub(crate) fn put(key: &str, ttl: Option<u64>) -> Command {
    let key = key.to_owned();
    Command::Put { key, ttl }
}
