//! Reads the snapshot of a group on another node, and serves such reads.
//!
//! The node that takes the backup pulls the snapshot with control requests. A slow output therefore
//! slows the transfer down, and nothing is buffered.

use std::collections::BTreeMap;
use std::io;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::stream::{self, BoxStream};
use quicraft_transport::limits::WAIT_MAX;
use quicraft_transport::{TransportHandle, chance};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::data::backup::{GroupHead, GroupSnapshot};
use crate::data::health::CopyStage;
use crate::lock::lock;
use crate::node::local_groups::LocalGroups;
use crate::observation::peers::Peers;
use crate::requests::control::{self, method};
use crate::{GroupName, GroupOperations};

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
    /// Reads the next bytes of an open snapshot. The snapshot is closed after its last byte.
    Read { token: u64 },
    /// Like `Open`, but for whatever the node has applied. Since protocol version 6.
    OpenLocal {
        token: u64,
        group: GroupName,
        id: u64,
    },
    /// Like `Read`, but may repeat the latest read. Since protocol version 7.
    ReadAt { token: u64, offset: u64 },
}

/// The response to a [`Request`], or an error message.
type Response = Result<Bytes, String>;

/// Waits while `node` opens a snapshot of the group `id`, for as long as it makes progress. `open`
/// receives a distant deadline.
///
/// Returns `None` if the node has not begun to save the state within `patience.0`, or if it then
/// writes nothing for `patience.1`.
pub(crate) async fn while_saving<F: Future>(
    peers: &Peers,
    (node, id): (u64, u64),
    patience: (Duration, Duration),
    open: impl FnOnce(Instant) -> F,
) -> Option<F::Output> {
    let mut opening = pin!(open(Instant::now() + WAIT_MAX));
    let (mut limit, mut furthest) = (patience.0, None);
    loop {
        if let Ok(opened) = timeout(limit, &mut opening).await {
            return Some(opened);
        }
        let is_saving = |at, stage| (at, stage) == (node, CopyStage::Saving);
        let saved = peers.table().furthest_copy(id, is_saving);
        if saved <= furthest {
            return None;
        }
        (limit, furthest) = (patience.1, saved);
    }
}

/// Opens an up-to-date snapshot of a group on this node.
pub(super) async fn open_here(
    local: &LocalGroups,
    name: &GroupName,
    id: u64,
    deadline: Instant,
) -> Result<GroupSnapshot, String> {
    let snapshot = running(local, name, id)?.snapshot(deadline).await;
    snapshot.map_err(|error| error.to_string())
}

fn running(
    local: &LocalGroups,
    name: &GroupName,
    id: u64,
) -> Result<Arc<dyn GroupOperations>, &'static str> {
    let group = local.operations(name).ok();
    let group = group.filter(|group| group.id().get() == id);
    group.ok_or("the group is not running there")
}

/// Opens an up-to-date snapshot of a group on another node.
pub(in crate::cluster) async fn open(
    handle: &TransportHandle,
    node: u64,
    name: &GroupName,
    id: u64,
    deadline: Instant,
) -> Result<GroupSnapshot, String> {
    let request = |token, group| Request::Open { token, group, id };
    open_with(request, handle, node, (name, id), deadline).await
}

/// Opens a snapshot of what another node has applied, even if the group has no majority.
#[cfg(feature = "log-store")]
pub(crate) async fn open_local(
    handle: &TransportHandle,
    node: u64,
    name: &GroupName,
    id: u64,
    deadline: Instant,
) -> Result<GroupSnapshot, String> {
    let request = |token, group| Request::OpenLocal { token, group, id };
    open_with(request, handle, node, (name, id), deadline).await
}

async fn open_with(
    request: impl FnOnce(u64, GroupName) -> Request,
    handle: &TransportHandle,
    node: u64,
    (name, id): (&GroupName, u64),
    deadline: Instant,
) -> Result<GroupSnapshot, String> {
    let (token, began) = (chance::random(), Instant::now());
    let head = ask(handle, node, request(token, name.clone()), deadline).await?;
    let head = GroupHead::decode(&head).map_err(|error| error.to_string())?;
    if (&head.group.name, head.group.id) != (name, id) {
        return Err(format!("it sent group {}", head.group.name));
    }
    let chunks = stream::try_unfold((handle.clone(), 0), move |(handle, offset)| async move {
        // Waiting for longer than the copy has taken so far would cost more than starting again.
        let chunk = read(&handle, node, token, offset, began.elapsed()).await;
        let chunk = chunk.map_err(|error| io::Error::other(format!("node {node}: {error}")))?;
        let offset = offset + chunk.len() as u64;
        Ok(Some((chunk, (handle, offset))))
    });
    let chunks = chunks.boxed();
    Ok(GroupSnapshot { head, chunks })
}

/// Reads the bytes at `offset`. If the link fails, the read is repeated for up to `patience`.
async fn read(
    handle: &TransportHandle,
    node: u64,
    token: u64,
    offset: u64,
    patience: Duration,
) -> Response {
    let (began, deadline) = (Instant::now(), Instant::now() + EXPORT_IDLE);
    if control::is_outdated(handle, node) {
        return ask(handle, node, Request::Read { token }, deadline).await;
    }
    let request = Request::ReadAt { token, offset };
    loop {
        match control::ask(handle, node, method::SNAPSHOT, &request, deadline).await {
            Ok(response) => return response,
            Err(error) if began.elapsed() >= patience.min(EXPORT_IDLE) => {
                return Err(error.to_string());
            }
            Err(_) => {}
        }
        sleep(READ_PAUSE).await;
    }
}

async fn ask(handle: &TransportHandle, node: u64, request: Request, deadline: Instant) -> Response {
    let response = control::ask::<_, Response>(handle, node, method::SNAPSHOT, &request, deadline);
    response.await.map_err(|error| error.to_string())?
}

/// The snapshots that other nodes are reading from this node, by node ID and token.
#[derive(Default)]
pub(crate) struct Exports(Mutex<BTreeMap<(u64, u64), Arc<Export>>>);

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
        self.cursor.try_lock().is_ok_and(|it| it.rest.is_none())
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
        match request {
            Request::Open { token, group, id } => {
                let snapshot = open_here(local, &group, id, deadline).await?;
                self.keep(local.transport.runtime(), (from, token), snapshot)
            }
            Request::OpenLocal { token, group, id } => {
                let snapshot = running(local, &group, id)?.local_snapshot(deadline).await;
                let snapshot = snapshot.map_err(|error| error.to_string())?;
                self.keep(local.transport.runtime(), (from, token), snapshot)
            }
            Request::Read { token } => self.read((from, token), None).await,
            Request::ReadAt { token, offset } => self.read((from, token), Some(offset)).await,
        }
    }

    /// Keeps `snapshot` open until it has been read or has been idle for too long. Returns its
    /// encoded head.
    fn keep(
        self: &Arc<Self>,
        runtime: &tokio::runtime::Handle,
        key: (u64, u64),
        snapshot: GroupSnapshot,
    ) -> Response {
        let head = snapshot.head.encode().map_err(|error| error.to_string())?;
        let length = snapshot.head.group.snapshot_bytes;
        if length == 0 {
            return Ok(head);
        }
        let mut open = lock(&self.0);
        if open.len() >= EXPORTS_MAX {
            open.retain(|_, export| !export.is_finished());
        }
        if open.len() >= EXPORTS_MAX {
            return Err(format!(
                "it is already serving {EXPORTS_MAX} backups; try again later"
            ));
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
        // An open snapshot file occupies disk space even after it has been replaced.
        let exports = Arc::downgrade(self);
        let close_when_idle = async move {
            while exports.upgrade().is_some_and(|it| it.retain(key)) {
                sleep(EXPORT_IDLE).await;
            }
        };
        drop(runtime.spawn(closed.run_until_cancelled_owned(close_when_idle)));
        Ok(head)
    }

    /// Closes a snapshot unless it has been used since the last call. Returns whether it is still
    /// open.
    fn retain(&self, key: (u64, u64)) -> bool {
        let mut open = lock(&self.0);
        let export = open.get(&key);
        let used = export.is_some_and(|it| it.used.swap(false, Ordering::Relaxed));
        if !used {
            open.remove(&key);
        }
        used
    }

    async fn read(&self, key: (u64, u64), offset: Option<u64>) -> Response {
        let export = lock(&self.0).get(&key).map(Arc::clone);
        let export = export.ok_or("it closed the snapshot after a restart or a long pause")?;
        export.used.store(true, Ordering::Relaxed);
        let cursor = &mut *export.cursor.lock().await;
        if offset == Some(cursor.position - cursor.latest.len() as u64) && !cursor.latest.is_empty()
        {
            return Ok(cursor.latest.clone());
        }
        let rest = cursor
            .rest
            .as_mut()
            .filter(|_| offset.is_none_or(|it| it == cursor.position));
        let chunk = rest.ok_or("it has no data at that offset")?.next().await;
        let chunk = chunk.transpose().map(Option::unwrap_or_default);
        if let Ok(chunk) = &chunk {
            cursor.position += chunk.len() as u64;
            cursor.latest = chunk.clone();
        }
        // Closing the snapshot lets its file be deleted.
        cursor
            .rest
            .take_if(|_| chunk.is_err() || cursor.position >= export.length);
        chunk.map_err(|error| error.to_string())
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
        assert!(keep(100).unwrap_err().contains("try again later"));
        assert!(
            exports.read((3, 0), None).await.is_err(),
            "another node's token"
        );
        // A snapshot that is read slowly outlives the idle ones.
        for byte in 1..=3 {
            let offset = u64::from(byte) - 1;
            assert!(exports.read((2, 0), Some(offset + 1)).await.is_err());
            // The first response may have been lost.
            for _ in 0..2 {
                assert_eq!(
                    exports.read((2, 0), Some(offset)).await.unwrap(),
                    [byte][..]
                );
            }
            sleep(EXPORT_IDLE - Duration::from_secs(1)).await;
        }
        assert!(exports.read((2, 0), None).await.is_err());
        assert!(exports.read((2, 1), None).await.is_err());
        keep(100).unwrap();
    }
}
