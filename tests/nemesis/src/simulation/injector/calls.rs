//! Makes the operator's calls. An impatient operator repeats a call on another node while it runs.

use std::time::Duration;

use quicraft_manager::RaftManager;
use rand::RngExt as _;
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::Injector;

/// The longest time after which a call is repeated, as a power of two in milliseconds.
const PATIENCE_BITS_MAX: u32 = 11;

impl Injector {
    /// Returns how long the operator waits before repeating a call. Every order of magnitude is equally
    /// likely, because some calls take milliseconds and others seconds.
    pub(super) fn patience(&self) -> Duration {
        let mut habits = self.habits.borrow_mut();
        let bits = habits.random_range(0..=PATIENCE_BITS_MAX);
        Duration::from_millis(habits.random_range(0..1 << bits))
    }

    /// Makes a call through the manager of `by`, or of the next running member. One call in three is
    /// repeated on the member after that one, unless it has returned by then.
    pub(super) fn call<F>(
        &self,
        by: u64,
        call: impl FnOnce(RaftManager) -> F + Clone + Send + 'static,
    ) where
        F: Future<Output = ()> + Send + 'static,
    {
        let Some(first) = self.member_from(by) else {
            return;
        };
        let ((running, returned), again) = (oneshot::channel::<()>(), call.clone());
        first.run(|manager| async move {
            call(manager).await;
            drop(running);
        });
        let repeats = self.habits.borrow_mut().random_ratio(1, 3);
        let second = self.member_from(first.id + 1);
        if let Some(second) = second.filter(|it| repeats && it.id != first.id) {
            let patience = self.patience();
            second.run(|manager| async move {
                if timeout(patience, returned).await.is_err() {
                    again(manager).await;
                }
            });
        }
    }
}
