//! This node's client session with one shard, and the release of the responses that it has received.
//!
//! A shard keeps a response until a later command of the same session acknowledges it. The
//! responses to a session's last burst of commands would therefore stay in memory and in every
//! snapshot, even after the process has ended.
//!
//! A session that falls idle after such a burst repeats the ID of its latest command, and thereby
//! acknowledges all earlier ones. A shard never applies a repeated ID, so no value is needed.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use quicraft_manager::{ClientSession, CommandId, Group, RemoteGroup, RequestError};
use quicraft_transport::task::detach;
use tokio::runtime::Handle;
use tokio::time::Instant;

use super::entry::{Command, Origin, Parts, Stamp, Types};
use super::limits::TIMEOUT;
use super::payload::INLINE_BYTES;
use super::state::ShardMachine;

/// The size in bytes of the responses that are worth an extra log entry to release.
const RETAINED_BYTES_MAX: u64 = 64 << 10;

/// A session that the first proposal opens.
#[derive(Debug, Default)]
pub(crate) struct Session {
    pub(super) opened: OnceLock<Opened>,
    /// The route to the replicas on other nodes, which remembers the leader.
    pub(super) remote: OnceLock<RemoteGroup<Types>>,
    /// The total size of the large responses that the shard may still keep.
    retained_bytes: AtomicU64,
    /// The highest sequence number among the commands that had a large response.
    latest: AtomicU64,
}

#[derive(Debug)]
pub(super) struct Opened {
    pub(super) client: ClientSession<Types>,
    /// The local replica through which `client` proposes, if any.
    pub(super) local: Option<Group<Types, ShardMachine>>,
}

impl Session {
    /// Records that a new command acknowledges all earlier responses.
    pub(super) fn acknowledged(&self) {
        // Most sessions have only small responses, and then never write to this shared value.
        if self.retained_bytes.load(Ordering::Relaxed) != 0 {
            self.retained_bytes.store(0, Ordering::Relaxed);
        }
    }

    /// Records that the command `id` was applied and had a response of `bytes` bytes. Releases the
    /// earlier responses if they are large and no command is in flight.
    pub(super) fn received(self: &Arc<Self>, runtime: &Handle, id: CommandId, bytes: usize) {
        let earlier = if bytes > INLINE_BYTES {
            self.latest.fetch_max(id.sequence, Ordering::SeqCst);
            self.retained_bytes
                .fetch_add(bytes as u64, Ordering::SeqCst)
        } else {
            self.retained_bytes.load(Ordering::SeqCst)
        };
        if earlier < RETAINED_BYTES_MAX {
            return;
        }
        // This is read first, so that an idle session has no earlier command in flight.
        let sequence = self.latest.load(Ordering::SeqCst);
        let is_idle = self.opened.get().is_some_and(|it| it.client.is_idle());
        if is_idle && self.retained_bytes.swap(0, Ordering::SeqCst) != 0 {
            let command = Command::new(Parts {
                origin: Origin {
                    id: CommandId { sequence, ..id },
                    oldest: sequence,
                    request: None,
                },
                release: 0,
                is_paced: false,
                stamp: Stamp::default(),
                value: &[],
            });
            detach(runtime, Arc::clone(self).release(command));
        }
    }

    async fn release(self: Arc<Self>, command: Command) {
        if let Some(Opened { client, .. }) = self.opened.get() {
            // After a failure, the responses are released by the next command or with the session.
            drop(client.send(Instant::now() + TIMEOUT, command).await);
        }
    }
}

/// Returns whether a local replica has stopped or is outvoted, so that requests must go elsewhere.
pub(super) fn is_out_of_service(group: &Group<Types, ShardMachine>) -> bool {
    let is_outvoted = matches!(group.check_serving(), Err(RequestError::Outvoted { .. }));
    is_outvoted || group.check_running().is_err()
}
