//! Frames over a single TLS-over-TCP connection, as an expert would write it without a framework.

use std::sync::Arc;

use bytes::BytesMut;
use quicraft_certs::{client_config, server_config, server_name};
use tokio::io::{AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader, ReadHalf, WriteHalf, split};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio_rustls::{TlsAcceptor, TlsConnector, TlsStream};

use super::REPLY;
use super::framed::{FramedCaller, Incoming, Pending, Queue, queue, replies};
use super::nodes::Nodes;
use crate::Failure;

/// The header holds only the length, kind and ID.
const HEADER: usize = 16;

/// The read buffer size, in bytes.
const READ_BYTES: usize = 64 * 1024;

/// A buffered TLS stream. rustls reads 4 KiB at a time, which would otherwise be one system call
/// each.
type Stream = TlsStream<BufReader<TcpStream>>;

/// A connection between the two nodes. Dropping it stops its tasks.
pub(crate) struct Tls {
    caller: FramedCaller,
    _tasks: JoinSet<()>,
}

impl Tls {
    pub(crate) async fn start(nodes: &Nodes) -> Result<Self, Failure> {
        let (client_store, server_store) =
            (nodes.store(&nodes.client)?, nodes.store(&nodes.server)?);
        let connector = TlsConnector::from(Arc::new(client_config(&client_store)?));
        let acceptor = TlsAcceptor::from(Arc::new(server_config(&server_store)?));
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let address = listener.local_addr()?;
        let name = server_name(
            server_store.identity().cluster(),
            server_store.identity().node(),
        );
        let dialling = async {
            let tcp = buffered(TcpStream::connect(address).await?)?;
            Ok::<_, Failure>(connector.connect(name, tcp).await?)
        };
        let accepting = async {
            let tcp = buffered(listener.accept().await?.0)?;
            Ok::<_, Failure>(acceptor.accept(tcp).await?)
        };
        let (dialled, accepted) = tokio::try_join!(dialling, accepting)?;
        let pending = Pending::default();
        let (caller, queue) = queue(&pending);
        let (from_server, to_server) = split(TlsStream::from(dialled));
        let mut tasks = JoinSet::new();
        let ends = pending.clone();
        tasks.spawn(async move {
            let ended = tokio::select! {
                ended = write(queue, to_server) => ended,
                ended = read(&ends, from_server) => ended,
            };
            ends.close();
            report("client", ended);
        });
        tasks.spawn(async move { report("server", serve(TlsStream::from(accepted)).await) });
        Ok(Self {
            caller,
            _tasks: tasks,
        })
    }

    pub(crate) fn caller(&self) -> FramedCaller {
        self.caller.clone()
    }
}

fn buffered(tcp: TcpStream) -> Result<BufReader<TcpStream>, Failure> {
    tcp.set_nodelay(true)?;
    Ok(BufReader::with_capacity(READ_BYTES, tcp))
}

fn report(who: &str, ended: Result<(), Failure>) {
    if let Err(error) = ended {
        eprintln!("TLS over TCP: {who}: {error}");
    }
}

async fn write(mut queue: Queue, mut stream: WriteHalf<Stream>) -> Result<(), Failure> {
    while let Some(batch) = queue.gather::<HEADER>().await {
        stream.write_all(&batch.joined).await?;
        if let Some(bulk) = batch.bulk {
            stream.write_all(&bulk).await?;
        }
        stream.flush().await?;
    }
    Ok(())
}

async fn read(pending: &Pending, mut stream: ReadHalf<Stream>) -> Result<(), Failure> {
    let mut incoming = Incoming::<HEADER>::default();
    loop {
        incoming.buffer.reserve(READ_BYTES);
        if stream.read_buf(&mut incoming.buffer).await? == 0 {
            return Ok(());
        }
        pending.answer(&mut incoming)?;
    }
}

/// Serves calls, responding directly from the reading task.
async fn serve(mut stream: Stream) -> Result<(), Failure> {
    let mut incoming = Incoming::<HEADER>::default();
    let mut responses = BytesMut::new();
    loop {
        incoming.buffer.reserve(READ_BYTES);
        if stream.read_buf(&mut incoming.buffer).await? == 0 {
            return Ok(());
        }
        replies(&mut incoming, &REPLY, &mut responses)?;
        send(&mut stream, &mut responses).await?;
    }
}

async fn send(stream: &mut (impl AsyncWrite + Unpin), bytes: &mut BytesMut) -> Result<(), Failure> {
    if bytes.is_empty() {
        return Ok(());
    }
    stream.write_all(bytes).await?;
    stream.flush().await?;
    bytes.clear();
    Ok(())
}
