//! Watches a node's credential files, so that rotating credentials only requires writing new files.
//!
//! The credential store notifies the links of any change.

use std::sync::Arc;

use quicraft_identity::{
    CredentialError, CredentialFiles, CredentialSettings, CredentialStore, FileStamp, ReplaceError,
};
use tokio::time::sleep;

use crate::event::{Event, Events};
use crate::limits::CREDENTIAL_FILES_POLL;

/// An error from reloading the credential files. The previous credentials stay in use.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ReloadError {
    /// A file cannot be read, or its contents are unusable.
    #[error(transparent)]
    Load(#[from] CredentialError),
    /// The credentials belong to another node or are not currently valid.
    #[error(transparent)]
    Replace(#[from] ReplaceError),
    /// The runtime is shutting down.
    #[error("the runtime stopped before the files were read")]
    Stopped,
}

/// Loads the credentials from `files` and installs them in `store`.
///
/// # Errors
///
/// Returns [`ReloadError`] on failure. The previous credentials stay in use.
pub(crate) async fn read(
    store: &Arc<CredentialStore>,
    files: &CredentialFiles,
    settings: &CredentialSettings,
) -> Result<(), ReloadError> {
    let store = Arc::clone(store);
    let files = files.clone();
    let settings = settings.clone();
    let reading = crate::task::spawn_blocking(move || {
        let credentials = store.current().reload(&files, &settings)?;
        store.replace(credentials)?;
        Ok(())
    });
    reading.await.map_err(|_| ReloadError::Stopped)?
}

/// The outcome of a reload, which is compared with the previous one to report only changes.
#[derive(PartialEq)]
struct Reload {
    stamp: Option<FileStamp>,
    /// The error message [without its digits](without_numbers), if the files were rejected.
    problem: Option<String>,
}

/// Loads the credential files, then polls them and reloads them whenever a file changes.
///
/// Rejected files are retried on every poll, because a certificate can become valid as time passes.
#[expect(clippy::infinite_loop, reason = "the task ends with the transport")]
pub(crate) async fn follow(
    store: Arc<CredentialStore>,
    files: CredentialFiles,
    settings: CredentialSettings,
    events: Events,
) {
    // The outcome in the last event. This starts as `None` so that the first poll always reloads:
    // the files may have changed since the application read them, and a revocation must not be
    // missed.
    let mut reported: Option<Reload> = None;
    loop {
        let found = stamp(&files).await;
        let is_loaded = reported
            .as_ref()
            .is_some_and(|last| last.stamp == found && last.problem.is_none());
        if !is_loaded {
            // The files may be written one at a time, so wait until they stop changing.
            sleep(CREDENTIAL_FILES_POLL / 4).await;
            if stamp(&files).await != found {
                continue;
            }

            let problem = read(&store, &files, &settings)
                .await
                .err()
                .map(|error| describe(&error));
            store.set_reload_error(problem.clone());

            let outcome = Reload {
                stamp: found,
                problem: problem.as_deref().map(without_numbers),
            };
            if reported.as_ref() != Some(&outcome) {
                reported = Some(outcome);
                events.raise(Event::CredentialsRead { problem });
            }
        }
        sleep(CREDENTIAL_FILES_POLL).await;
    }
}

/// Removes the digits from an error message. Some messages include the current time and would
/// otherwise look like a new error every second.
fn without_numbers(problem: &str) -> String {
    problem.replace(|letter: char| letter.is_ascii_digit(), "")
}

async fn stamp(files: &CredentialFiles) -> Option<FileStamp> {
    let files = files.clone();
    crate::task::spawn_check(move || files.stamp()).await.ok()
}

/// Formats an error and its sources on one line.
fn describe(error: &(dyn std::error::Error + 'static)) -> String {
    let causes: Vec<_> = std::iter::successors(Some(error), |error| error.source())
        .map(ToString::to_string)
        .collect();
    causes.join(": ")
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use quicraft_certs::{Authority, ClusterName, IssueOptions, NodeId, UnixTime, WallClock};
    use tempfile::TempDir;
    use tokio::sync::broadcast::Receiver;
    use tokio::time::timeout;

    use super::*;

    const NOW: u64 = 1_800_000_000;

    fn at(seconds: u64) -> UnixTime {
        UnixTime::since_unix_epoch(Duration::from_secs(seconds))
    }

    /// A test fixture for a node whose credential files hold a newer certificate than the
    /// certificate that the node is using.
    struct Rotation {
        clock: WallClock,
        files: CredentialFiles,
        store: Arc<CredentialStore>,
        _directory: TempDir,
    }

    impl Rotation {
        fn to_certificate_from(not_before: u64) -> Self {
            let clock = WallClock::manual(at(NOW));
            let cluster = ClusterName::new("prod.example").unwrap();
            let authority = Authority::with_clock(cluster, clock.clone()).unwrap();
            let node = NodeId::new(1).unwrap();
            let former = authority.issue(node).unwrap();
            let mut options = IssueOptions::default();
            options.not_before = Some(at(not_before));
            let directory = tempfile::tempdir().unwrap();
            let newer = authority.issue_with(node, &options).unwrap();
            Self {
                clock,
                files: newer.write(&directory.path().join("node")).unwrap(),
                store: CredentialStore::new(former.credentials(&authority).unwrap()),
                _directory: directory,
            }
        }

        /// Starts watching the credential files until the test ends. Returns a receiver for the
        /// resulting events.
        fn follow(&self) -> Receiver<Event> {
            let events = Events::new(NodeId::new(1).unwrap());
            let receiver = events.subscribe();
            let mut settings = CredentialSettings::default();
            settings.clock = self.clock.clone();
            let (store, files) = (Arc::clone(&self.store), self.files.clone());
            drop(tokio::spawn(follow(store, files, settings, events)));
            receiver
        }
    }

    /// Waits up to 5 s for the next event and returns its error message, if any.
    async fn next_problem(events: &mut Receiver<Event>) -> Option<String> {
        let event = timeout(Duration::from_secs(5), events.recv()).await;
        match event.expect("an event in time").unwrap() {
            Event::CredentialsRead { problem } => problem,
            event => panic!("{event:?}"),
        }
    }

    /// A key file must be reloaded after its permissions are fixed, even though `chmod` changes
    /// neither the file's size nor its modification time.
    #[cfg(unix)]
    #[tokio::test(start_paused = true)]
    async fn key_is_loaded_once_its_permissions_are_fixed() {
        use std::fs::{Permissions, set_permissions};
        use std::os::unix::fs::PermissionsExt;

        let rotation = Rotation::to_certificate_from(NOW);
        let mode = |mode| set_permissions(&rotation.files.key, Permissions::from_mode(mode));
        mode(0o644).unwrap();
        let mut events = rotation.follow();
        let problem = next_problem(&mut events).await.unwrap();
        assert!(problem.contains("chmod 600"), "{problem}");
        mode(0o600).unwrap();
        assert_eq!(next_problem(&mut events).await, None);
        assert_eq!(rotation.store.generation(), 2);
    }

    /// A certificate is not valid yet, because the CA's clock is ahead of the local clock. The
    /// error must be reported only once, even though its message includes the current time.
    #[tokio::test(start_paused = true)]
    async fn certificate_is_loaded_once_it_becomes_valid() {
        let rotation = Rotation::to_certificate_from(NOW + 10);
        let mut events = rotation.follow();
        let problem = next_problem(&mut events).await.unwrap();
        assert!(problem.contains("not valid yet"), "{problem}");
        for _ in 1..10 {
            rotation.clock.advance(Duration::from_secs(1));
            sleep(Duration::from_secs(1)).await;
            assert!(events.is_empty(), "{:?}", events.try_recv());
        }
        rotation.clock.advance(Duration::from_secs(1));
        assert_eq!(next_problem(&mut events).await, None);
        assert_eq!(rotation.store.generation(), 2);
    }
}
