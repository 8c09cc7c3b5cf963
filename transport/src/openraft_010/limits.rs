//! The bounds of the Raft network: what they limit, in which unit, why, and what happens at them.
//!
//! Bounds that lanes and frames have in common stand in the transport's own limits; this room must
//! not repeat them.

use std::time::Duration;

/// Bytes that the codec takes or makes for one value. A longer value is refused, not truncated.
///
/// It bounds one log entry or one snapshot head, because an append frame frames its entries itself.
/// Twice the default frame limit, and so small that the largest decode limit stays reasonable.
pub const CODEC_INPUT_BYTES_MAX: usize = 16 << 20;

/// How many bytes of memory one byte of input may claim while it is decoded.
///
/// bincode claims the full width of a number (up to 16 bytes) that travels as one byte; so 16 is the
/// smallest factor at which no honest value is refused.
pub const CODEC_CLAIM_FACTOR: usize = 16;

/// Levels that a value of a host's type may be nested with the names of its fields; a deeper one travels
/// without them, and there its depth is the host's to bound.
///
/// As deep as serde_json reads, and 8 for what openraft and this crate put around it. Each level takes a
/// frame of the stack, so a peer could end the process with more.
pub const VALUE_DEPTH_MAX: usize = 136;

/// Entries in one append frame; a longer request is sent as several frames.
///
/// An entry is larger in memory than on the wire (some 150 bytes against 8 for an empty one), so a
/// frame full of the smallest entries is bounded by their number, not only by its bytes.
pub const APPEND_ENTRIES_MAX: usize = 65_536;

/// Bytes of a snapshot that are read, hashed and written at a time.
///
/// Large enough that a file is read in few calls, small enough that hashing one (about 100
/// microseconds) does not hold up other tasks of the thread.
pub const SNAPSHOT_CHUNK_BYTES: usize = 128 << 10;

/// Bytes of a file that is sent that are read in one call, while those before them are sent. A call
/// on a thread for blocking ones costs as much as reading 64 KiB from the page cache. A source takes the
/// memory of two such pieces beside those that are in flight.
pub const FILE_READ_BYTES: usize = 256 << 10;

/// Bytes of the blake3 hash that follows the bytes of a snapshot.
pub const SNAPSHOT_HASH_BYTES: usize = 32;

/// How far a snapshot is, is told at most this often: once a second, as often as anybody looks.
pub const SNAPSHOT_TOLD_INTERVAL: Duration = Duration::from_secs(1);

/// How long a part of a snapshot is kept after its last byte came. Past it, it is thrown away and
/// the snapshot starts again.
///
/// 10 minutes: longer than a data centre needs to come back from a cut link or a failover, short
/// enough that a snapshot that nobody sends any more does not hold its disk or memory for long. One
/// part is kept for each group, so this also bounds how many there are.
pub const PARTIAL_SNAPSHOT_AGE_MAX: Duration = Duration::from_secs(600);

/// How often a sender that hashes what the receiver has kept asks for it again, so that it stays there
/// (see [`PARTIAL_SNAPSHOT_AGE_MAX`]): 200 GB take longer than that. 1 minute: nine questions may be lost.
pub const SNAPSHOT_OFFER_INTERVAL: Duration = Duration::from_secs(60);

/// How many bytes of a snapshot lie between two of the hashes that stand beside a part on a disk.
///
/// After a restart of the receiver, a part goes on behind the last of them that is right, so this is
/// the most that is sent twice for that; and each takes 32 bytes. 4 MiB: as much as is on its way
/// anyhow, and 8 MiB of hashes for a snapshot of 1 TiB.
pub const SNAPSHOT_MARK_BYTES: u64 = 4 << 20;

/// Questions and transfers that wait for the task that keeps a group's snapshot. One more is refused
/// `Busy`. 16: a leader has one of each, and some old ones may still be on their way.
pub const SNAPSHOT_CLAIMS_MAX: usize = 16;

/// Bytes of a snapshot that is received into memory, unless the host sets another bound; a longer
/// one is refused before a byte of it is taken. 1 GiB: more than that belongs into a file.
pub const MEMORY_SNAPSHOT_BYTES_MAX: u64 = 1 << 30;

/// Bytes of a snapshot that is received into a file, unless the host sets another bound; a longer
/// one is refused before a byte of it is taken. 1 TiB: a guard against a nonsensical length.
pub const FILE_SNAPSHOT_BYTES_MAX: u64 = 1 << 40;

/// How many round trips an append session waits for an answer before it counts as stalled, when
/// that is longer than the configured limit. 4: a lost packet, its repetition, and a slow flush.
pub const APPEND_STALL_ROUND_TRIPS: u32 = 4;

/// How long an append request is held for a peer that is away, before openraft is told again that it
/// is. 5 s: a thousand groups wake up two hundred times a second for a dead peer, and an operator who
/// looks at openraft's own errors sees one that is not older than that.
pub const APPEND_HOLD_LIMIT: Duration = Duration::from_secs(5);

/// A peer that has answered an append with entries as quickly as this is near and has a fast disk;
/// commits that go to it wait for entries, see [`APPEND_COMMIT_WINDOW`]. 2 ms: the round trip of a
/// data centre and a flush. On longer paths no request waits for a timer.
pub const APPEND_QUICK_MAX: Duration = Duration::from_millis(2);

/// How long a commit that a quick peer is to be told of waits for entries to travel with. 1 ms: the
/// resolution of the timer, and a follower applies that much later when nothing else is written.
pub const APPEND_COMMIT_WINDOW: Duration = Duration::from_millis(1);

/// How often the tasks that are ready may run before a commit leaves without entries. 4: it is applied, its client is
/// told, openraft takes the next write, and the entry comes back here. That takes no time on an idle node, and longer
/// than [`APPEND_COMMIT_WINDOW`] on a busy one, where two of five appends would carry nothing else.
pub const APPEND_COMMIT_YIELDS_MAX: usize = 4;

/// Entries of a request from which its writers are a crowd, for which the next request waits longer. 32: with fewer in
/// each of many groups the waiting costs more than the appends that it saves.
pub const APPEND_CROWD_ENTRIES: usize = 32;

/// How often the tasks that are ready may run behind a crowd. 16: in that time those that an earlier append has
/// answered write again. With 64 clients of one group it saves over half of the appends, and a fifth of the time.
pub const APPEND_CROWD_YIELDS_MAX: usize = 16;

/// After this time they do not run once more. 1 ms: a host whose tasks are long delays a request by that and one turn.
pub const APPEND_CROWD_WINDOW: Duration = Duration::from_millis(1);

/// Entries of a request behind which the next one is taken at once: openraft has probably cut it at its
/// `max_payload_entries`, 300 by default, and there is no need to wait for writers.
pub const APPEND_FULL_ENTRIES: usize = 256;

/// Append frames that a follower gives openraft as one request, if they have arrived together; one more begins
/// another request. So many are read beyond the window of a stream.
pub const APPEND_JOINED_FRAMES_MAX: usize = 16;

/// The same in bytes, if there is more than one frame. 1 MiB: it bounds the write for which the first of them waits.
pub const APPEND_JOINED_BYTES_MAX: usize = 1 << 20;

/// What openraft waits after a peer that is there has refused an append (its group does not run yet,
/// its lane is full): this at first, twice as long each time, and at most [`APPEND_BACKOFF_MAX`]. A
/// group that is about to start does so within a few of these.
pub const APPEND_BACKOFF_MIN: Duration = Duration::from_millis(50);
/// See [`APPEND_BACKOFF_MIN`]. As long as openraft's own longest: a thousand groups that are not
/// served ask a thousand times a second then.
pub const APPEND_BACKOFF_MAX: Duration = Duration::from_secs(1);

/// The same for openraft 0.9, which waits as long for a peer that is away, and sends it no heartbeat
/// meanwhile: a node that is back must hear of its leader before its shortest election timeout, and
/// those of hosts across processes are longer than this.
pub const APPEND_BACKOFF_09_MAX: Duration = Duration::from_millis(500);

/// Heartbeats in one frame; one more begins another frame. 1,024: they are handed out in one go, in a
/// millisecond at most, and a vote behind them waits no longer.
pub const HEARTBEATS_PER_FRAME_MAX: usize = 1_024;

/// Frames of heartbeats to one peer that have left and have no reply. Past it heartbeats are gathered
/// until one has. 1,024: one every 2 ms, for longer than a heartbeat is waited for.
pub const HEARTBEAT_FRAMES_MAX: usize = 1_024;

/// Heartbeats to one peer that are gathered and have not left; one more is refused as `Unreachable`.
/// A group has one at a time, so this is far above the groups of a node.
pub const HEARTBEATS_GATHERED_MAX: usize = 65_536;

/// Heartbeats of one peer that its groups here have not answered; one more is refused `Busy`. It also
/// bounds the tasks that send late answers. A group has one or two, until its deadline.
pub const HEARTBEATS_ANSWERED_MAX: usize = 65_536;

/// Longest window in which heartbeats may be gathered. openraft waits for an answer for 3/4 of its
/// heartbeat interval, which is 50 ms at the least that anybody uses; a window at each end must
/// leave most of that to the network.
pub const HEARTBEAT_WINDOW_MAX: Duration = Duration::from_millis(10);

/// Longest dial backoff that is derived from a Raft configuration, however long its election is.
pub const DERIVED_DIAL_BACKOFF_MAX: Duration = Duration::from_secs(5);

/// Shortest and longest idle timeout that is derived from a Raft configuration.
///
/// Below 1.5 s three lost packets in a row on a slow path would end a healthy link; above 30 s a
/// dead one would keep its streams for too long.
pub const DERIVED_IDLE_TIMEOUT: (Duration, Duration) =
    (Duration::from_millis(1_500), Duration::from_secs(30));

/// Shortest and longest assumption about the first round trip that is derived from a Raft
/// configuration: a local network at one end, the default of quinn at the other.
pub const DERIVED_INITIAL_RTT: (Duration, Duration) =
    (Duration::from_millis(20), Duration::from_millis(333));
