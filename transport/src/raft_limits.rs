//! Limits that both Raft network layers and the transport's settings use.
#![cfg_attr(
    not(all(feature = "openraft-010", feature = "openraft-09-network")),
    allow(
        dead_code,
        reason = "some limits apply to only one version of openraft"
    )
)]

use std::time::Duration;

/// Maximum size in bytes of one value that the codec encodes or decodes. Larger values are
/// rejected, not truncated.
///
/// The limit applies to a single log entry or snapshot header, because the entries of an append
/// frame are encoded separately. It is twice the default frame limit. A higher value would also
/// raise the amount of memory that the decoder may allocate.
pub const CODEC_INPUT_BYTES_MAX: usize = 16 << 20;

/// Maximum number of bytes of memory that the decoder may use for each byte of input.
///
/// bincode counts the full width of an integer (up to 16 bytes) against its memory limit, even if
/// the integer was encoded in one byte. 16 is therefore the smallest factor that rejects no valid
/// value.
pub(crate) const CODEC_CLAIM_FACTOR: usize = 16;

/// Maximum nesting depth of an application value that is encoded with field names. A value that is
/// nested more deeply is sent without field names, unless the encoder was told to keep them.
///
/// This is serde_json's recursion limit plus 8 levels for the wrappers that openraft and this crate
/// add. Each level uses a stack frame, so without a limit a peer could overflow the stack.
pub(crate) const VALUE_DEPTH_MAX: usize = 136;

/// Maximum recursion depth when a new command, response or snapshot is serialized. A deeper value is
/// refused before it can overflow the stack.
///
/// Unlike [`VALUE_DEPTH_MAX`], this limit also counts each `Some` and each newtype struct. An
/// unoptimised build reaches it well within tokio's stack size of 2 MiB.
pub(crate) const SERIALIZE_DEPTH_MAX: usize = 1_024;

/// Maximum number of entries in one append frame. Longer requests are split into several frames.
///
/// An entry is larger in memory than on the wire (about 150 bytes versus 8 for an empty entry), so
/// a byte limit alone would not bound the memory used by a frame of tiny entries.
pub(crate) const APPEND_ENTRIES_MAX: usize = 65_536;

/// Size in bytes of the chunks in which a snapshot is read, hashed and written.
///
/// Chunks are large enough to read a file in few calls, and small enough that hashing one (about
/// 100 microseconds) does not delay other tasks on the thread.
pub(crate) const SNAPSHOT_CHUNK_BYTES: usize = 128 << 10;

/// Number of bytes that are read from a snapshot file at a time. The next chunk is read while the
/// previous chunk is being sent.
///
/// Reads are this large because dispatching a read to the blocking thread pool costs as much as
/// reading 64 KiB from the page cache. Each outgoing snapshot holds two chunks in memory, in
/// addition to the data in flight.
pub(crate) const FILE_READ_BYTES: usize = 256 << 10;

/// Size in bytes of the BLAKE3 hash that follows the snapshot data.
pub(crate) const SNAPSHOT_HASH_BYTES: usize = 32;

/// Minimum interval between snapshot progress reports. Once a second is enough for monitoring.
pub(crate) const SNAPSHOT_TOLD_INTERVAL: Duration = Duration::from_secs(1);

/// How long a snapshot transfer may wait for the receiver without progress before the transfer is
/// aborted. Time spent waiting for a free transfer slot, or for this node's own rate limit, does not
/// count.
pub(crate) const SNAPSHOT_STALL_LIMIT: Duration = Duration::from_secs(10);

/// How long a partial snapshot is kept after its last byte arrived. After that it is discarded, and
/// the transfer starts over.
///
/// Ten minutes is longer than a data centre needs to recover from a broken link or a failover, and
/// short enough that an abandoned snapshot does not hold disk space or memory for long. Each group
/// keeps at most one partial snapshot.
pub const PARTIAL_SNAPSHOT_AGE_MAX: Duration = Duration::from_secs(600);

/// Interval at which a sender asks the receiver again about its partial snapshot, while the sender
/// prepares to resume a transfer.
///
/// Before it resumes, the sender hashes the part of the snapshot that the receiver already has. For
/// 200 GB, that takes longer than [`PARTIAL_SNAPSHOT_AGE_MAX`]. Each request keeps the partial
/// snapshot from expiring. At one request a minute, nine requests in a row may be lost without
/// harm.
pub(crate) const SNAPSHOT_OFFER_INTERVAL: Duration = Duration::from_secs(60);

/// Number of bytes of snapshot data between two checkpoints. A checkpoint is a hash of the data so
/// far, which the receiver stores on disk with a partial snapshot.
///
/// After the receiver restarts, the transfer resumes from the last valid checkpoint, so at most
/// this many bytes are sent twice, in addition to the data that was in flight. Each hash takes 32
/// bytes, or 8 MiB in total for a 1 TiB snapshot.
pub(crate) const SNAPSHOT_MARK_BYTES: u64 = 4 << 20;

/// Maximum number of snapshot requests that may wait for access to a group's partial snapshot.
/// Further requests are refused with `Busy`.
///
/// A leader has at most two such requests: a query about the stored data, and a transfer. The limit
/// of 16 leaves room for outdated requests that are still in flight.
pub(crate) const SNAPSHOT_CLAIMS_MAX: usize = 16;

/// Default maximum size in bytes of a snapshot received into memory. A larger snapshot is refused
/// before any of its data is read. Snapshots over 1 GiB belong in a file.
pub(crate) const MEMORY_SNAPSHOT_BYTES_MAX: u64 = 1 << 30;

/// Default maximum size in bytes of a snapshot received into a file. A larger snapshot is refused
/// before any of its data is read. 1 TiB only guards against nonsensical lengths.
pub(crate) const FILE_SNAPSHOT_BYTES_MAX: u64 = 1 << 40;

/// Minimum time, in round trips, that an append stream may go without a response before it counts
/// as stalled. The configured stall timeout applies instead if it is longer.
///
/// Four round trips allow for a lost packet, its retransmission and a slow flush.
pub(crate) const APPEND_STALL_ROUND_TRIPS: u32 = 4;

/// How long an append request waits for an unreachable peer to reconnect. When this time has
/// passed, the request fails and openraft sends a new request.
///
/// With a limit of 5 s, a dead peer causes 200 wake-ups a second across 1,000 groups. The latest
/// error that openraft shows to an operator is at most 5 s old.
pub(crate) const APPEND_HOLD_LIMIT: Duration = Duration::from_secs(5);

/// The longest time for which a leader holds back a commit update (a request without entries), so
/// that the commit index can be sent with the next entries. The time is measured from the last
/// request.
///
/// A commit update costs almost as much as an append. The follower chooses the delay, and allows
/// one only under load (see [`APPEND_LOAD_REQUESTS`]). 100 ms covers the time between two writes to
/// a group, even if the load is spread over hundreds of groups.
pub const APPEND_COMMIT_DELAY_MAX: Duration = Duration::from_millis(100);

/// The delay of commit updates that a follower allows if it cannot tell whether its application
/// waits for them. 1 ms is the resolution of the timer.
pub const APPEND_COMMIT_WINDOW: Duration = Duration::from_millis(1);

/// The number of append requests with entries that a node must receive within
/// [`APPEND_COMMIT_DELAY_MAX`] to count as being under load. Below 100 requests a second, commit
/// updates need only a few percent of a core.
pub const APPEND_LOAD_REQUESTS: usize = 10;

/// While a node leads many busy groups, this is the interval at which it sends entries to the
/// followers that its majorities do not need, and at which it raises the commit index of the others.
///
/// A write waits up to this much longer when a follower fails.
pub const APPEND_TICK: Duration = Duration::from_millis(40);

/// The number of acknowledgements within [`APPEND_TICK`] at which a leader counts as busy. Only those
/// count that a commit has waited for while another group was written. With three voters, this is 400
/// commits a second.
pub(crate) const APPEND_BUSY_COMMITS: usize = 16;

/// The number of groups to which those acknowledgements must belong. Fewer groups already batch their
/// writes well.
pub(crate) const APPEND_BUSY_GROUPS: usize = 4;

/// How long all followers of a group get their entries immediately after one of them has read, so
/// that the next read does not wait for an append.
pub const APPEND_PROMPT_PERIOD: Duration = Duration::from_secs(1);

/// If an append request has at least this many entries, the sender assumes that many clients are
/// writing concurrently. It then waits longer before it sends the next request, so that more writes
/// fit into that request.
///
/// With a threshold below 32 and many groups, the waiting would cost more than it saves in
/// requests.
pub(crate) const APPEND_CROWD_ENTRIES: usize = 32;

/// How many times the sender yields to other tasks after it has sent a request with at least
/// [`APPEND_CROWD_ENTRIES`] entries.
///
/// Sixteen yields give the clients whose writes have just completed enough time to submit their
/// next writes. Those writes are then sent in one request.
pub(crate) const APPEND_CROWD_YIELDS_MAX: usize = 16;

/// Maximum time that the sender spends yielding to other tasks to collect more writes for the next
/// append request. If the application has long-running tasks, a request is delayed by at most this
/// time plus one yield.
pub(crate) const APPEND_CROWD_WINDOW: Duration = Duration::from_millis(1);

/// If an append request has at least this many entries, the sender fetches the next request
/// immediately instead of waiting for more writes.
///
/// openraft has probably truncated such a request to `max_payload_entries` (300 by default), so
/// more entries are already waiting.
pub(crate) const APPEND_FULL_ENTRIES: usize = 256;

/// Initial backoff after a reachable peer refuses an append, for example because its group is not
/// running yet or its lane is full.
///
/// The backoff doubles each time, up to [`APPEND_BACKOFF_MAX`]. A group that is about to start is
/// ready within a few attempts.
pub(crate) const APPEND_BACKOFF_MIN: Duration = Duration::from_millis(50);
/// Maximum backoff after a refused append (see [`APPEND_BACKOFF_MIN`]). This matches openraft's own
/// maximum. At this rate, 1,000 groups that the peer does not serve send 1,000 requests a second.
pub(crate) const APPEND_BACKOFF_MAX: Duration = Duration::from_secs(1);

/// Maximum delay between retries of a failed append on openraft 0.9.
///
/// openraft 0.9 also applies this backoff to an unreachable peer, and sends no heartbeats to the
/// peer during the delay. A node that becomes reachable again must hear from its leader within the
/// minimum election timeout. In multi-process clusters, that timeout is longer than this limit.
pub(crate) const APPEND_BACKOFF_09_MAX: Duration = Duration::from_millis(500);

/// Maximum number of heartbeats in one frame. Any further heartbeat starts a new frame.
///
/// The receiver dispatches 1,024 heartbeats in at most a millisecond, so a vote request that
/// arrives after the frame is not delayed for longer than that.
pub(crate) const HEARTBEATS_PER_FRAME_MAX: usize = 1_024;

/// Maximum number of heartbeat frames that may be waiting for a response from one peer. At the
/// limit, new heartbeats are queued until a response arrives.
///
/// At one frame every 2 ms, the oldest heartbeats time out before 1,024 frames have been sent.
pub(crate) const HEARTBEAT_FRAMES_MAX: usize = 1_024;

/// Maximum number of heartbeats queued for one peer. Further heartbeats fail with `Unreachable`.
/// Each group has one heartbeat at a time, and a node has far fewer groups than this.
pub(crate) const HEARTBEATS_GATHERED_MAX: usize = 65_536;

/// Maximum number of heartbeats from one peer that the groups on this node may be processing at the
/// same time. Further heartbeats are refused with `Busy`.
///
/// The limit also bounds the number of tasks that send delayed heartbeat responses. Each group has
/// only one or two pending heartbeats, which are dropped at their deadline.
pub(crate) const HEARTBEATS_ANSWERED_MAX: usize = 65_536;

/// Maximum time for which heartbeats, or their responses, may be delayed so that they can be sent
/// in one batch.
///
/// openraft waits 3/4 of the heartbeat interval for a response, and in practice the interval is at
/// least 50 ms. Both the sender and the receiver may add this delay, and most of the timeout must
/// remain for the network.
pub(crate) const HEARTBEAT_WINDOW_MAX: Duration = Duration::from_millis(10);

/// Maximum number of log IDs that a follower may list in a conflict response to help the leader
/// find the last matching entry. openraft 0.10.2 sends at most 8.
pub(crate) const CONFLICT_HINT_IDS_MAX: usize = 64;

/// Upper limit on the delay between connection attempts when that delay is derived from a Raft
/// configuration. The limit applies however long the election timeout is.
pub(crate) const DERIVED_DIAL_BACKOFF_MAX: Duration = Duration::from_secs(5);

/// Minimum and maximum idle timeout derived from a Raft configuration.
///
/// Below 1.5 s, three consecutive lost packets on a slow path would close a healthy link. Above 30
/// s, a dead link would hold its streams for too long.
pub(crate) const DERIVED_IDLE_TIMEOUT: (Duration, Duration) =
    (Duration::from_millis(1_500), Duration::from_secs(30));

/// Minimum and maximum initial round-trip estimate derived from a Raft configuration. The minimum
/// suits a local network, and the maximum is quinn's default.
pub(crate) const DERIVED_INITIAL_RTT: (Duration, Duration) =
    (Duration::from_millis(20), Duration::from_millis(333));
