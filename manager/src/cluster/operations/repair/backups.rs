//! Verifies the backups that repairs name on this node.
//!
//! Reading a backup takes as long as the file is large, so it runs in the background, and callers
//! get its progress in the meantime. The result is kept, so that a repair and its plan share it.
//!
//! Another node receives an error only as the text of a refusal, so this module also parses that
//! text to find out whether the backup is unusable.

use std::collections::VecDeque;
use std::error::Error;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quicraft_transport::internal::lock;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout_at};

use crate::cluster::{AskError, Cluster};
use crate::data::backup::{BackupError, BackupFile, BackupHeader, BackupKind, BackupProgress};

/// The maximum number of files that are being verified or are remembered. A new file evicts the
/// oldest one.
const FILES_MAX: usize = 4;

/// How long a verified file is trusted. That leaves an operator the time to read the plan.
const TRUSTED_FOR: Duration = Duration::from_secs(10 * 60);

/// The words that mark an error as [`Unread::Unusable`] when it is sent to another node.
const UNUSABLE: &str = "cannot use the backup";

/// The reason why a backup is not available.
#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum Unread {
    /// A later attempt may succeed.
    #[error("{0}")]
    Pending(String),
    #[error("{0}")]
    Unusable(String),
}

impl Unread {
    pub(super) fn unusable(node: u64, cause: &str) -> Self {
        Self::Unusable(format!("node {node} {UNUSABLE} ({cause})"))
    }

    /// Interprets the error of a request to the `node` that has the backup.
    pub(super) fn received(node: u64, error: &AskError) -> Self {
        let text = error.to_string();
        if text.contains(UNUSABLE) {
            Self::Unusable(text)
        } else {
            Self::Pending(format!("node {node} has not read the backup: {text}"))
        }
    }
}

/// The progress or the result of a verification.
type Reading = watch::Receiver<Result<Arc<BackupFile>, Unread>>;

/// A file that is being verified, or has been.
struct KnownFile {
    path: String,
    header: BackupHeader,
    reading: Reading,
}

/// The backups that this node knows.
#[derive(Default)]
pub(super) struct Backups {
    /// The oldest file comes first.
    files: Mutex<VecDeque<KnownFile>>,
}

impl Backups {
    /// Returns the verified backup at `path`, waiting for it until `deadline`.
    pub(super) async fn open(
        &self,
        cluster: &Cluster,
        path: &str,
        deadline: Instant,
    ) -> Result<Arc<BackupFile>, Unread> {
        let unusable = |cause: String| Unread::unusable(cluster.me(), &cause);
        let header = BackupFile::header(Path::new(path))
            .await
            .map_err(|error| unusable(describe(path, &error)))?;
        if header.uid != cluster.meta.state().uid {
            return Err(unusable(format!("{path} is a backup of another cluster")));
        }
        if header.kind == BackupKind::Export {
            return Err(unusable(format!(
                "{path} is the export of a node, and not a backup"
            )));
        }

        let mut reading = self.reading(cluster, path, header);
        let has_ended = reading.wait_for(|result| !matches!(result, Err(Unread::Pending(_))));
        drop(timeout_at(deadline, has_ended).await);
        let result = reading.borrow().clone();
        if matches!(result, Err(Unread::Unusable(_))) {
            lock(&self.files).retain(|file| file.path != path);
        }
        result
    }

    /// Makes later calls verify their files again.
    pub(super) fn forget_all(&self) {
        lock(&self.files).clear();
    }

    /// Returns the verification of a file, and starts it if necessary.
    fn reading(&self, cluster: &Cluster, path: &str, header: BackupHeader) -> Reading {
        let mut files = lock(&self.files);
        // Drop the expired files. A file's channel closes when the file is no longer trusted.
        files.retain(|file| file.reading.has_changed().is_ok());
        if let Some(known) = files
            .iter()
            .find(|file| file.path == path && file.header == header)
        {
            return known.reading.clone();
        }

        let node = cluster.me();
        let path = path.to_owned();
        let pending = format!("node {node} is reading the backup");
        let (result, reading) = watch::channel(Err(Unread::Pending(pending.clone())));
        debug_assert!(files.len() <= FILES_MAX, "too many files are remembered");
        if files.len() == FILES_MAX {
            files.pop_front();
        }
        files.push_back(KnownFile {
            path: path.clone(),
            header,
            reading: reading.clone(),
        });

        cluster.spawn(async move {
            let report = |at: BackupProgress<'_>, _: &[u8]| {
                let mib = at.bytes >> 20;
                let progress = format!(
                    "{pending}, at {mib} MiB of group {} of {}",
                    at.position, at.groups
                );
                drop(result.send_replace(Err(Unread::Pending(progress))));
                Ok(())
            };
            let verify = async {
                let file = BackupFile::open(Path::new(&path), report)
                    .await
                    .map_err(|error| Unread::unusable(node, &describe(&path, &error)));
                drop(result.send_replace(file.map(Arc::new)));
                sleep(TRUSTED_FOR).await;
            };
            tokio::select! {
                () = verify => {}
                () = result.closed() => {}
            }
        });
        reading
    }
}

fn describe(path: &str, error: &BackupError) -> String {
    match error.source() {
        Some(source) => format!("{path}: {error}: {source}"),
        None => format!("{path}: {error}"),
    }
}
