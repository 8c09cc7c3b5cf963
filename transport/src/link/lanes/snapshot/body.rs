//! The reader through which a service receives the bytes of a snapshot.

use std::fmt;
use std::io::{self, Cursor};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use quinn::RecvStream;
use tokio::io::{AsyncRead, AsyncReadExt, Chain, ReadBuf, Take};
use tokio::sync::Notify;

use crate::frame::Lane;
use crate::limits::SNAPSHOT_PROGRESS_BYTES;
use crate::link::io::stream::FrameReader;
use crate::link::stats::Counters;

#[derive(Debug, Default)]
pub(crate) struct Progress {
    pub(crate) stored: AtomicU64,
    pub(crate) reported: AtomicU64,
    pub(crate) due: Notify,
}

/// A reader for the incoming bytes of a snapshot transfer. It yields exactly the number of bytes
/// that the sender announced, or an error.
///
/// Reading from the body allows the sender to send more data, so read no faster than you can store
/// the data. Dropping the body stops the sender.
pub struct SnapshotStreamBody {
    length: u64,
    /// The snapshot's bytes. The bytes that arrived together with the first frame come first,
    /// followed by the rest of the stream.
    bytes: Take<Chain<Cursor<Bytes>, RecvStream>>,
    progress: Arc<Progress>,
    counters: Arc<Counters>,
}

impl SnapshotStreamBody {
    pub(crate) fn new(
        length: u64,
        reader: FrameReader,
        progress: &Arc<Progress>,
        counters: &Arc<Counters>,
    ) -> Self {
        let (rest, stream) = reader.into_raw();
        Self {
            length,
            bytes: Cursor::new(rest).chain(stream).take(length),
            progress: Arc::clone(progress),
            counters: Arc::clone(counters),
        }
    }

    /// Returns the total length in bytes that the sender announced.
    pub const fn length(&self) -> u64 {
        self.length
    }
}

impl fmt::Debug for SnapshotStreamBody {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SnapshotStreamBody")
            .field("length", &self.length)
            .field("left", &self.bytes.limit())
            .finish()
    }
}

impl AsyncRead for SnapshotStreamBody {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let (room, before) = (buffer.remaining(), buffer.filled().len());
        ready!(Pin::new(&mut self.bytes).poll_read(cx, buffer)).map_err(io::Error::other)?;
        let (taken, left) = (buffer.filled().len() - before, self.bytes.limit());
        if taken == 0 && room > 0 && left > 0 {
            let text = format!("the sender ended with {left} bytes missing");
            return Poll::Ready(Err(io::Error::new(io::ErrorKind::UnexpectedEof, text)));
        }
        // Report progress once the service has consumed enough bytes.
        self.counters.received(Lane::Snapshot, 0, taken);
        let stored = &self.progress.stored;
        let stored = stored.fetch_add(taken as u64, Ordering::AcqRel) + taken as u64;
        let reported = self.progress.reported.load(Ordering::Acquire);
        if stored - reported >= SNAPSHOT_PROGRESS_BYTES || left == 0 {
            self.progress.due.notify_one();
        }
        Poll::Ready(Ok(()))
    }
}
