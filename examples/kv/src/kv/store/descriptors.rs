//! Retries snapshot operations while the process is out of file descriptors.
//!
//! openraft stops a group that fails to build or open its snapshot. It is therefore better to delay
//! the snapshot until a file descriptor is available.

use std::future::Future;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::error::StoreError;
use super::limits::{DESCRIPTOR_PATIENCE, DESCRIPTOR_PAUSE};

/// The OS error codes EMFILE and ENFILE, which mean that the process or the system has run out of
/// file descriptors. The standard library has no `ErrorKind` for these errors.
const USED_UP: [i32; 2] = [24, 23];

/// Runs `attempt`, retrying for up to [`DESCRIPTOR_PATIENCE`] while it fails for lack of file
/// descriptors.
pub(super) async fn with_descriptors<T, F>(attempt: impl Fn() -> F) -> Result<T, StoreError>
where
    F: Future<Output = Result<T, StoreError>>,
{
    patiently(DESCRIPTOR_PATIENCE, DESCRIPTOR_PAUSE, attempt).await
}

async fn patiently<T, F>(
    patience: Duration,
    pause: Duration,
    attempt: impl Fn() -> F,
) -> Result<T, StoreError>
where
    F: Future<Output = Result<T, StoreError>>,
{
    let began = Instant::now();
    let mut warned = false;
    loop {
        match attempt().await {
            Err(error) if is_used_up(&error) && began.elapsed() < patience => {
                if !warned {
                    warned = true;
                    tracing::warn!(
                        target: "quicraft::kv", error = %error,
                        "a snapshot is waiting for a file descriptor; raise the limit (ulimit -n)"
                    );
                }
                sleep(pause).await;
            }
            ended => return ended,
        }
    }
}

fn is_used_up(error: &StoreError) -> bool {
    let StoreError::File { source, .. } = error else {
        return false;
    };
    source
        .raw_os_error()
        .is_some_and(|code| USED_UP.contains(&code))
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::io;
    use std::path::Path;

    use super::*;

    /// Runs an operation that fails twice with the OS error `code` and then succeeds. Returns how
    /// many times the operation was attempted.
    async fn attempts(patience: Duration, code: i32) -> u32 {
        let attempts = Cell::new(0);
        let ended = patiently(patience, Duration::ZERO, || async {
            attempts.set(attempts.get() + 1);
            if attempts.get() == 3 {
                return Ok(());
            }
            let error = io::Error::from_raw_os_error(code);
            Err(StoreError::file("create", Path::new("a"))(error))
        });
        assert_eq!(ended.await.is_ok(), attempts.get() == 3);
        attempts.get()
    }

    #[tokio::test]
    async fn only_descriptor_exhaustion_is_retried() {
        for code in USED_UP {
            assert_eq!(attempts(DESCRIPTOR_PATIENCE, code).await, 3);
            assert_eq!(
                attempts(Duration::ZERO, code).await,
                1,
                "no retry after the timeout"
            );
        }
        // A full disk is not retried.
        assert_eq!(attempts(DESCRIPTOR_PATIENCE, 28).await, 1);
    }
}
