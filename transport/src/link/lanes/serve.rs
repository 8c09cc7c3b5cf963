//! Accepts the streams that a peer opens and dispatches them to their lanes.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use quinn::{RecvStream, SendStream};
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::close::StreamCode;
use crate::frame::{FrameKind, Lane};
use crate::limits::{HELLO_LIMIT, STREAMS_MAX};
use crate::link::connection::Connection;
use crate::link::lanes::response::refuse_unreadable;
use crate::link::lanes::{append, call, snapshot};
use crate::link::quic::config::StreamGrant;

/// Accepts the streams that the peer opens, until the link ends.
pub(crate) async fn accept_streams(link: Arc<Connection>) {
    let mut streams = JoinSet::new();
    let mut grant = StreamGrant::first();
    loop {
        tokio::select! {
            accepted = link.quic.accept_bi() => match accepted {
                Ok((send, recv)) => {
                    // quinn enforces this limit on the peer. Any stream beyond it is dropped.
                    if streams.len() <= STREAMS_MAX {
                        streams.spawn(serve_stream(Arc::clone(&link), send, recv));
                        grant.follow(&link.quic, link.handshake.dialled, streams.len());
                    }
                }
                Err(_) => return,
            },
            Some(_) = streams.join_next() => {}
        }
        link.peer_streams.store(streams.len(), Ordering::Relaxed);
    }
}

/// Reads the first frame header of a stream and passes the stream to its lane.
async fn serve_stream(link: Arc<Connection>, mut send: SendStream, recv: RecvStream) {
    let mut reader = link.reader(recv);
    // Protocol rule L5: the first header identifies the stream's lane. Its body may take longer on
    // a slow path, so each lane applies its own timeout to that.
    let header = match timeout(HELLO_LIMIT, reader.header()).await {
        Ok(Ok(Some(header))) => header,
        Ok(Ok(None)) => return,
        Ok(Err(error)) => return refuse_unreadable(&link, &mut send, &mut reader, error).await,
        Err(_) => return reader.stop(StreamCode::Malformed),
    };

    let is_part = header.kind == FrameKind::Part && header.lane == Lane::Append;
    if header.kind != FrameKind::Call && !is_part {
        return reader.stop(StreamCode::Malformed);
    }

    match header.lane {
        Lane::Append => append::receiver::serve(link, header, reader, send).await,
        Lane::Call => call::server::serve(link, header, reader, send).await,
        Lane::Snapshot => snapshot::receiver::serve(link, header, reader, send).await,
        // The Control lane only uses the handshake's stream.
        Lane::Control => reader.stop(StreamCode::Malformed),
    }
}
