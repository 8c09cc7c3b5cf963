//! The limits that both the requests to a shard and its replicas use.

use std::time::Duration;

/// The default timeout of a proposal or a read. It covers several failovers on a slow network.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(10);

/// The most bytes that a command's header, its stamp and openraft add to it in the log.
pub(super) const HEADERS_BYTES_MAX: usize = 240;

/// The size limit of an encoded query that waits. The leader keeps all of them in memory.
pub(super) const WAITING_QUERY_BYTES_MAX: usize = 4 << 10;
