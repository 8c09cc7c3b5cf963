//! Keeps the encoding and decoding of large append requests off the async workers, where it would delay
//! heartbeats and the other groups.

use std::future::pending;
use std::panic::resume_unwind;

use bytes::Bytes;
use serde::Serialize;

use super::host_value::size_up_to;
use crate::task::spawn_blocking;

/// The size in bytes above which a request is encoded or decoded on the blocking pool. For most
/// types, this many bytes take about a millisecond.
const INLINE_BYTES_MAX: usize = 256 << 10;

/// Returns whether `entries` are too large to be encoded on an async worker. Entries that cannot be
/// measured count as large.
pub(crate) fn are_large<E: Serialize>(entries: &[E]) -> bool {
    match size_up_to(entries, INLINE_BYTES_MAX) {
        Ok(size) => is_large(size),
        Err(_) => true,
    }
}

/// Returns whether a request of `bytes` bytes is too large to be decoded on an async worker.
const fn is_large(bytes: usize) -> bool {
    bytes > INLINE_BYTES_MAX
}

/// Runs `work` on the blocking pool, and passes a panic on to the caller. The work continues if the
/// future is dropped.
pub(crate) async fn offload<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    let error = match spawn_blocking(work).await {
        Ok(output) => return output,
        Err(error) => error,
    };
    match error.try_into_panic() {
        Ok(panic) => resume_unwind(panic),
        // The runtime is shutting down, and will drop the caller.
        Err(_) => pending().await,
    }
}

/// Calls `decode` with `body`, on the blocking pool if the body is large.
pub(crate) async fn decode<T: Send + 'static>(
    body: Bytes,
    decode: impl FnOnce(&Bytes) -> T + Send + 'static,
) -> T {
    if is_large(body.len()) {
        offload(move || decode(&body)).await
    } else {
        decode(&body)
    }
}
