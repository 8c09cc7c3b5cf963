//! Records which groups cannot build a snapshot.
//!
//! A failed snapshot does not stop its group, so openraft does not report it. The errors are kept
//! for the whole disk, so that a health check does not have to visit every idle group.

use std::collections::BTreeMap;

use quicraft_transport::GroupId;
use tokio::sync::watch;

use crate::StorageError;

/// The error of each group whose latest attempt to build a snapshot has failed, from
/// [`DiskWatch::snapshot_errors`](crate::DiskWatch::snapshot_errors). May be cloned to obtain
/// another handle to the same errors.
#[derive(Clone, Debug, Default)]
pub struct SnapshotErrors(watch::Sender<Failures>);

#[derive(Debug, Default)]
struct Failures {
    /// The number of failures so far, in all groups.
    count: u64,
    groups: BTreeMap<GroupId, Failure>,
}

/// The failure of a group's latest attempt.
#[derive(Debug)]
struct Failure {
    /// The value of [`Failures::count`] after this failure.
    number: u64,
    error: StorageError,
}

impl SnapshotErrors {
    /// Returns the error of `group`, or `None` if its latest attempt succeeded.
    pub fn get(&self, group: GroupId) -> Option<StorageError> {
        let failures = self.0.borrow();
        failures
            .groups
            .get(&group)
            .map(|failure| failure.error.clone())
    }

    /// Returns the errors of all groups.
    pub fn all(&self) -> BTreeMap<GroupId, StorageError> {
        let failures = self.0.borrow();
        failures
            .groups
            .iter()
            .map(|(&group, failure)| (group, failure.error.clone()))
            .collect()
    }

    /// Returns a future that waits until a snapshot of `group` fails after this call, and returns
    /// the error.
    ///
    /// # Cancel safety
    ///
    /// The future is cancel safe.
    pub fn next(&self, group: GroupId) -> impl Future<Output = StorageError> + Send + use<> {
        let mut changes = self.0.subscribe();
        let known = self.0.borrow().count;
        async move {
            while changes.changed().await.is_ok() {
                if let Some(failure) = changes.borrow_and_update().groups.get(&group)
                    && failure.number > known
                {
                    return failure.error.clone();
                }
            }
            std::future::pending().await
        }
    }

    /// Records the result of an attempt. `None` removes the group's error.
    pub(crate) fn set(&self, group: GroupId, error: Option<StorageError>) {
        self.0.send_if_modified(|failures| {
            let Some(error) = error else {
                failures.groups.remove(&group);
                return false;
            };
            metrics::counter!("quicraft_snapshot_errors_total").increment(1);
            failures.count += 1;
            failures.groups.insert(
                group,
                Failure {
                    number: failures.count,
                    error,
                },
            );
            true
        });
    }
}
