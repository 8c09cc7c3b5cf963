//! Limits of the Raft network layer, each with its unit, its rationale and what happens when it is
//! reached.
//!
//! Limits that apply to lanes and frames in general are in the transport's own `limits` module.

use std::time::Duration;

/// Maximum size in bytes of one value that the codec encodes or decodes. Larger values are
/// rejected, not truncated.
///
/// This bounds a single log entry or snapshot header, because an append frame delimits its entries
/// itself. It is twice the default frame limit, which keeps the largest decode limit reasonable.
pub const CODEC_INPUT_BYTES_MAX: usize = 16 << 20;

/// Maximum bytes of memory that the decoder may claim per byte of input.
///
/// bincode claims the full width of an integer (up to 16 bytes) even if it was encoded in one byte,
/// so 16 is the smallest factor that rejects no valid value.
pub const CODEC_CLAIM_FACTOR: usize = 16;

/// Maximum nesting depth of an application value that is encoded with field names. A deeper value
/// is sent without field names, and the application must then bound its depth.
///
/// This is serde_json's recursion limit plus 8 levels for the wrappers that openraft and this crate
/// add. Each level uses a stack frame, so without a limit a peer could overflow the stack.
pub const VALUE_DEPTH_MAX: usize = 136;

/// Maximum number of entries in one append frame. Longer requests are split into several frames.
///
/// An entry is larger in memory than on the wire (about 150 bytes versus 8 for an empty entry), so
/// a byte limit alone would not bound the memory used by a frame of tiny entries.
pub const APPEND_ENTRIES_MAX: usize = 65_536;

/// Size in bytes of the chunks in which a snapshot is read, hashed and written.
///
/// Chunks are large enough to read a file in few calls, and small enough that hashing one (about
/// 100 microseconds) does not delay other tasks on the thread.
pub const SNAPSHOT_CHUNK_BYTES: usize = 128 << 10;

/// Bytes read from a snapshot file in one call, while the previous piece is being sent.
///
/// Dispatching a call to the blocking thread pool costs as much as reading 64 KiB from the page
/// cache. Each source holds two pieces in memory in addition to the data in flight.
pub const FILE_READ_BYTES: usize = 256 << 10;

/// Size in bytes of the BLAKE3 hash that follows the snapshot data.
pub const SNAPSHOT_HASH_BYTES: usize = 32;

/// Minimum interval between snapshot progress reports. Once a second is enough for monitoring.
pub const SNAPSHOT_TOLD_INTERVAL: Duration = Duration::from_secs(1);

/// How long a partial snapshot is kept after its last byte arrived. After that it is discarded, and
/// the transfer starts over.
///
/// Ten minutes is longer than a data centre needs to recover from a broken link or a failover, and
/// short enough that an abandoned snapshot does not hold disk space or memory for long. Each group
/// keeps at most one partial snapshot.
pub const PARTIAL_SNAPSHOT_AGE_MAX: Duration = Duration::from_secs(600);

/// How often a sender repeats its offer request while it hashes the prefix that the receiver
/// already has.
///
/// Each request stops the partial snapshot from expiring, which matters because hashing 200 GB
/// takes longer than [`PARTIAL_SNAPSHOT_AGE_MAX`]. At one request a minute, nine in a row may be
/// lost.
pub const SNAPSHOT_OFFER_INTERVAL: Duration = Duration::from_secs(60);

/// Bytes of snapshot data between two checkpoint hashes stored alongside a partial snapshot on
/// disk.
///
/// After the receiver restarts, the transfer resumes from the last valid checkpoint, so at most
/// this many bytes are sent twice. 4 MiB matches the amount that can be in flight anyway. Each hash
/// takes 32 bytes, or 8 MiB in total for a 1 TiB snapshot.
pub const SNAPSHOT_MARK_BYTES: u64 = 4 << 20;

/// Maximum number of offer requests and transfers queued for the task that holds a group's partial
/// snapshot. Further requests are refused with `Busy`. A leader has one of each, and 16 leaves room
/// for stale ones that are still in flight.
pub const SNAPSHOT_CLAIMS_MAX: usize = 16;

/// Default maximum size in bytes of a snapshot received into memory. A larger snapshot is refused
/// before any of its data is read. Snapshots over 1 GiB belong in a file.
pub const MEMORY_SNAPSHOT_BYTES_MAX: u64 = 1 << 30;

/// Default maximum size in bytes of a snapshot received into a file. A larger snapshot is refused
/// before any of its data is read. 1 TiB only guards against nonsensical lengths.
pub const FILE_SNAPSHOT_BYTES_MAX: u64 = 1 << 40;

/// Number of round trips without a response after which an append session counts as stalled, if
/// that is longer than the configured limit. Four allow for a lost packet, its retransmission and a
/// slow flush.
pub const APPEND_STALL_ROUND_TRIPS: u32 = 4;

/// How long an append request is held for an unreachable peer before openraft receives another
/// error.
///
/// At 5 s, a dead peer causes 200 wake-ups a second across 1,000 groups, and the latest error that
/// openraft shows an operator is at most 5 s old.
pub const APPEND_HOLD_LIMIT: Duration = Duration::from_secs(5);

/// Response time within which a peer must have acknowledged entries to count as nearby and fast.
///
/// Commit updates to such a peer wait for entries (see [`APPEND_COMMIT_WINDOW`]). 2 ms covers a
/// round trip within a data centre plus a flush. Requests to slower peers never wait for a timer.
pub const APPEND_QUICK_MAX: Duration = Duration::from_millis(2);

/// How long a commit update to a fast peer waits for entries that it can be sent with.
///
/// 1 ms is the timer resolution. When nothing else is written, the follower applies the commit this
/// much later.
pub const APPEND_COMMIT_WINDOW: Duration = Duration::from_millis(1);

/// How many times a commit update yields to other tasks before it is sent without entries.
///
/// Four yields let the entry be applied, the client be notified, openraft accept the next write,
/// and the new entry reach the network. On an idle node that takes no time. On a busy node it takes
/// longer than [`APPEND_COMMIT_WINDOW`], so without yielding many appends would carry only a commit
/// update.
pub const APPEND_COMMIT_YIELDS_MAX: usize = 4;

/// Number of entries in a request that indicates many concurrent writers, so the next request waits
/// longer for them. Below 32 entries per request, across many groups, waiting costs more than the
/// appends that it saves.
pub const APPEND_CROWD_ENTRIES: usize = 32;

/// How many times the sender yields after a request with at least [`APPEND_CROWD_ENTRIES`] entries.
/// Sixteen yields give the clients of an earlier append time to submit their next writes, which
/// then share one append.
pub const APPEND_CROWD_YIELDS_MAX: usize = 16;

/// Time after which the sender stops yielding to concurrent writers. If the application has
/// long-running tasks, a request is delayed by at most this time plus one yield.
pub const APPEND_CROWD_WINDOW: Duration = Duration::from_millis(1);

/// Number of entries in a request after which the next request is taken immediately. openraft has
/// probably capped such a request at `max_payload_entries` (300 by default), so there is no need to
/// wait for writers.
pub const APPEND_FULL_ENTRIES: usize = 256;

/// Maximum number of append frames that a follower merges into one openraft request when they
/// arrive together. The next frame starts a new request. The follower reads up to this many frames
/// beyond the stream's window.
pub const APPEND_JOINED_FRAMES_MAX: usize = 16;

/// Maximum total size in bytes of the append frames merged into one request. This bounds the log
/// write that the first frame waits for. A single frame may be larger.
pub const APPEND_JOINED_BYTES_MAX: usize = 1 << 20;

/// Initial backoff after a reachable peer refuses an append, for example because its group is not
/// running yet or its lane is full.
///
/// The backoff doubles each time, up to [`APPEND_BACKOFF_MAX`]. A group that is about to start is
/// ready within a few attempts.
pub const APPEND_BACKOFF_MIN: Duration = Duration::from_millis(50);
/// Maximum backoff after a refused append (see [`APPEND_BACKOFF_MIN`]). This matches openraft's own
/// maximum. At this rate, 1,000 groups that the peer does not serve send 1,000 requests a second.
pub const APPEND_BACKOFF_MAX: Duration = Duration::from_secs(1);

/// Maximum append backoff for openraft 0.9.
///
/// openraft 0.9 also applies the backoff to an unreachable peer, and sends it no heartbeats
/// meanwhile. A returning node must hear from its leader within its minimum election timeout, which
/// in multi-process clusters is longer than this.
pub const APPEND_BACKOFF_09_MAX: Duration = Duration::from_millis(500);

/// Maximum number of heartbeats in one frame. The next heartbeat starts a new frame. Dispatching
/// 1,024 heartbeats takes at most a millisecond, which bounds the delay for a vote that follows
/// them.
pub const HEARTBEATS_PER_FRAME_MAX: usize = 1_024;

/// Maximum number of unanswered heartbeat frames per peer. At the limit, heartbeats are queued
/// until a response arrives. At one frame every 2 ms, 1,024 frames span more than a heartbeat's
/// timeout.
pub const HEARTBEAT_FRAMES_MAX: usize = 1_024;

/// Maximum number of heartbeats queued for one peer. Further heartbeats fail with `Unreachable`.
/// Each group has one heartbeat at a time, and a node has far fewer groups than this.
pub const HEARTBEATS_GATHERED_MAX: usize = 65_536;

/// Maximum number of heartbeats from one peer that local groups have not answered yet. Further
/// heartbeats are refused with `Busy`.
///
/// This also bounds the tasks that send late responses. Each group has one or two pending
/// heartbeats, which expire at their deadline.
pub const HEARTBEATS_ANSWERED_MAX: usize = 65_536;

/// Maximum length of the window in which heartbeats are batched.
///
/// openraft waits 3/4 of the heartbeat interval for a response, and in practice the interval is at
/// least 50 ms. With one window at each end, most of that time must remain for the network.
pub const HEARTBEAT_WINDOW_MAX: Duration = Duration::from_millis(10);

/// How long a follower on openraft 0.10.0-alpha.37 lets a heartbeat response wait for the log to be
/// flushed. After that, it acknowledges the heartbeat without the flush.
pub const HEARTBEAT_FLUSH_WAIT: Duration = Duration::from_millis(5);

/// Maximum number of log IDs in a conflict hint. openraft 0.10.2 sends at most 8.
pub const CONFLICT_HINT_IDS_MAX: usize = 64;

/// Maximum dial backoff derived from a Raft configuration, however long its election timeout is.
pub const DERIVED_DIAL_BACKOFF_MAX: Duration = Duration::from_secs(5);

/// Minimum and maximum idle timeout derived from a Raft configuration.
///
/// Below 1.5 s, three consecutive lost packets on a slow path would close a healthy link. Above 30
/// s, a dead link would hold its streams for too long.
pub const DERIVED_IDLE_TIMEOUT: (Duration, Duration) =
    (Duration::from_millis(1_500), Duration::from_secs(30));

/// Minimum and maximum initial round-trip estimate derived from a Raft configuration. The minimum
/// suits a local network, and the maximum is quinn's default.
pub const DERIVED_INITIAL_RTT: (Duration, Duration) =
    (Duration::from_millis(20), Duration::from_millis(333));
