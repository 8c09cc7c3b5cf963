//! The limits that several modules of a shard use.

use std::time::Duration;

/// The default timeout of a proposal or a read. It covers several failovers on a slow network.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(10);

/// The most bytes that a command's header, its stamp and openraft add to it in the log.
pub(super) const HEADERS_BYTES_MAX: usize = 240;

/// The size limit of an encoded query that waits. The leader keeps all of them in memory.
pub(super) const WAITING_QUERY_BYTES_MAX: usize = 4 << 10;

/// The number of snapshots that are taken concurrently when all shards need one, after a release
/// switch and during a shutdown. The storage also limits the memory that they use.
pub(super) const CONCURRENT_SNAPSHOTS_MAX: usize = 4;
