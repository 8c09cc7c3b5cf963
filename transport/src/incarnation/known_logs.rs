//! Remembers the groups of which this node has stored log entries.
//!
//! Peers refuse a node that has lost its incarnation's directory. The Raft logs may be elsewhere, and
//! this record shows whether an empty log is new or has been lost.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use tokio::runtime::Handle;

use super::{Incarnation, IncarnationError, KeptFiles};
use crate::GroupId;
use crate::lock::lock;
use crate::task::spawn_blocking_on;

/// The name of the file in the incarnation's directory. It has one group ID per line.
const FILE: &str = "logs";

/// The groups of which this node has stored log entries, including before its last restart.
#[derive(Debug)]
pub(crate) struct KnownLogs {
    groups: Mutex<BTreeSet<u64>>,
    /// The groups in the file. The lock orders the writes, and lets one write cover many changes.
    stored: Arc<tokio::sync::Mutex<BTreeSet<u64>>>,
}

impl KnownLogs {
    /// Loads the record. A file that cannot be read counts as missing, and an application that admits
    /// lost disks starts afresh.
    pub(crate) fn open(incarnation: &Incarnation, admits_lost_disks: bool) -> Self {
        let files = incarnation.files().ok().flatten();
        let text = files.and_then(|files| files.read(FILE).unwrap_or_default());
        let text = text.unwrap_or_default();
        let stored: BTreeSet<u64> = text.lines().filter_map(|line| line.parse().ok()).collect();
        let groups = if admits_lost_disks {
            BTreeSet::new()
        } else {
            stored.clone()
        };
        Self {
            groups: Mutex::new(groups),
            stored: Arc::new(tokio::sync::Mutex::new(stored)),
        }
    }

    /// Returns whether this node has stored entries of `group`.
    pub(crate) fn contains(&self, group: GroupId) -> bool {
        lock(&self.groups).contains(&group.get())
    }

    /// Records whether this node has entries of `group`, and waits until the record is in `files`.
    pub(crate) async fn set(
        &self,
        group: GroupId,
        has_log: bool,
        files: Arc<KeptFiles>,
        runtime: &Handle,
    ) -> Result<(), IncarnationError> {
        if has_log {
            lock(&self.groups).insert(group.get());
        } else {
            lock(&self.groups).remove(&group.get());
        }

        let mut stored = Arc::clone(&self.stored).lock_owned().await;
        let groups = lock(&self.groups).clone();
        if groups == *stored {
            return Ok(());
        }
        let directory = files.directory().to_owned();
        // The task owns the lock, so the writes stay in order even if this future is dropped.
        let written = spawn_blocking_on(runtime, move || {
            let lines: Vec<String> = groups.iter().map(u64::to_string).collect();
            files.replace(FILE, &lines.join("\n"))?;
            *stored = groups;
            Ok(())
        });
        // The task is lost only if the runtime shuts down.
        written
            .await
            .unwrap_or(Err(IncarnationError::ShutDown(directory)))
    }
}
