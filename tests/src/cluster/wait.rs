//! Durations and bounded waits for tests that run in virtual time.

use std::fmt::Debug;
use std::time::Duration;

use tokio::sync::broadcast::Receiver;
use tokio::sync::broadcast::error::TryRecvError;
use tokio::time::{Instant, timeout};

/// A millisecond.
pub const MS: Duration = Duration::from_millis(1);
/// A second.
pub const SECOND: Duration = Duration::from_secs(1);
/// Long enough for several elections.
pub const ELECTIONS: Duration = Duration::from_secs(10);
/// The timeout for anything that a test waits for.
pub const LIMIT: Duration = Duration::from_secs(30);

/// Waits until a condition holds, and panics if that takes longer than the given time or [`LIMIT`].
#[macro_export]
macro_rules! until {
    ($condition:expr) => {
        $crate::until!($crate::cluster::LIMIT, $condition)
    };
    ($limit:expr, $condition:expr) => {{
        let limit = $limit;
        let start = ::tokio::time::Instant::now();
        while !$condition {
            let condition = stringify!($condition);
            assert!(
                start.elapsed() < limit,
                "`{condition}` is false after {limit:?}"
            );
            ::tokio::time::sleep(10 * $crate::cluster::MS).await;
        }
    }};
}

/// Returns the deadline that is [`LIMIT`] from now.
pub fn soon() -> Instant {
    Instant::now() + LIMIT
}

/// Awaits `future`, and panics if that takes longer than [`LIMIT`].
#[track_caller]
pub fn within<T>(future: impl Future<Output = T>) -> impl Future<Output = T> {
    let caller = std::panic::Location::caller();
    async move {
        timeout(LIMIT, future)
            .await
            .unwrap_or_else(|_| panic!("{caller}: timed out after {LIMIT:?}"))
    }
}

/// Awaits `future`, and returns its output together with the time that it took.
pub async fn timed<T>(future: impl Future<Output = T>) -> (T, Duration) {
    let start = Instant::now();
    let output = future.await;
    (output, start.elapsed())
}

/// Waits for the first event for which `pick` returns a value, and returns that value.
///
/// # Panics
///
/// If there is no such event within [`LIMIT`], or if events were lost.
pub async fn next_event<E: Clone + Debug, T>(
    events: &mut Receiver<E>,
    mut pick: impl FnMut(&E) -> Option<T>,
) -> T {
    let mut seen = Vec::new();
    let waiting = async {
        loop {
            let event = events.recv().await.expect("no event is lost");
            match pick(&event) {
                Some(picked) => return picked,
                None => seen.push(event),
            }
        }
    };
    let picked = timeout(LIMIT, waiting).await;
    picked.unwrap_or_else(|_| panic!("no such event among {seen:?}"))
}

/// Removes and returns the events that have already been emitted.
///
/// # Panics
///
/// If events were lost.
pub fn drain<E: Clone>(events: &mut Receiver<E>) -> Vec<E> {
    let mut drained = Vec::new();
    loop {
        match events.try_recv() {
            Ok(event) => drained.push(event),
            Err(TryRecvError::Lagged(count)) => panic!("{count} events were lost"),
            Err(TryRecvError::Empty | TryRecvError::Closed) => return drained,
        }
    }
}

/// Asserts that the detailed text of `value` contains `part`.
#[track_caller]
pub fn assert_says(value: impl std::fmt::Display, part: &str) {
    let text = format!("{value:#}");
    assert!(text.contains(part), "{text:?} lacks {part:?}");
}

/// Asserts that a measurement is below `limit`.
#[track_caller]
pub fn assert_below<T: PartialOrd + Debug>(measured: T, limit: T) {
    assert!(measured < limit, "{measured:?} is not below {limit:?}");
}
