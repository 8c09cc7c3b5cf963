//! The three-message handshake that follows TLS, for both the dialling and the accepting node.
//!
//! With only two messages, the dialling node could send a call on a connection that the accepting
//! node is about to replace. The third message lets the accepting node wait until it knows that the
//! dialling node has started using the connection.

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::BytesMut;
use quinn::{ConnectionError, RecvStream, SendStream};
use tokio::time::timeout;

use super::adopt::{adopt, start};
use super::failure::{HandshakeFailure, refusal, wait_text};
use super::unadmitted::Unadmitted;
use super::{Finally, probe};
use crate::admission::{Candidate, Learned, Rank};
use crate::close::{CloseClass, CloseCode};
use crate::connection_state::ConnectionEvent;
use crate::frame::{
    CONTROL_PRIORITY, Confirm, HANDSHAKE_PREFIX_BYTES, HandshakeError, HandshakeMessage, Hello,
    Introduction, Welcome, handshake_length, has_ages,
};
use crate::limits::{HELLO_LIMIT, PROBE_LIMIT_MAX};
use crate::link::node::LocalNode;
use crate::link::peer_state::Peer;
use crate::lock::lock;

/// Builds the information about this node that is sent in a `Hello` or `Welcome`. The codec and
/// Raft message version are those of the lowest of `versions`, and the fields those of the highest.
fn introduce(peer: &Peer, generation: u64, versions: RangeInclusive<u16>) -> Introduction {
    let local = &peer.local;
    let facts = local.facts(*versions.start());
    let (last_met, ages) = local.last_met(peer.id());
    Introduction {
        cluster: facts.cluster,
        cluster_uid: facts.cluster_uid,
        from: local.node,
        boot: local.boot,
        epoch: local.epoch,
        generation,
        features: 0,
        codec: facts.codec,
        raft_wire: facts.raft_wire,
        frame_bytes_max: u32::try_from(local.config.frame_bytes_max).unwrap_or(u32::MAX),
        entry_bytes_max: u32::try_from(local.config.entry_bytes_max).unwrap_or(u32::MAX),
        release: local.release,
        restored: local.restore.is_reported(),
        ancestors: local.restore.ancestors(),
        last_met,
        request_bytes_max: u32::try_from(local.config.request_bytes_max()).unwrap_or(u32::MAX),
        last_restore: local.restore.last_restore(),
        ages: has_ages(*versions.end()).then_some(ages),
    }
}

/// Runs the handshake for an outgoing connection that has completed TLS. On success, the connection
/// becomes the link to the peer. If this node refuses the peer, the connection is closed with the
/// corresponding close code.
pub(crate) async fn dial_side(
    peer: &Peer,
    unadmitted: Unadmitted,
    generation: u64,
) -> Result<(), HandshakeFailure> {
    let quic = unadmitted.quic.clone();
    let responder = unadmitted.certificate.identity().node();
    let mut stream = None;
    let result = dial_messages(peer, unadmitted, generation, &mut stream)
        .await
        .map_err(|failure| failure.unless_forged(&quic));
    close_refused(&quic, &result, stream);
    result.map_err(|failure| failure.unless_misdialled(peer.id(), responder))
}

/// Exchanges the messages of an outgoing handshake. After a failure, the stream is left in `held`, so
/// that the caller can close the connection before the stream ends.
async fn dial_messages(
    peer: &Peer,
    unadmitted: Unadmitted,
    generation: u64,
    held: &mut Option<MessageStream>,
) -> Result<(), HandshakeFailure> {
    let local = &peer.local;
    let quic = unadmitted.quic.clone();
    let stream = held.insert(MessageStream::new(&quic, quic.open_bi()).await?);

    let hello = Hello {
        version_min: local.versions.min(),
        version_max: local.versions.max(),
        to: peer.id(),
        // Protocol rule V3: the codec and Raft message version in a `Hello` are those of the lowest
        // version.
        introduction: introduce(
            peer,
            generation,
            local.versions.min()..=local.versions.max(),
        ),
    };
    stream.write(hello.encode()).await?;
    // Allow extra time, because the acceptor may first have to probe an existing connection.
    let welcome = stream
        .read(HandshakeMessage::Welcome, Welcome::decode, PROBE_LIMIT_MAX)
        .await?;

    let theirs = &welcome.introduction;
    let versions = (welcome.version, welcome.version);
    let screened = unadmitted.screen(local, theirs, welcome.you, Some(peer.id()), versions)?;
    local.check_before_probe(theirs)?;
    let dialled = true;
    let candidate = candidate(local, theirs, generation, dialled);
    probe::check_admission(peer, &candidate).await?;
    local.check_lineage(theirs)?;

    // Protocol rule H6: the dialer adopts the connection on `Welcome`, the acceptor on `Confirm`.
    let adopted = adopt(peer, unadmitted, screened, candidate, theirs, dialled)?;
    if let Err(error) = stream.write(Confirm::new(generation).encode()).await {
        adopted.link.close(CloseCode::ProtocolError);
        return Err(error);
    }
    if let Some(stream) = held.take() {
        start(adopted, stream.send, stream.recv);
    }
    Ok(())
}

/// Runs the handshake for an incoming connection that has completed TLS. On success, the connection
/// is registered with the peer's state machine, normally as the new link. If this node refuses the
/// peer, the connection is closed with the corresponding close code.
pub(crate) async fn accept_side(
    local: &Arc<LocalNode>,
    unadmitted: Unadmitted,
) -> Result<(), HandshakeFailure> {
    let quic = unadmitted.quic.clone();
    let certified = unadmitted.certificate.identity().node();
    let mut stream = None;
    let result = accept_messages(local, unadmitted, &mut stream).await;

    match (&result, local.known_peer(certified)) {
        (Err(HandshakeFailure::Refused(refusal)), Some(peer)) => {
            peer.was_refused(quic.remote_address(), refusal);
        }
        (Err(HandshakeFailure::Refused(refusal)), None) => {
            local
                .events
                .refused(certified, quic.remote_address(), refusal);
        }
        // This node admitted the peer, but the peer then refused this node.
        (Err(HandshakeFailure::ByPeer { code, .. }), Some(peer)) => peer.refused_us(*code),
        _ => {}
    }
    close_refused(&quic, &result, stream);
    result
}

/// Exchanges the messages of an incoming handshake. `held` is used as in [`dial_messages`].
async fn accept_messages(
    local: &Arc<LocalNode>,
    unadmitted: Unadmitted,
    held: &mut Option<MessageStream>,
) -> Result<(), HandshakeFailure> {
    let quic = unadmitted.quic.clone();
    let stream = held.insert(MessageStream::new(&quic, quic.accept_bi()).await?);
    let hello = stream
        .read(HandshakeMessage::Hello, Hello::decode, Duration::ZERO)
        .await?;

    let theirs = &hello.introduction;
    let versions = (hello.version_min, hello.version_max);
    let screened = match unadmitted.screen(local, theirs, hello.to, None, versions) {
        Ok(screened) => screened,
        Err(refusal) => {
            let has_other_uid =
                theirs.cluster_uid != 0 && theirs.cluster_uid != local.cluster_uid();
            if refusal.code == CloseCode::WrongCluster && has_other_uid && hello.to == local.node {
                let dialer = unadmitted.certificate.identity().node();
                local.expected_by.record(dialer, theirs.cluster_uid);
            }
            return Err(refusal.into());
        }
    };
    local.check_before_probe(theirs)?;

    let peer = local.peer(screened.proven.node());
    let generation = theirs.generation;
    peer.state
        .counters
        .handshakes
        .fetch_add(1, Ordering::Relaxed);
    // Tell the state machine that an incoming handshake is in progress until this function returns.
    peer.feed(ConnectionEvent::Approached);
    let _ended = Finally(|| peer.feed(ConnectionEvent::Receded));
    lock(&peer.state.machine).observe(theirs.boot, generation);

    let dialled = false;
    let candidate = candidate(local, theirs, generation, dialled);
    tokio::select! {
        checked = probe::check_admission(&peer, &candidate) => checked?,
        // If the new connection closes, cancel the probe that it caused.
        error = quic.closed() => return Err(HandshakeFailure::ended(&error)),
    }
    local.check_lineage(theirs)?;

    let welcome = Welcome {
        // Protocol rule V3: the highest version that both sides support.
        version: screened.version,
        you: peer.id(),
        introduction: introduce(&peer, generation, screened.version..=screened.version),
    };
    stream.write(welcome.encode()).await?;
    let confirm = stream
        .read(HandshakeMessage::Confirm, Confirm::decode, Duration::ZERO)
        .await?;
    if confirm.generation != generation {
        let detail = "the Confirm does not match the Hello";
        return Err(refusal(CloseCode::BadHello, detail));
    }

    let adopted = adopt(&peer, unadmitted, screened, candidate, theirs, dialled)?;
    local.found(peer.id(), Learned::Linked, [quic.remote_address()]);
    if let Some(stream) = held.take() {
        start(adopted, stream.send, stream.recv);
    }
    Ok(())
}

fn candidate(
    local: &LocalNode,
    theirs: &Introduction,
    generation: u64,
    dialled: bool,
) -> Candidate {
    let is_smaller = local.node < theirs.from;
    let dialer_is_smaller = if dialled { is_smaller } else { !is_smaller };
    Candidate {
        connection: local.next_connection(),
        boot: theirs.boot,
        epoch: theirs.epoch,
        rank: Rank {
            generation,
            dialer_is_smaller,
        },
    }
}

/// Closes the connection if this node has refused the peer, and then drops the handshake stream.
///
/// The order matters, because dropping the stream finishes it. If the peer saw the end of the
/// stream before the close, it would report a truncated message instead of the close code.
fn close_refused(
    quic: &quinn::Connection,
    result: &Result<(), HandshakeFailure>,
    _stream: Option<MessageStream>,
) {
    if let Err(HandshakeFailure::Refused(refusal)) = result {
        // Protocol rule C4: the close reason reveals no details. The code is specific, so that both
        // operators can see it, but the explanation stays in the local log.
        let text = match refusal.code.class() {
            CloseClass::RetryAfter => wait_text(refusal.retry_after),
            CloseClass::Retry | CloseClass::Fatal => String::new(),
        };
        quic.close(refusal.code.varint(), text.as_bytes());
    }
}

/// The QUIC stream that carries the handshake messages. After the handshake, the same stream
/// carries the Control lane. Protocol rule H5: each message has [`HELLO_LIMIT`] to be sent or received.
struct MessageStream {
    quic: quinn::Connection,
    send: SendStream,
    recv: RecvStream,
}

impl MessageStream {
    async fn new(
        quic: &quinn::Connection,
        opened: impl Future<Output = Result<(SendStream, RecvStream), ConnectionError>>,
    ) -> Result<Self, HandshakeFailure> {
        let (send, recv) = match timeout(HELLO_LIMIT, opened).await {
            Ok(Ok(stream)) => stream,
            Ok(Err(error)) => return Err(HandshakeFailure::ended(&error)),
            Err(_) => {
                let detail = "no stream was opened for the Hello in time";
                return Err(refusal(CloseCode::HelloTimeout, detail));
            }
        };

        drop(send.set_priority(CONTROL_PRIORITY));
        Ok(Self {
            quic: quic.clone(),
            send,
            recv,
        })
    }

    async fn write(&mut self, message: BytesMut) -> Result<(), HandshakeFailure> {
        match timeout(HELLO_LIMIT, self.send.write_all(&message)).await {
            Ok(Ok(())) => Ok(()),
            Ok(Err(error)) => Err(HandshakeFailure::broken(&self.quic, &error)),
            Err(_) => Err(refusal(
                CloseCode::HelloTimeout,
                "a handshake message could not be sent",
            )),
        }
    }

    /// Reads one message. The prefix is read first, so that the length is validated before the rest
    /// is read.
    async fn read<T>(
        &mut self,
        message: HandshakeMessage,
        decode: impl FnOnce(&[u8]) -> Result<T, HandshakeError>,
        extra_time: Duration,
    ) -> Result<T, HandshakeFailure> {
        let broken = |error| HandshakeFailure::broken(&self.quic, &error);
        let reading = async {
            let mut prefix = [0; HANDSHAKE_PREFIX_BYTES];
            self.recv.read_exact(&mut prefix).await.map_err(broken)?;
            let mut fields = vec![0; handshake_length(prefix, message)?];
            self.recv.read_exact(&mut fields).await.map_err(broken)?;
            Ok(decode(&fields)?)
        };

        match timeout(HELLO_LIMIT + extra_time, reading).await {
            Ok(result) => result,
            Err(_) => Err(refusal(
                CloseCode::HelloTimeout,
                "a handshake message did not arrive in time",
            )),
        }
    }
}
