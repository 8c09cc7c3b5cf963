//! Reports the first failure of a store to the node that uses the store.
//!
//! A store never recovers from a failure. Either it is unknown which data is on disk, or a group
//! has already stopped.

use tokio::sync::watch;

use super::error::StoreError;

/// Holds the first error that made the store fail, and lets tasks wait for that error.
#[derive(Debug)]
pub(super) struct Failure(watch::Sender<Option<StoreError>>);

impl Failure {
    pub(super) fn new() -> Self {
        Self(watch::Sender::new(None))
    }

    /// Records `error` if it is the first failure. `StoreError::Closed` does not count as a
    /// failure.
    pub(super) fn note(&self, error: &StoreError) {
        if matches!(error, StoreError::Closed) {
            return;
        }
        self.0.send_if_modified(|first| {
            if first.is_some() {
                return false;
            }
            *first = Some(error.clone());
            true
        });
    }

    pub(super) fn has_happened(&self) -> bool {
        self.0.borrow().is_some()
    }

    /// Waits for the first failure. Never completes if the store does not fail.
    pub(super) async fn first(&self) -> StoreError {
        let mut failures = self.0.subscribe();
        // `self` owns the sender, so the channel cannot close.
        match failures.wait_for(Option::is_some).await.as_deref() {
            Ok(Some(error)) => error.clone(),
            Ok(None) | Err(_) => std::future::pending().await,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_first_failure_is_kept_and_closed_is_ignored() {
        let failure = Failure::new();
        failure.note(&StoreError::Closed);
        failure.note(&StoreError::Hole { group: 1, index: 2 });
        failure.note(&StoreError::Hole { group: 3, index: 4 });
        let first = failure.first().await;
        assert!(
            matches!(first, StoreError::Hole { group: 1, .. }),
            "{first}"
        );
    }
}
