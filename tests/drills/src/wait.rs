//! Polls for a condition with a deadline. A timeout error reports what was still missing.

use std::time::Duration;

use tokio::time::{Instant, sleep, timeout_at};

use super::error::ClusterError;
use super::limits::POLL;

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

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn polls_until_the_condition_holds() {
        let mut left = 2;
        let there = until("a thing", Duration::from_secs(60), async || {
            left -= 1;
            Ok(if left == 0 {
                Look::There(7)
            } else {
                Look::Missing(String::new())
            })
        });
        assert_eq!(there.await.unwrap(), 7);
    }

    #[tokio::test]
    async fn timeout_reports_what_was_missing() {
        let error = until::<()>("a thing", Duration::ZERO, async || {
            Ok(Look::Missing("the left half".to_owned()))
        });
        let error = error.await.unwrap_err().to_string();
        assert_eq!(
            error,
            "timed out after 0 s waiting for a thing; missing: the left half"
        );
    }

    #[tokio::test]
    async fn hanging_poll_is_cancelled_at_the_deadline() {
        let error = until::<()>("a thing", Duration::ZERO, async || {
            std::future::pending().await
        });
        assert!(error.await.is_err());
    }
}
