//! Remembers the groups of which this node has stored log entries.
//!
//! Peers refuse a node that has lost its incarnation's directory. The Raft logs may be elsewhere, and
//! this record shows whether an empty log is new or has been lost.
//!
//! Changes are appended to the file, so that their cost does not depend on the number of groups.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::sync::{Arc, Mutex};

use tokio::runtime::Handle;

use super::{Incarnation, IncarnationError, KeptFiles};
use crate::GroupId;
use crate::lock::lock;
use crate::task::spawn_blocking_on;

/// The name of the file in the incarnation's directory. A line with a group ID adds that group, and one
/// with a minus sign before the ID removes it.
const FILE: &str = "logs";

/// The file is rewritten once it has this many lines more than two for each group.
const SPARE_LINES: usize = 64;

/// The groups of which this node has stored log entries, including before its last restart.
#[derive(Debug)]
pub(crate) struct KnownLogs {
    record: Arc<Mutex<Record>>,
    /// The number of lines in the file, or `None` if the next write must replace it. The lock orders the
    /// writes, and lets one write cover many changes.
    lines: Arc<tokio::sync::Mutex<Option<usize>>>,
}

#[derive(Debug, Default)]
struct Record {
    groups: BTreeSet<u64>,
    /// Whether each group that has changed since the last write has a log.
    unwritten: BTreeMap<u64, bool>,
}

impl KnownLogs {
    /// Loads the record. A file that cannot be read counts as missing, and an application that admits
    /// lost disks starts afresh.
    pub(crate) fn open(incarnation: &Incarnation, admits_lost_disks: bool) -> Self {
        let files = incarnation.files().ok().flatten();
        let text = files.and_then(|files| files.read(FILE).unwrap_or_default());
        if admits_lost_disks {
            return Self::parse("");
        }
        Self::parse(&text.unwrap_or_default())
    }

    fn parse(text: &str) -> Self {
        let mut record = Record::default();
        // A crash may have cut the last line short.
        let complete = text.rsplit_once('\n').map_or("", |(complete, _)| complete);
        for line in complete.lines() {
            if let Ok(group) = line.parse() {
                record.groups.insert(group);
            } else if let Some(Ok(group)) = line.strip_prefix('-').map(str::parse) {
                record.groups.remove(&group);
            }
        }
        let lines = text.ends_with('\n').then(|| text.lines().count());
        Self {
            record: Arc::new(Mutex::new(record)),
            lines: Arc::new(tokio::sync::Mutex::new(lines)),
        }
    }

    /// Returns whether this node has stored entries of `group`.
    pub(crate) fn contains(&self, group: GroupId) -> bool {
        lock(&self.record).groups.contains(&group.get())
    }

    /// Records whether this node has entries of `group`, and waits until the record is in `files`.
    pub(crate) async fn set(
        &self,
        group: GroupId,
        has_log: bool,
        files: Arc<KeptFiles>,
        runtime: &Handle,
    ) -> Result<(), IncarnationError> {
        lock(&self.record).set(group.get(), has_log);
        let mut lines = Arc::clone(&self.lines).lock_owned().await;
        if lines.is_some() && lock(&self.record).unwritten.is_empty() {
            return Ok(());
        }

        let record = Arc::clone(&self.record);
        let directory = files.directory().to_owned();
        // The task owns the lock, so the writes stay in order even if this future is dropped.
        let written = spawn_blocking_on(runtime, move || {
            // After a failure, the next write replaces the file.
            let earlier = lines.take();
            *lines = Some(write(&record, earlier, &files)?);
            Ok(())
        });
        // The task is lost only if the runtime shuts down.
        written
            .await
            .unwrap_or(Err(IncarnationError::ShutDown(directory)))
    }
}

impl Record {
    fn set(&mut self, group: u64, has_log: bool) {
        let has_changed = if has_log {
            self.groups.insert(group)
        } else {
            self.groups.remove(&group)
        };
        if has_changed {
            self.unwritten.insert(group, has_log);
        }
    }
}

/// Writes the changes to a file of `lines` lines, and returns its new number of lines.
fn write(
    record: &Mutex<Record>,
    lines: Option<usize>,
    files: &KeptFiles,
) -> Result<usize, IncarnationError> {
    let mut record = lock(record);
    let changes = mem::take(&mut record.unwritten);
    let groups = record.groups.len();
    if let Some(lines) = lines.map(|lines| lines + changes.len())
        && lines <= 2 * groups + SPARE_LINES
    {
        drop(record);
        let text: String = changes
            .into_iter()
            .map(|(group, has_log)| line(group, has_log))
            .collect();
        files.append(FILE, &text)?;
        return Ok(lines);
    }

    let has_log = true;
    let text: String = record
        .groups
        .iter()
        .map(|&group| line(group, has_log))
        .collect();
    drop(record);
    files.replace(FILE, &text)?;
    Ok(groups)
}

fn line(group: u64, has_log: bool) -> String {
    let sign = if has_log { "" } else { "-" };
    format!("{sign}{group}\n")
}

#[cfg(test)]
mod tests {
    use std::fs;

    use tempfile::TempDir;

    use super::*;

    struct Opened {
        logs: KnownLogs,
        files: Arc<KeptFiles>,
    }

    impl Opened {
        fn new(directory: &TempDir) -> Self {
            let files = Arc::new(KeptFiles::new(directory.path().to_owned()));
            let logs = KnownLogs::parse(&files.read(FILE).unwrap().unwrap_or_default());
            Self { logs, files }
        }

        /// Makes a change, and returns the text of the file.
        async fn set(&self, group: u64, has_log: bool) -> String {
            let files = Arc::clone(&self.files);
            let runtime = Handle::current();
            let set = self.logs.set(GroupId::new(group), has_log, files, &runtime);
            set.await.unwrap();
            fs::read_to_string(self.files.directory().join(FILE)).unwrap()
        }
    }

    #[tokio::test]
    async fn changes_are_appended_and_the_file_stays_bounded() {
        let directory = TempDir::new().unwrap();
        let opened = Opened::new(&directory);
        opened.set(9, true).await;
        opened.set(2, true).await;
        assert_eq!(opened.set(9, false).await, "9\n2\n-9\n");
        for group in 10..60 {
            opened.set(group, true).await;
            let lines = opened.set(group, false).await.lines().count();
            assert!(lines <= 2 + SPARE_LINES, "{lines}");
        }
        let reopened = Opened::new(&directory);
        assert_eq!(lock(&reopened.logs.record).groups, [2].into());
    }

    #[tokio::test]
    async fn torn_line_is_ignored_and_a_lost_file_is_written_again() {
        let directory = TempDir::new().unwrap();
        let path = directory.path().join(FILE);
        fs::write(&path, "1\n12\n-1").unwrap();
        let opened = Opened::new(&directory);
        assert_eq!(opened.set(3, true).await, "1\n3\n12\n");
        fs::write(&path, "1").unwrap();
        assert_eq!(opened.set(4, true).await, "1\n3\n12\n4\n");
    }
}
