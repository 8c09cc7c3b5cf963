//! gRPC as a performance-conscious tonic user would set it up: one channel, raw bodies without
//! generated code, `TCP_NODELAY`, and windows and frames sized for bulk data.

use std::convert::Infallible;
use std::future::{Ready, ready};
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};

use bytes::{Buf, BufMut, Bytes};
use futures_util::stream::{self, Stream, StreamExt};
use quicraft_certs::{Authority, IssuedNode};
use tokio::task::JoinSet;
use tonic::body::Body;
use tonic::client;
use tonic::codec::{BufferSettings, Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::codegen::http::uri::PathAndQuery;
use tonic::codegen::{BoxFuture, Service, http};
use tonic::server::{self, ClientStreamingService, UnaryService};
use tonic::transport::server::TcpIncoming;
use tonic::transport::{
    Certificate, Channel, ClientTlsConfig, Endpoint, Identity, Server, ServerTlsConfig,
};
use tonic::{Request, Response, Status, Streaming};

use super::nodes::Nodes;
use super::{Caller, REPLY, arrived};
use crate::Failure;

const CALL: &str = "/quicraft.Bench/Call";
const TAKE: &str = "/quicraft.Bench/Take";

const STREAM_WINDOW_BYTES: u32 = 8 * 1024 * 1024;
const CONNECTION_WINDOW_BYTES: u32 = 32 * 1024 * 1024;
/// The maximum HTTP/2 frame size. The default of 16 KiB would split a 1 MiB message into 64 frames.
const FRAME_BYTES_MAX: u32 = 1024 * 1024;
/// Maximum number of concurrent calls. The default is 200.
const STREAMS_MAX: u32 = 4_096;

/// The maximum message size. The default of 4 MiB would reject a large batch.
const MESSAGE_BYTES_MAX: usize = 16 * 1024 * 1024;

/// A codec that passes bytes through unchanged. `reserve` is the message size, so buffers never
/// grow.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Raw {
    reserve: usize,
}

/// A codec sized for a small call and its framing.
pub(crate) const SMALL: Raw = Raw { reserve: 512 };

impl Codec for Raw {
    type Encode = Bytes;
    type Decode = Bytes;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        *self
    }

    fn decoder(&mut self) -> Self {
        *self
    }
}

impl Encoder for Raw {
    type Item = Bytes;
    type Error = Status;

    fn encode(&mut self, item: Bytes, into: &mut EncodeBuf<'_>) -> Result<(), Status> {
        into.put(item);
        Ok(())
    }

    fn buffer_settings(&self) -> BufferSettings {
        BufferSettings::new(self.reserve, 32 * 1024)
    }
}

impl Decoder for Raw {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, from: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(from.copy_to_bytes(from.remaining())))
    }

    fn buffer_settings(&self) -> BufferSettings {
        BufferSettings::new(self.reserve, 32 * 1024)
    }
}

/// Returns the server builder for a node.
pub(crate) fn server(authority: &Authority, node: &IssuedNode) -> Result<Server, Failure> {
    // tonic uses the process-wide provider. If one is already installed, it is this same one.
    drop(rustls::crypto::ring::default_provider().install_default());
    let tls = ServerTlsConfig::new()
        .identity(Identity::from_pem(node.certificate_pem(), node.key_pem()))
        .client_ca_root(Certificate::from_pem(authority.root_pem()));
    Ok(Server::builder()
        .tls_config(tls)?
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .max_frame_size(FRAME_BYTES_MAX)
        .max_concurrent_streams(STREAMS_MAX))
}

/// Returns an endpoint for connecting to the node at `address`, whose certificate must contain
/// `name`.
pub(crate) fn endpoint(
    authority: &Authority,
    node: &IssuedNode,
    address: SocketAddr,
    name: String,
) -> Result<Endpoint, Failure> {
    let tls = ClientTlsConfig::new()
        .ca_certificate(Certificate::from_pem(authority.root_pem()))
        .identity(Identity::from_pem(node.certificate_pem(), node.key_pem()))
        .domain_name(name);
    Ok(Endpoint::from_shared(format!("https://{address}"))?
        .tls_config(tls)?
        .tcp_nodelay(true)
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .max_frame_size(FRAME_BYTES_MAX))
}

// --- The server ----------------------------------------------------------------------------------

#[derive(Clone, Copy, Debug)]
struct Responder;

impl UnaryService<Bytes> for Responder {
    type Response = Bytes;
    type Future = Ready<Result<Response<Bytes>, Status>>;

    fn call(&mut self, _: Request<Bytes>) -> Self::Future {
        ready(Ok(Response::new(REPLY)))
    }
}

impl ClientStreamingService<Bytes> for Responder {
    type Response = Bytes;
    type Future = BoxFuture<Response<Bytes>, Status>;

    fn call(&mut self, request: Request<Streaming<Bytes>>) -> Self::Future {
        Box::pin(async move {
            let (mut messages, mut received) = (request.into_inner(), 0_u64);
            while let Some(message) = messages.message().await? {
                received += message.len() as u64;
            }
            let received = Bytes::copy_from_slice(&received.to_be_bytes());
            Ok(Response::new(received))
        })
    }
}

/// Hand-written routing in place of generated code.
impl Service<http::Request<Body>> for Responder {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<Self::Response, Infallible>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let responder = *self;
        match request.uri().path() {
            CALL => {
                Box::pin(
                    async move { Ok(server::Grpc::new(SMALL).unary(responder, request).await) },
                )
            }
            TAKE => Box::pin(async move {
                let mut grpc =
                    server::Grpc::new(SMALL).max_decoding_message_size(MESSAGE_BYTES_MAX);
                Ok(grpc.client_streaming(responder, request).await)
            }),
            path => {
                let status = Status::unimplemented(path.to_owned());
                Box::pin(async move { Ok(status.into_http()) })
            }
        }
    }
}

// --- The client ----------------------------------------------------------------------------------

/// A channel between the two nodes. Dropping it stops its tasks.
pub(crate) struct Tonic {
    channel: Channel,
    _tasks: JoinSet<()>,
}

impl Tonic {
    pub(crate) async fn start(nodes: &Nodes) -> Result<Self, Failure> {
        let incoming = TcpIncoming::bind((Ipv4Addr::LOCALHOST, 0).into())?.with_nodelay(Some(true));
        let address = incoming.local_addr()?;
        let server = server(&nodes.authority, &nodes.server)?;
        let mut tasks = JoinSet::new();
        tasks.spawn(async move {
            if let Err(error) = server.serve_with_incoming(Responder, incoming).await {
                eprintln!("tonic: server: {error}");
            }
        });
        let channel = endpoint(
            &nodes.authority,
            &nodes.client,
            address,
            Nodes::server_name(),
        )?
        .connect()
        .await?;
        Ok(Self {
            channel,
            _tasks: tasks,
        })
    }

    pub(crate) fn caller(&self) -> TonicCaller {
        TonicCaller(client::Grpc::new(self.channel.clone()))
    }
}

#[derive(Clone)]
pub(crate) struct TonicCaller(client::Grpc<Channel>);

impl Caller for TonicCaller {
    async fn call(&mut self, request: Bytes) -> Result<Bytes, Failure> {
        self.0.ready().await?;
        let path = PathAndQuery::from_static(CALL);
        let reply = self.0.unary(Request::new(request), path, SMALL).await?;
        Ok(reply.into_inner())
    }
}

impl TonicCaller {
    /// Sends `count` messages in one call, each copied into a new buffer, and waits until the other
    /// end has received them all.
    pub(crate) async fn bulk(&self, message: Bytes, count: u64) -> Result<(), Failure> {
        let (sent, size) = (message.len() as u64 * count, message.len());
        let read = move || Bytes::copy_from_slice(&message);
        let messages = stream::repeat_with(read).take(usize::try_from(count)?);
        arrived(sent, &self.stream(size, messages).await?)
    }

    /// Sends batches in one call until `stop` is set, and returns the number of bytes that the
    /// other end received.
    pub(crate) async fn append(&self, batch: Bytes, stop: Arc<AtomicBool>) -> Result<u64, Failure> {
        let size = batch.len();
        let mut first = true;
        // Send at least one batch so that the rate is defined.
        let running =
            move |_: &Bytes| ready(std::mem::take(&mut first) || !stop.load(Ordering::Relaxed));
        let reported = self.stream(size, stream::repeat(batch).take_while(running));
        Ok(u64::from_be_bytes(reported.await?.as_ref().try_into()?))
    }

    async fn stream(
        &self,
        size: usize,
        messages: impl Stream<Item = Bytes> + Send + 'static,
    ) -> Result<Bytes, Failure> {
        // Reserve space for the message and gRPC's five-byte prefix.
        let codec = Raw { reserve: size + 5 };
        let mut grpc = self.0.clone();
        grpc.ready().await?;
        let path = PathAndQuery::from_static(TAKE);
        let reported = grpc.client_streaming(Request::new(messages), path, codec);
        Ok(reported.await?.into_inner())
    }
}
