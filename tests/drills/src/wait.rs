//! Polls for a condition with a deadline. A timeout error reports what was still missing.

use std::time::Duration;

use tokio::time::{Instant, sleep, timeout_at};

use crate::error::ClusterError;
use crate::limits::POLL;

/// The result of checking a condition once.
#[derive(Debug)]
#[non_exhaustive]
pub enum Look<T> {
    /// The condition holds.
    There(T),
    /// The condition does not hold yet. The string describes what is missing.
    Missing(String),
}

impl<T> Look<T> {
    /// Returns `Missing` if `missing` is `Some`, and `There(there)` otherwise.
    pub fn unless(missing: Option<String>, there: T) -> Self {
        missing.map_or(Self::There(there), Self::Missing)
    }
}

/// Calls `look` repeatedly until the condition holds. `what` names the condition in errors.
///
/// # Errors
///
/// Returns [`ClusterError::NotInTime`] after `limit`, or any error from `look`.
///
/// # Cancel safety
///
/// This function is cancel safe.
pub async fn until<T>(
    what: &'static str,
    limit: Duration,
    mut look: impl AsyncFnMut() -> Result<Look<T>, ClusterError>,
) -> Result<T, ClusterError> {
    let deadline = Instant::now() + limit;
    let mut missing = "a response".to_owned();
    loop {
        match timeout_at(deadline, look()).await {
            Ok(Ok(Look::There(there))) => return Ok(there),
            Ok(Ok(Look::Missing(now))) => missing = now,
            Ok(Err(error)) => return Err(error),
            Err(_) => {}
        }
        if Instant::now() >= deadline {
            return Err(ClusterError::NotInTime {
                what,
                limit,
                missing,
            });
        }
        sleep(POLL).await;
    }
}
