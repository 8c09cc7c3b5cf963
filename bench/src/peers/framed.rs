//! A framed connection for the transports that have no calls of their own: many callers, one writer
//! and one reader.
//!
//! A frame holds a length, a kind, an ID and a body. The format deliberately shares no code with
//! Quicraft, so that the baseline cannot share Quicraft's flaws.

use std::sync::{Arc, Mutex, PoisonError};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use tokio::sync::{mpsc, oneshot};

use super::{Caller, REQUEST};
use crate::Failure;

/// Capacity of the writer's queue. It exceeds the number of concurrent callers.
const QUEUE_FRAMES_MAX: usize = 4_096;

/// Maximum number of bytes batched into one write.
const WRITE_BYTES_MAX: usize = 256 * 1024;

/// A frame queued for the writer.
#[derive(Debug)]
enum Outgoing {
    Call { id: u64, body: Bytes },
    Bulk(Bytes),
}

/// The calls awaiting replies, in reusable slots. A call's ID is its slot index.
#[derive(Debug, Default)]
struct Waiting {
    slots: Vec<Option<oneshot::Sender<Bytes>>>,
    free: Vec<usize>,
    closed: bool,
}

/// The pending calls of one connection. Clones share the same state.
#[derive(Clone, Debug, Default)]
pub(crate) struct Pending(Arc<Mutex<Waiting>>);

impl Pending {
    fn with<T>(&self, look: impl FnOnce(&mut Waiting) -> T) -> T {
        look(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }

    fn enter(&self) -> Result<(u64, oneshot::Receiver<Bytes>), Failure> {
        let (answer, answered) = oneshot::channel();
        let id = self.with(|waiting| {
            if waiting.closed {
                return None;
            }
            let Some(slot) = waiting.free.pop() else {
                waiting.slots.push(Some(answer));
                return Some(waiting.slots.len() - 1);
            };
            waiting.slots[slot] = Some(answer);
            Some(slot)
        });
        let id = id.ok_or("the connection is closed")?;
        Ok((id as u64, answered))
    }

    /// Delivers each buffered reply to its caller. A reply with no pending call is an error.
    pub(crate) fn answer<const HEADER: usize>(
        &self,
        incoming: &mut Incoming<HEADER>,
    ) -> Result<(), Failure> {
        self.with(|waiting| {
            let mut stray = false;
            incoming.each(|kind, id, body| {
                let slot = usize::try_from(id).unwrap_or(usize::MAX);
                let answer = waiting.slots.get_mut(slot).and_then(Option::take);
                match (kind, answer) {
                    (Kind::Reply, Some(answer)) => {
                        waiting.free.push(slot);
                        // The caller may have been dropped.
                        drop(answer.send(Bytes::copy_from_slice(body)));
                    }
                    _ => stray = true,
                }
            })?;
            if stray {
                return Err("received a frame that matches no pending call".into());
            }
            Ok(())
        })
    }

    /// Fails all pending and future calls.
    pub(crate) fn close(&self) {
        self.with(|waiting| {
            waiting.closed = true;
            waiting.slots.clear();
        });
    }
}

/// A handle for making calls on the connection.
#[derive(Clone, Debug)]
pub(crate) struct FramedCaller {
    queue: mpsc::Sender<Outgoing>,
    pending: Pending,
}

impl Caller for FramedCaller {
    async fn call(&mut self, request: Bytes) -> Result<Bytes, Failure> {
        let (id, answered) = self.pending.enter()?;
        let body = request;
        self.queue.send(Outgoing::Call { id, body }).await?;
        Ok(answered.await?)
    }
}

impl FramedCaller {
    /// Sends `count` chunks, each copied into a new buffer, and waits until the other end has
    /// received them all.
    pub(crate) async fn bulk(&mut self, chunk: &[u8], count: u64) -> Result<(), Failure> {
        for _ in 0..count {
            let read = Bytes::copy_from_slice(chunk);
            self.queue.send(Outgoing::Bulk(read)).await?;
        }
        // This call follows the chunks on the same connection, so its reply confirms them.
        self.call(REQUEST).await?;
        Ok(())
    }
}

/// The writer's end of the frame queue.
#[derive(Debug)]
pub(crate) struct Queue(mpsc::Receiver<Outgoing>);

/// Creates the frame queue and returns both ends.
pub(crate) fn queue(pending: &Pending) -> (FramedCaller, Queue) {
    let (queue, taken) = mpsc::channel(QUEUE_FRAMES_MAX);
    let pending = pending.clone();
    (FramedCaller { queue, pending }, Queue(taken))
}

/// The data for one write: small frames joined together, and optionally the uncopied body of a bulk
/// frame.
#[derive(Debug)]
pub(crate) struct Batch {
    pub(crate) joined: BytesMut,
    pub(crate) bulk: Option<Bytes>,
}

impl Queue {
    /// Waits for a frame, yields so that other callers can add theirs, and returns them as one
    /// batch. Returns `None` once all callers are dropped.
    pub(crate) async fn gather<const HEADER: usize>(&mut self) -> Option<Batch> {
        let first = self.0.recv().await?;
        let mut batch = Batch {
            joined: BytesMut::with_capacity(4 * 1024),
            bulk: None,
        };
        if !batch.add::<HEADER>(first) {
            return Some(batch);
        }
        // Yield so that callers that are already runnable can join this write.
        tokio::task::yield_now().await;
        while batch.joined.len() < WRITE_BYTES_MAX {
            let Ok(next) = self.0.try_recv() else { break };
            if !batch.add::<HEADER>(next) {
                break;
            }
        }
        Some(batch)
    }
}

impl Batch {
    /// Adds a frame and returns whether the batch can take another.
    fn add<const HEADER: usize>(&mut self, frame: Outgoing) -> bool {
        match frame {
            Outgoing::Call { id, body } => {
                put_frame::<HEADER>(Kind::Call, id, &body, &mut self.joined);
                true
            }
            Outgoing::Bulk(bytes) => {
                put_header::<HEADER>(Kind::Bulk, 0, bytes.len(), &mut self.joined);
                self.bulk = Some(bytes);
                false
            }
        }
    }
}

/// Appends a reply to `into` for each buffered call.
pub(crate) fn replies<const HEADER: usize>(
    incoming: &mut Incoming<HEADER>,
    reply: &[u8],
    into: &mut BytesMut,
) -> Result<(), Failure> {
    let mut stray = false;
    incoming.each(|kind, id, _| match kind {
        Kind::Call => put_frame::<HEADER>(Kind::Reply, id, reply, into),
        Kind::Reply | Kind::Bulk => stray = true,
    })?;
    if stray {
        return Err("received a frame that is not a call".into());
    }
    Ok(())
}

// --- The frames ----------------------------------------------------------------------------------

/// The size of the header fields: length, kind with three bytes of padding, and ID.
const FIELDS_BYTES: usize = 16;

/// The maximum body size, in bytes. A longer body indicates a bug in this program.
const BODY_BYTES_MAX: usize = 4 * 1024 * 1024;

/// The type of a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Call,
    Reply,
    /// Bytes that are counted and discarded.
    Bulk,
}

impl Kind {
    const fn to_wire(self) -> u8 {
        match self {
            Self::Call => 1,
            Self::Reply => 2,
            Self::Bulk => 3,
        }
    }

    fn from_wire(byte: u8) -> Result<Self, Failure> {
        match byte {
            1 => Ok(Self::Call),
            2 => Ok(Self::Reply),
            3 => Ok(Self::Bulk),
            _ => Err(format!("unknown frame kind {byte}").into()),
        }
    }
}

/// Appends a header, padded to `HEADER` bytes.
fn put_header<const HEADER: usize>(kind: Kind, id: u64, body_bytes: usize, into: &mut BytesMut) {
    const { assert!(HEADER >= FIELDS_BYTES) };
    let body_bytes = u32::try_from(body_bytes).unwrap_or(u32::MAX);
    into.reserve(HEADER);
    into.put_u32(body_bytes);
    into.put_u32(u32::from(kind.to_wire()));
    into.put_u64(id);
    into.put_bytes(0, HEADER - FIELDS_BYTES);
}

/// Appends a complete frame.
fn put_frame<const HEADER: usize>(kind: Kind, id: u64, body: &[u8], into: &mut BytesMut) {
    into.reserve(HEADER + body.len());
    put_header::<HEADER>(kind, id, body.len(), into);
    into.extend_from_slice(body);
}

/// A receive buffer that is parsed into frames.
#[derive(Debug, Default)]
pub(crate) struct Incoming<const HEADER: usize> {
    /// The buffered bytes. Callers read into its spare capacity.
    pub(crate) buffer: BytesMut,
    /// Number of bytes of the current bulk frame that have not arrived yet.
    discarding: usize,
}

impl<const HEADER: usize> Incoming<HEADER> {
    /// Passes each complete call or reply to `take` without copying. Bulk data is discarded as it
    /// arrives.
    fn each(&mut self, mut take: impl FnMut(Kind, u64, &[u8])) -> Result<(), Failure> {
        let mut at = 0;
        loop {
            let discarded = self.discarding.min(self.buffer.len() - at);
            self.discarding -= discarded;
            at += discarded;
            let bytes = &self.buffer[at..];
            let Some(mut header) = bytes.get(..HEADER) else {
                break;
            };
            let size = header.get_u32() as usize;
            let kind = Kind::from_wire(u8::try_from(header.get_u32())?)?;
            let id = header.get_u64();
            if size > BODY_BYTES_MAX {
                return Err(format!("frame too large: {size} bytes").into());
            }
            if kind == Kind::Bulk {
                self.discarding = size;
                at += HEADER;
                continue;
            }
            let Some(body) = bytes.get(HEADER..HEADER + size) else {
                break;
            };
            take(kind, id, body);
            at += HEADER + size;
        }
        self.buffer.advance(at);
        Ok(())
    }
}
