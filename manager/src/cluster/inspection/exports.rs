//! Reads the snapshot of a group on another node, and serves such reads.
//!
//! The node that takes the backup pulls the snapshot with control requests. A slow output therefore
//! slows the transfer down, and nothing is buffered.

use std::collections::BTreeMap;
use std::error::Error;
use std::io;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::stream::{self, BoxStream};
use quicraft_transport::TransportHandle;
use quicraft_transport::internal::limits::WAIT_MAX;
use quicraft_transport::internal::{chance, lock};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::data::backup::{GroupHead, GroupSnapshot};
use crate::data::health::CopyStage;
use crate::node::local_groups::LocalGroups;
use crate::observation::peers::Peers;
use crate::requests::control::{self, method};
use crate::{GroupName, GroupOperations, OperationError};

/// The number of snapshots that a node keeps open for backups on other nodes. Each backup reads one
/// snapshot at a time.
const EXPORTS_MAX: usize = 16;

/// How long a snapshot stays open, at least, after another node last read from it.
const EXPORT_IDLE: Duration = Duration::from_secs(60);

/// The pause before a read is repeated.
const READ_PAUSE: Duration = Duration::from_millis(250);

/// A request of the `SNAPSHOT` control method.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Request {
    /// Opens an up-to-date snapshot of a group under a token that the caller has chosen. The
    /// response is the encoded [`GroupHead`].
    Open {
        token: u64,
        group: GroupName,
        id: u64,
    },
    /// No longer sent. It only keeps the numbers of the later variants.
    Reserved,
    /// Like `Open`, but the snapshot holds whatever the node has applied, which may be outdated.
    OpenLocal {
        token: u64,
        group: GroupName,
        id: u64,
    },
    /// Reads the next bytes of an open snapshot, or repeats the latest read. The snapshot is closed
    /// after its last byte.
    ReadAt { token: u64, offset: u64 },
}

/// The response to a [`Request`] on the wire, where an [`ExportError`] is sent as its message.
type Response = Result<Bytes, String>;

/// The reason why a node has not provided a snapshot, or the next part of it.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ExportError {
    #[error("the group is not running there")]
    NotRunning,
    #[error("{0}")]
    Snapshot(Box<OperationError>),
    #[error("its snapshot made no progress for {0:?}")]
    Stalled(Duration),
    #[error("it is already serving {EXPORTS_MAX} backups; try again later")]
    TooMany,
    #[error("it closed the snapshot after a restart or a long pause")]
    Closed,
    #[error("it has no data at that offset")]
    WrongOffset,
    #[error("it sent group {0}")]
    OtherGroup(GroupName),
    /// The snapshot could not be read, or its head could not be encoded or decoded.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The request has not reached the node, or has no response.
    #[error("{0}")]
    Call(Box<dyn Error + Send + Sync>),
    /// The node has responded with this error message.
    #[error("{0}")]
    Remote(String),
}

impl From<OperationError> for ExportError {
    fn from(error: OperationError) -> Self {
        Self::Snapshot(Box::new(error))
    }
}

/// How long a node may take to save a snapshot without making progress.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Patience {
    /// The time until the node must have begun to save the state.
    pub(crate) to_begin: Duration,
    /// The time for which the node may then write nothing.
    pub(crate) between_writes: Duration,
}

/// Waits while `node` opens a snapshot of the group `id`, for as long as it makes progress. `open`
/// receives a distant deadline.
///
/// Returns `None` if the node has made no progress within `patience`.
pub(crate) async fn while_saving<F: Future>(
    peers: &Peers,
    node: u64,
    id: u64,
    patience: Patience,
    open: impl FnOnce(Instant) -> F,
) -> Option<F::Output> {
    let mut opening = pin!(open(Instant::now() + WAIT_MAX));
    let mut limit = patience.to_begin;
    let mut furthest = None;
    loop {
        if let Ok(opened) = timeout(limit, &mut opening).await {
            return Some(opened);
        }
        let is_saving = |reporter, stage| reporter == node && stage == CopyStage::Saving;
        let saved = peers.table().furthest_copy(id, is_saving);
        if saved <= furthest {
            return None;
        }
        limit = patience.between_writes;
        furthest = saved;
    }
}

/// Opens an up-to-date snapshot of a group on this node.
pub(super) async fn open_here(
    local: &LocalGroups,
    name: &GroupName,
    id: u64,
    deadline: Instant,
) -> Result<GroupSnapshot, ExportError> {
    Ok(running(local, name, id)?.snapshot(deadline).await?)
}

fn running(
    local: &LocalGroups,
    name: &GroupName,
    id: u64,
) -> Result<Arc<dyn GroupOperations>, ExportError> {
    match local.operations(name) {
        Ok(group) if group.id().get() == id => Ok(group),
        _ => Err(ExportError::NotRunning),
    }
}

/// Opens an up-to-date snapshot of a group on another node.
pub(in crate::cluster) async fn open(
    handle: &TransportHandle,
    node: u64,
    name: &GroupName,
    id: u64,
    deadline: Instant,
) -> Result<GroupSnapshot, ExportError> {
    let request = |token, group| Request::Open { token, group, id };
    open_with(request, handle, node, name, id, deadline).await
}

/// Opens a snapshot of what another node has applied, even if the group has no majority.
#[cfg(feature = "log-store")]
pub(crate) async fn open_local(
    handle: &TransportHandle,
    node: u64,
    name: &GroupName,
    id: u64,
    deadline: Instant,
) -> Result<GroupSnapshot, ExportError> {
    let request = |token, group| Request::OpenLocal { token, group, id };
    open_with(request, handle, node, name, id, deadline).await
}

async fn open_with(
    request: impl FnOnce(u64, GroupName) -> Request,
    handle: &TransportHandle,
    node: u64,
    name: &GroupName,
    id: u64,
    deadline: Instant,
) -> Result<GroupSnapshot, ExportError> {
    let token = chance::random();
    let began = Instant::now();
    let head = ask(handle, node, request(token, name.clone()), deadline).await?;
    let head = GroupHead::decode(&head)?;
    if head.group.name != *name || head.group.id != id {
        return Err(ExportError::OtherGroup(head.group.name));
    }

    let chunks = stream::try_unfold((handle.clone(), 0), move |(handle, offset)| async move {
        // Retry a read for at most as long as the copy has taken so far. Waiting longer would cost
        // more than starting again.
        let chunk = read(&handle, node, token, offset, began.elapsed())
            .await
            .map_err(|error| io::Error::other(format!("node {node}: {error}")))?;
        let offset = offset + chunk.len() as u64;
        Ok(Some((chunk, (handle, offset))))
    });
    Ok(GroupSnapshot {
        head,
        chunks: chunks.boxed(),
    })
}

/// Reads the bytes at `offset`. If the link fails, the read is repeated for up to `patience`.
async fn read(
    handle: &TransportHandle,
    node: u64,
    token: u64,
    offset: u64,
    patience: Duration,
) -> Result<Bytes, ExportError> {
    let began = Instant::now();
    let deadline = Instant::now() + EXPORT_IDLE;
    loop {
        match ask(handle, node, Request::ReadAt { token, offset }, deadline).await {
            Err(ExportError::Call(_)) if began.elapsed() < patience.min(EXPORT_IDLE) => {}
            result => return result,
        }
        sleep(READ_PAUSE).await;
    }
}

async fn ask(
    handle: &TransportHandle,
    node: u64,
    request: Request,
    deadline: Instant,
) -> Result<Bytes, ExportError> {
    let response: Response = control::ask(handle, node, method::SNAPSHOT, &request, deadline)
        .await
        .map_err(ExportError::Call)?;
    response.map_err(ExportError::Remote)
}

/// The ID of the node that reads a snapshot, and the token that the reader has chosen.
type Key = (u64, u64);

/// The snapshots that other nodes are reading from this node.
#[derive(Default)]
pub(crate) struct Exports {
    open: Mutex<BTreeMap<Key, Arc<Export>>>,
}

struct Export {
    length: u64,
    cursor: tokio::sync::Mutex<Cursor>,
    /// Whether the snapshot has been read since the last check for idleness.
    used: AtomicBool,
    /// Stops the checks for idleness.
    _checks: DropGuard,
}

struct Cursor {
    /// The bytes that have not been read yet, or `None` after the last byte or an error.
    rest: Option<BoxStream<'static, io::Result<Bytes>>>,
    /// The result of the latest read, in case the response is lost.
    latest: Bytes,
    /// The offset after `latest`.
    position: u64,
}

impl Export {
    fn is_finished(&self) -> bool {
        self.cursor
            .try_lock()
            .is_ok_and(|cursor| cursor.rest.is_none())
    }
}

impl Exports {
    /// Serves a request from the node `from`.
    pub(crate) async fn serve(
        self: &Arc<Self>,
        local: &LocalGroups,
        from: u64,
        request: Request,
        deadline: Instant,
    ) -> Response {
        let result = self.try_serve(local, from, request, deadline).await;
        result.map_err(|error| error.to_string())
    }

    async fn try_serve(
        self: &Arc<Self>,
        local: &LocalGroups,
        from: u64,
        request: Request,
        deadline: Instant,
    ) -> Result<Bytes, ExportError> {
        match request {
            Request::Open { token, group, id } => {
                let snapshot = open_here(local, &group, id, deadline).await?;
                self.keep(local.transport.runtime(), (from, token), snapshot)
            }
            Request::OpenLocal { token, group, id } => {
                let snapshot = running(local, &group, id)?.local_snapshot(deadline).await?;
                self.keep(local.transport.runtime(), (from, token), snapshot)
            }
            Request::Reserved => Err(ExportError::Closed),
            Request::ReadAt { token, offset } => self.read((from, token), offset).await,
        }
    }

    /// Keeps `snapshot` open until it has been read or has been idle for too long. Returns its
    /// encoded head.
    fn keep(
        self: &Arc<Self>,
        runtime: &tokio::runtime::Handle,
        key: Key,
        snapshot: GroupSnapshot,
    ) -> Result<Bytes, ExportError> {
        let head = snapshot.head.encode()?;
        let length = snapshot.head.group.snapshot_bytes;
        if length == 0 {
            return Ok(head);
        }

        let mut open = lock(&self.open);
        if open.len() >= EXPORTS_MAX {
            open.retain(|_, export| !export.is_finished());
        }
        if open.len() >= EXPORTS_MAX {
            return Err(ExportError::TooMany);
        }

        let closed = CancellationToken::new();
        let export = Export {
            length,
            cursor: tokio::sync::Mutex::new(Cursor {
                rest: Some(snapshot.chunks),
                latest: Bytes::new(),
                position: 0,
            }),
            used: AtomicBool::new(true),
            _checks: closed.clone().drop_guard(),
        };
        open.insert(key, Arc::new(export));
        debug_assert!(open.len() <= EXPORTS_MAX, "too many snapshots are open");

        // Close the snapshot once it is idle, because an open snapshot file occupies disk space
        // even after it has been replaced.
        let exports = Arc::downgrade(self);
        let close_when_idle = async move {
            loop {
                let is_open = match exports.upgrade() {
                    Some(exports) => exports.retain(key),
                    None => false,
                };
                if !is_open {
                    break;
                }
                sleep(EXPORT_IDLE).await;
            }
        };
        drop(runtime.spawn(closed.run_until_cancelled_owned(close_when_idle)));
        Ok(head)
    }

    /// Closes a snapshot unless it has been used since the last call. Returns whether it is still
    /// open.
    fn retain(&self, key: Key) -> bool {
        let mut open = lock(&self.open);
        let used = match open.get(&key) {
            Some(export) => export.used.swap(false, Ordering::Relaxed),
            None => false,
        };
        if !used {
            open.remove(&key);
        }
        used
    }

    /// Returns the next bytes of a snapshot, or repeats the latest read if that began at `offset`.
    async fn read(&self, key: Key, offset: u64) -> Result<Bytes, ExportError> {
        let Some(export) = lock(&self.open).get(&key).map(Arc::clone) else {
            return Err(ExportError::Closed);
        };
        export.used.store(true, Ordering::Relaxed);

        let cursor = &mut *export.cursor.lock().await;
        let latest_offset = cursor.position - cursor.latest.len() as u64;
        if offset == latest_offset && !cursor.latest.is_empty() {
            return Ok(cursor.latest.clone());
        }
        if offset != cursor.position {
            return Err(ExportError::WrongOffset);
        }

        let rest = cursor.rest.as_mut().ok_or(ExportError::WrongOffset)?;
        let chunk = rest.next().await.unwrap_or_else(|| Ok(Bytes::new()));
        if let Ok(chunk) = &chunk {
            cursor.position += chunk.len() as u64;
            cursor.latest = chunk.clone();
        }
        // Closing the snapshot lets its file be deleted.
        if chunk.is_err() || cursor.position >= export.length {
            cursor.rest = None;
        }
        Ok(chunk?)
    }
}

#[cfg(test)]
mod tests {
    use quicraft_transport::GroupId;
    use tokio::runtime::Handle;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn open_snapshots_are_limited_and_closed_when_read_or_idle() {
        let exports = Arc::new(Exports::default());
        let keep = |token| {
            let mut head = GroupHead::empty(GroupName::meta(), GroupId::new(0));
            head.group.snapshot_bytes = 3;
            let chunks = stream::iter(1..=3)
                .map(|byte| Ok(Bytes::from(vec![byte])))
                .boxed();
            let snapshot = GroupSnapshot { head, chunks };
            exports.keep(&Handle::current(), (2, token), snapshot)
        };
        for token in 0..EXPORTS_MAX as u64 {
            keep(token).unwrap();
        }
        assert!(
            keep(100)
                .unwrap_err()
                .to_string()
                .contains("try again later")
        );
        assert!(
            exports.read((3, 0), 0).await.is_err(),
            "another node's token"
        );
        // A snapshot that is read slowly outlives the idle ones.
        for byte in 1..=3 {
            let offset = u64::from(byte) - 1;
            assert!(exports.read((2, 0), offset + 1).await.is_err());
            // The first response may have been lost.
            for _ in 0..2 {
                assert_eq!(exports.read((2, 0), offset).await.unwrap(), [byte][..]);
            }
            sleep(EXPORT_IDLE - Duration::from_secs(1)).await;
        }
        assert!(exports.read((2, 0), 3).await.is_err());
        assert!(exports.read((2, 1), 0).await.is_err());
        keep(100).unwrap();
    }
}
