//! An openraft network on tonic, built as a performance-conscious user would build it.
//!
//! Each node has one mutual TLS channel to each other node. A group's appends are pipelined on a
//! bidirectional stream, and all other calls are unary. Messages are openraft's own types in
//! Quicraft's codec.
//!
//! The same clients can also call the target's Raft directly, with no encoding, copying or queueing,
//! which gives an upper bound for any network. Sharing the client type avoids compiling openraft
//! once more.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::fmt::Display;
use std::future::{Ready, ready};
use std::marker::PhantomData;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll};

use bytes::{Buf, BufMut, BytesMut};
use futures_util::{Stream, StreamExt, stream};
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::RPCOption;
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, StreamAppendResult, VoteRequest,
    VoteResponse,
};
use openraft::type_config::alias::{SnapshotOf, VoteOf};
use openraft::{AnyError, BasicNode, OptionalSend, RaftNetworkFactory, RaftNetworkV2};
use quicraft_certs::{Authority, ClusterName, IssuedNode, NodeId};
use quicraft_tests::raft::TypeConfig;
use quicraft_transport::internal::{Codec as _, RaftCodec};
use quicraft_transport::openraft_010::CodecError;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::task::JoinSet;
use tonic::body::Body;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::codegen::http::uri::PathAndQuery;
use tonic::codegen::{self, Service, http};
use tonic::metadata::MetadataValue;
use tonic::server::{self, StreamingService, UnaryService};
use tonic::transport::Channel;
use tonic::transport::server::TcpIncoming;
use tonic::{Request, Response, Status, Streaming, client};

use super::network::{Data, GroupRaft, NODES, Network};
use crate::Failure;
use crate::peers::tonic as tuned;

const CLUSTER: &str = "bench.example";

/// The gRPC path for each kind of message.
const APPEND: &str = "/quicraft.Raft/Append";
const HEARTBEAT: &str = "/quicraft.Raft/Heartbeat";
const VOTE: &str = "/quicraft.Raft/Vote";
const PRE_VOTE: &str = "/quicraft.Raft/PreVote";

/// The header that carries the group ID.
const GROUP: &str = "group";

type Append = AppendEntriesRequest<TypeConfig>;
type Appended = AppendResult<TypeConfig>;
/// The serializable form of [`Appended`].
type AppendReply = StreamAppendResult<TypeConfig>;
type Vote = VoteRequest<TypeConfig>;
type Voted = VoteResponse<TypeConfig>;
type Failed = RPCError<TypeConfig>;

/// The servers and channels of all nodes.
pub(crate) struct Grpc {
    groups: BTreeMap<u64, Groups>,
    /// The channels, keyed by source node and then target node.
    channels: BTreeMap<u64, BTreeMap<u64, Target>>,
    /// Dropping this stops the servers.
    _servers: JoinSet<()>,
}

impl Grpc {
    /// Returns a network of function calls.
    pub(super) fn direct() -> Self {
        let groups: BTreeMap<_, _> = NODES.map(|node| (node, Groups::default())).into();
        let targets = NODES.map(|node| (node, Target::Direct(Arc::clone(&groups[&node]))));
        Self {
            channels: NODES.map(|node| (node, targets.clone().into())).into(),
            groups,
            _servers: JoinSet::new(),
        }
    }

    /// Starts a server for each node, and connects all channels.
    pub(super) async fn start() -> Result<Self, Failure> {
        let authority = Authority::new(ClusterName::new(CLUSTER)?)?;
        let mut issued = BTreeMap::new();
        for node in NODES {
            issued.insert(node, authority.issue(NodeId::new(node)?)?);
        }
        let (mut groups, mut addresses) = (BTreeMap::new(), BTreeMap::new());
        let mut servers = JoinSet::new();
        for (&node, certificate) in &issued {
            let incoming = TcpIncoming::bind((Ipv4Addr::LOCALHOST, 0).into())?;
            let incoming = incoming.with_nodelay(Some(true));
            addresses.insert(node, incoming.local_addr()?);
            let served: &Groups = groups.entry(node).or_default();
            let service = RaftGrpc(Arc::clone(served));
            let server = tuned::server(&authority, certificate)?;
            servers.spawn(async move {
                if let Err(error) = server.serve_with_incoming(service, incoming).await {
                    eprintln!("tonic: node {node}: {error}");
                }
            });
        }
        let mut channels = BTreeMap::new();
        for (&node, certificate) in &issued {
            let to_others = connect(&authority, certificate, node, &addresses).await?;
            channels.insert(node, to_others);
        }
        Ok(Self {
            groups,
            channels,
            _servers: servers,
        })
    }
}

impl Network for Grpc {
    type Factory = GrpcFactory;

    fn factory(&mut self, node: u64, group: u64) -> Result<GrpcFactory, Failure> {
        let channels = self.channels.get(&node).ok_or("no such node")?.clone();
        Ok(GrpcFactory { channels, group })
    }

    fn serve(&mut self, node: u64, group: u64, raft: GroupRaft) -> Result<(), Failure> {
        let groups = self.groups.get(&node).ok_or("no such node")?;
        let mut groups = groups.lock().unwrap_or_else(PoisonError::into_inner);
        groups.insert(group, raft);
        Ok(())
    }

    async fn stop(self) -> Result<(), Failure> {
        // Break the reference cycle between the Rafts and their networks.
        for groups in self.groups.values() {
            let mut groups = groups.lock().unwrap_or_else(PoisonError::into_inner);
            groups.clear();
        }
        Ok(())
    }
}

/// Connects a node to all other nodes.
async fn connect(
    authority: &Authority,
    certificate: &IssuedNode,
    own: u64,
    addresses: &BTreeMap<u64, SocketAddr>,
) -> Result<BTreeMap<u64, Target>, Failure> {
    let mut channels = BTreeMap::new();
    for (&other, &address) in addresses.iter().filter(|(other, _)| **other != own) {
        let name = format!("node-{other}.{CLUSTER}");
        let endpoint = tuned::endpoint(authority, certificate, address, name)?;
        channels.insert(other, Target::Channel(endpoint.connect().await?));
    }
    Ok(channels)
}

// --- The client ----------------------------------------------------------------------------------

/// The way to reach another node.
#[derive(Clone)]
enum Target {
    Channel(Channel),
    Direct(Groups),
}

/// Creates the network clients of one group on one node.
#[derive(Clone)]
pub(crate) struct GrpcFactory {
    channels: BTreeMap<u64, Target>,
    group: u64,
}

impl GrpcFactory {
    fn client(&self, target: u64, heartbeats: bool) -> GrpcClient {
        GrpcClient {
            target: self.channels.get(&target).cloned(),
            group: self.group,
            heartbeats,
        }
    }
}

impl RaftNetworkFactory<TypeConfig> for GrpcFactory {
    type Network = GrpcClient;

    async fn new_client(&mut self, target: u64, _: &BasicNode) -> GrpcClient {
        self.client(target, false)
    }

    async fn new_heartbeat_client(&mut self, target: u64, _: &BasicNode) -> GrpcClient {
        self.client(target, true)
    }
}

/// A client for one group's Raft on one target node.
pub(crate) struct GrpcClient {
    /// `None` if the target node is unknown.
    target: Option<Target>,
    group: u64,
    /// Whether this client sends heartbeats, each as a unary call.
    heartbeats: bool,
}

impl GrpcClient {
    fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        let group = MetadataValue::from(self.group);
        request.metadata_mut().insert(GROUP, group);
        request
    }

    /// Returns the target's Raft, if it is called directly.
    fn direct(&self) -> Option<GroupRaft> {
        match &self.target {
            Some(Target::Direct(groups)) => find(groups, self.group),
            _ => None,
        }
    }

    async fn grpc(&self) -> Result<client::Grpc<Channel>, Failed> {
        let Some(Target::Channel(channel)) = &self.target else {
            return Err(unreachable(AnyError::error("no such node or group")));
        };
        let mut grpc = client::Grpc::new(channel.clone());
        grpc.ready().await.map_err(unreachable)?;
        Ok(grpc)
    }

    async fn unary<Out, In>(&self, path: &'static str, message: Out) -> Result<In, Failed>
    where
        Out: Serialize + Send + Sync + 'static,
        In: DeserializeOwned + Send + Sync + 'static,
    {
        let path = PathAndQuery::from_static(path);
        let request = self.request(message);
        let mut grpc = self.grpc().await?;
        let response = grpc.unary(request, path, Messages::new()).await;
        response
            .map(|response| response.into_inner())
            .map_err(broken)
    }

    async fn heartbeat(&self, request: Append) -> Result<Appended, Failed> {
        let response: AppendReply = self.unary(HEARTBEAT, request).await?;
        Ok(response.map_err(Into::into))
    }
}

fn unreachable(error: impl std::error::Error + 'static) -> Failed {
    Unreachable::new(&error).into()
}

fn broken(status: Status) -> Failed {
    NetworkError::new(&status).into()
}

impl RaftNetworkV2<TypeConfig> for GrpcClient {
    type SnapshotData = Data;

    async fn append_entries(&mut self, request: Append, _: RPCOption) -> Result<Appended, Failed> {
        match self.direct() {
            Some(raft) => raft.append_entries(request).await.map_err(unreachable),
            None => self.heartbeat(request).await,
        }
    }

    fn stream_append<'s, I>(
        &'s mut self,
        input: I,
        _: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, Result<Appended, Failed>>, Failed>>
    where
        I: Stream<Item = Append> + OptionalSend + Unpin + 'static,
    {
        let this: &'s Self = self;
        Box::pin(async move {
            if let Some(raft) = this.direct() {
                // openraft reads the requests in a task, which must end when the responses are dropped.
                let (alive, dropped) = tokio::sync::oneshot::channel::<()>();
                let responses = raft.stream_append(input.take_until(dropped));
                let responses = responses.map(move |response| {
                    let _alive = &alive;
                    response.map_err(unreachable)
                });
                return Ok(responses.boxed());
            }
            if this.heartbeats {
                let responses = stream::unfold(input, move |mut input| async move {
                    let request = input.next().await?;
                    Some((this.heartbeat(request).await, input))
                });
                return Ok(responses.boxed());
            }
            let mut grpc = this.grpc().await?;
            let path = PathAndQuery::from_static(APPEND);
            let codec = Messages::<Append, AppendReply>::new();
            let responses = grpc.streaming(this.request(input), path, codec).await;
            let responses = responses.map_err(broken)?.into_inner();
            let responses =
                responses.map(|response| Ok(response.map_err(broken)?.map_err(Into::into)));
            Ok(responses.boxed())
        })
    }

    async fn vote(&mut self, request: Vote, _: RPCOption) -> Result<Voted, Failed> {
        match self.direct() {
            Some(raft) => raft.vote(request).await.map_err(unreachable),
            None => self.unary(VOTE, request).await,
        }
    }

    async fn pre_vote(&mut self, request: Vote, _: RPCOption) -> Result<Voted, Failed> {
        match self.direct() {
            Some(raft) => raft.pre_vote(request).await.map_err(unreachable),
            None => self.unary(PRE_VOTE, request).await,
        }
    }

    /// Always fails. No follower in this benchmark lags far enough to need a snapshot.
    async fn full_snapshot(
        &mut self,
        _: VoteOf<TypeConfig>,
        _: SnapshotOf<TypeConfig, Data>,
        _: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let unserved = AnyError::error("this benchmark does not send snapshots");
        Err(Unreachable::new(&unserved).into())
    }
}

// --- The server ----------------------------------------------------------------------------------

/// A node's Raft instances, keyed by group ID.
type Groups = Arc<Mutex<BTreeMap<u64, GroupRaft>>>;

fn find(groups: &Groups, group: u64) -> Option<GroupRaft> {
    let groups = groups.lock().unwrap_or_else(PoisonError::into_inner);
    groups.get(&group).cloned()
}

/// The gRPC service for all groups on a node.
#[derive(Clone)]
struct RaftGrpc(Groups);

impl RaftGrpc {
    fn raft(&self, request: &http::Request<Body>) -> Option<GroupRaft> {
        let group = request.headers().get(GROUP)?.to_str().ok()?.parse().ok()?;
        find(&self.0, group)
    }
}

impl Service<http::Request<Body>> for RaftGrpc {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = codegen::BoxFuture<Self::Response, Infallible>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let Some(raft) = self.raft(&request) else {
            let status = Status::not_found("no such group");
            return Box::pin(ready(Ok(status.into_http())));
        };
        match request.uri().path() {
            APPEND => Box::pin(async move {
                let mut grpc = server::Grpc::new(Messages::<AppendReply, Append>::new());
                Ok(grpc.streaming(Appends(raft), request).await)
            }),
            HEARTBEAT => Box::pin(async move {
                let mut grpc = server::Grpc::new(Messages::new());
                Ok(grpc.unary(Heartbeats(raft), request).await)
            }),
            VOTE => Box::pin(async move {
                let mut grpc = server::Grpc::new(Messages::new());
                Ok(grpc.unary(Votes { raft, pre: false }, request).await)
            }),
            PRE_VOTE => Box::pin(async move {
                let mut grpc = server::Grpc::new(Messages::new());
                Ok(grpc.unary(Votes { raft, pre: true }, request).await)
            }),
            path => {
                let status = Status::unimplemented(path.to_owned());
                Box::pin(ready(Ok(status.into_http())))
            }
        }
    }
}

fn stopped(error: impl Display) -> Status {
    Status::unavailable(error.to_string())
}

struct Appends(GroupRaft);

impl StreamingService<Append> for Appends {
    type Response = AppendReply;
    type ResponseStream = BoxStream<'static, Result<AppendReply, Status>>;
    type Future = Ready<Result<Response<Self::ResponseStream>, Status>>;

    fn call(&mut self, request: Request<Streaming<Append>>) -> Self::Future {
        // End the request stream on an error. The leader learns the cause from the response stream.
        let requests = request.into_inner().scan((), |(), item| ready(item.ok()));
        let responses = self.0.stream_append(requests);
        let responses =
            responses.map(|response| Ok(response.map_err(stopped)?.map_err(Into::into)));
        ready(Ok(Response::new(responses.boxed())))
    }
}

struct Heartbeats(GroupRaft);

impl UnaryService<Append> for Heartbeats {
    type Response = AppendReply;
    type Future = codegen::BoxFuture<Response<Self::Response>, Status>;

    fn call(&mut self, request: Request<Append>) -> Self::Future {
        let raft = self.0.clone();
        Box::pin(async move {
            let response = raft.append_entries(request.into_inner()).await;
            Ok(Response::new(
                response.map_err(stopped)?.map_err(Into::into),
            ))
        })
    }
}

struct Votes {
    raft: GroupRaft,
    pre: bool,
}

impl UnaryService<Vote> for Votes {
    type Response = Voted;
    type Future = codegen::BoxFuture<Response<Self::Response>, Status>;

    fn call(&mut self, request: Request<Vote>) -> Self::Future {
        let (raft, pre, request) = (self.raft.clone(), self.pre, request.into_inner());
        Box::pin(async move {
            let response = if pre {
                raft.pre_vote(request).await
            } else {
                raft.vote(request).await
            };
            response.map(Response::new).map_err(stopped)
        })
    }
}

// --- The codec -----------------------------------------------------------------------------------

/// A codec that encodes `Out` and decodes `In`.
struct Messages<Out, In>(PhantomData<fn(Out) -> In>);

impl<Out, In> Messages<Out, In> {
    const fn new() -> Self {
        Self(PhantomData)
    }
}

impl<Out, In> Codec for Messages<Out, In>
where
    Out: Serialize + Send + 'static,
    In: DeserializeOwned + Send + 'static,
{
    type Encode = Out;
    type Decode = In;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self::new()
    }

    fn decoder(&mut self) -> Self {
        Self::new()
    }
}

impl<Out: Serialize, In> Encoder for Messages<Out, In> {
    type Item = Out;
    type Error = Status;

    fn encode(&mut self, item: Out, into: &mut EncodeBuf<'_>) -> Result<(), Status> {
        let mut bytes = BytesMut::new();
        RaftCodec::encode(&item, &mut bytes).map_err(unusable)?;
        into.put(bytes);
        Ok(())
    }
}

impl<Out, In: DeserializeOwned> Decoder for Messages<Out, In> {
    type Item = In;
    type Error = Status;

    fn decode(&mut self, from: &mut DecodeBuf<'_>) -> Result<Option<In>, Status> {
        let bytes = from.copy_to_bytes(from.remaining());
        RaftCodec::decode(&bytes).map(Some).map_err(unusable)
    }
}

fn unusable(error: CodecError) -> Status {
    Status::internal(error.to_string())
}
