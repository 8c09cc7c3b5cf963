//! The values of a shard's state that other tasks read without locking that state.

use std::mem;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};

use tokio::sync::watch;
use tokio::time::Instant;

use super::super::entry::Format;
use super::super::requests::Usage;
use super::super::tables::{Header, Tables};

#[derive(Debug, Default)]
pub(crate) struct Published {
    /// The total size of the applied commands, plus a fixed cost for each. It is updated after every
    /// `snapshot_after_bytes` of commands, so that most commands wake no task.
    pub(in crate::shard) applied_bytes: watch::Sender<u64>,
    /// The time of the next timer. A change is signalled only if it makes that time earlier.
    pub(in crate::shard) due: watch::Sender<Option<u64>>,
    /// Whether the shard has request IDs that expire only while it is known to serve.
    pub(in crate::shard) has_request_ids: watch::Sender<bool>,
    /// The index of the latest entry that has switched the release since the state was loaded.
    pub(in crate::shard) upgraded_at: watch::Sender<u64>,
    /// A copy of the header's release, which every read needs.
    pub(in crate::shard) release: AtomicU64,
    latest: Mutex<Latest>,
}

/// The tables after the latest entry or snapshot.
#[derive(Clone, Copy, Debug)]
pub(in crate::shard) struct Latest {
    pub(in crate::shard) header: Header,
    pub(in crate::shard) requests: Usage,
    /// When this node applied that entry or loaded that snapshot.
    pub(in crate::shard) at: Instant,
}

impl Default for Latest {
    fn default() -> Self {
        Self {
            header: Header::default(),
            requests: Usage::default(),
            at: Instant::now(),
        }
    }
}

impl Latest {
    fn has_request_ids(&self) -> bool {
        self.header.format() == Format::Checked && !self.requests.is_empty()
    }
}

impl Published {
    pub(in crate::shard) fn latest(&self) -> Latest {
        *self.latest.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn update(&self, tables: &Tables) {
        let latest = Latest {
            header: tables.header,
            requests: tables.request_usage(),
            at: Instant::now(),
        };
        let mut stored = self.latest.lock().unwrap_or_else(PoisonError::into_inner);
        let previous = mem::replace(&mut *stored, latest);
        drop(stored);

        if previous.has_request_ids() != latest.has_request_ids() {
            self.has_request_ids.send_replace(latest.has_request_ids());
        }
        self.release.store(latest.header.release, Ordering::Release);
    }
}
