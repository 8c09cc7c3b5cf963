//! The stream that a node's small outgoing calls share.
//!
//! There is at most one such stream per connection. It is opened by the first call, and reopened if
//! it ends. Responses may arrive in any order. If a call is dropped after being sent, a `Cancel`
//! frame follows it. When the stream ends, calls that were already sent fail, and queued calls use
//! the next stream.

use std::collections::VecDeque;
use std::sync::Arc;

use quinn::{SendStream, WriteError};
use tokio::time::timeout;

use crate::close::StreamCode;
use crate::frame::{Frame, FrameKind, Lane};
use crate::limits::{CALL_WRITE_FRAMES_MAX, HELLO_LIMIT, REPLY_FREE_BYTES_MAX};
use crate::link::connection::Connection;
use crate::link::io::call_queue::{CallQueue, LINK_ENDED};
use crate::link::io::send_queue::{Join, Queued, SendQueueFull};
use crate::link::io::stream::FrameReader;
use crate::link::lanes::response::{is_call_response, parse_response};

/// Returns the maximum number of frames per write, which is about a quarter of the calls in flight.
///
/// Writing all calls together would make the two nodes take turns: the peer would wait for the
/// write, and the callers would then wait for all the responses. Smaller writes let both nodes work
/// in parallel. The result is never below 32, because very small writes cost more than they gain.
fn frames_of_write(in_flight: usize) -> usize {
    (in_flight / 4).clamp(32, CALL_WRITE_FRAMES_MAX)
}

/// Delivers responses to their callers. Confirms receipt of each large reply, even if its caller is
/// no longer waiting.
fn settle(shared: &CallQueue, frames: &mut VecDeque<Frame>) -> Result<(), SendQueueFull> {
    for frame in frames.iter() {
        if frame.body.len() > REPLY_FREE_BYTES_MAX {
            let taken = Frame::bare(FrameKind::Taken, Lane::Call, frame.header.id);
            shared.send_queue.offer(taken)?;
        }
    }

    let responses = frames
        .drain(..)
        .map(|frame| (frame.header.id, parse_response(frame)));
    shared.pending.settle(responses);
    Ok(())
}

/// Sends small calls until the link ends, opening a new stream whenever the previous one ends.
pub(crate) async fn share_loop(link: Arc<Connection>) {
    let shared = &link.calls.shared;
    let streams = async {
        loop {
            shared.send_queue.ready().await;
            let Ok((mut send, recv)) = link.quic.open_bi().await else {
                return;
            };
            let mut reader = link.reader(recv);
            let reason = share(&link, &mut send, &mut reader).await;
            drop(send.reset(StreamCode::Cancelled.varint()));
            reader.stop(StreamCode::Cancelled);
            shared.pending.cut(&reason);
        }
    };
    tokio::select! {
        () = streams => {}
        // Stop when the connection closes. Otherwise this task would wait forever on an idle send
        // queue, and leak both the queue and the connection that owns it.
        _ = link.quic.closed() => {}
    }
}

/// Sends calls on one stream until it ends, and returns the reason it ended.
async fn share(link: &Connection, send: &mut SendStream, reader: &mut FrameReader) -> String {
    let CallQueue {
        send_queue,
        pending,
    } = &link.calls.shared;
    let mut has_sent_call = false;
    // Skip obsolete frames. A stream must start with a call (L5), so drop any leading frames that
    // refer to calls on an earlier stream.
    let depart = |frames: &mut VecDeque<Queued>| {
        pending.depart(frames);
        frames.retain(|queued| {
            if queued.frame.header.kind == FrameKind::Call {
                has_sent_call = true;
            }
            has_sent_call
        });
    };
    let next = |queued| {
        let in_flight = link.calls.slots.in_flight();
        // Wait for more frames if other calls are in flight, because their callers may soon call
        // again.
        (Join::all_if(in_flight > queued), frames_of_write(in_flight))
    };
    let is_crowded = || link.has_many_append_streams();

    let writing = send_queue.write(link.counters(), Lane::Call, send, next, depart, is_crowded);
    tokio::select! {
        reason = read_responses(link, reader) => reason,
        written = writing => match written {
            // The peer may have stopped the stream to refuse a call. Its response gives the reason.
            Err(WriteError::Stopped(_)) => {
                let rest = timeout(HELLO_LIMIT, read_responses(link, reader));
                rest.await.unwrap_or_else(|_| "the peer stopped the stream".to_owned())
            }
            Err(error) => error.to_string(),
            Ok(()) => LINK_ENDED.to_owned(),
        }
    }
}

/// Delivers responses until the stream ends, and returns the reason it ended.
async fn read_responses(link: &Connection, reader: &mut FrameReader) -> String {
    let mut frames = VecDeque::new();
    loop {
        let read = reader.batch(&mut frames).await;
        link.counters().received_all(Lane::Call, frames.iter());
        if !frames.iter().all(is_call_response) {
            return "the peer sent a frame that is not a response".to_owned();
        }
        if settle(&link.calls.shared, &mut frames).is_err() {
            return "the peer sends responses but does not read the stream".to_owned();
        }
        match read {
            Ok(true) => {}
            Ok(false) => return "the peer ended the stream without an answer".to_owned(),
            Err(error) => return error.to_string(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn write_size_is_a_quarter_of_the_calls_in_flight_within_bounds() {
        assert_eq!([1, 32, 128].map(frames_of_write), [32; 3]);
        assert_eq!(frames_of_write(256), 64);
        let most = 4 * CALL_WRITE_FRAMES_MAX;
        assert_eq!(
            [most, most + 4].map(frames_of_write),
            [CALL_WRITE_FRAMES_MAX; 2]
        );
    }
}
