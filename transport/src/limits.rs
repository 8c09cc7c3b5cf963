//! The transport's limits, with their units, their rationale and what happens when they are
//! reached.
//!
//! Configurable limits are in [`TransportConfig`](crate::TransportConfig), which takes its defaults
//! from here. The others are either fixed by the protocol, or raising them would only hide a fault.
//! Relationships between limits are checked at compile time.

use std::time::Duration;

const KIB: usize = 1024;
const MIB: usize = 1024 * KIB;

// --- Frames -------------------------------------------------------------------------------------

/// Maximum size of a frame body on the Append and Call lanes (8 MiB). Each node announces its limit
/// in the handshake, and the smaller limit applies. A larger call fails with `CallError::TooLarge`,
/// and a larger append request is sent in parts. A node that receives a larger body refuses it with `TooLarge`.
pub const FRAME_BODY_BYTES_MAX: usize = 8 * MIB;

/// Maximum size of a frame body on the Control lane (64 KiB). At 1 Gbit/s, a frame of this size
/// delays later heartbeats by at most half a millisecond. Sending a larger body fails with
/// `CallError::TooLarge`. A node that receives a larger body closes the link.
pub const CONTROL_BODY_BYTES_MAX: usize = 64 * KIB;

/// Maximum encoded size of a proposed log entry (4 MiB). This is half of the maximum frame size, so
/// a proposed entry always fits in a frame. A log may still contain a larger entry. Such an entry
/// is still replicated if it does not exceed `REPLICATED_ENTRY_BYTES_MAX`.
pub const ENTRY_BYTES_MAX: usize = 4 * MIB;

/// The default for the size of the largest log entry that is replicated (64 MiB). A larger entry
/// causes an `EntryTooLarge` event.
pub(crate) const REPLICATED_ENTRY_BYTES_MAX: usize = 64 * MIB;

/// The number of bytes by which an append request may exceed the limit for an entry. It covers the
/// request's header, and the log ID and field names around a command.
pub(crate) const REQUEST_OVERHEAD_BYTES: usize = 4 * KIB;

/// The size of the frames in which a large append request is sent. If the lane's budget is used up,
/// large requests take turns in it, and a small append of another group waits for one turn of each
/// large request. A turn sends one frame of this size, or several if other groups are sending
/// larger frames.
pub(crate) const PART_BYTES: usize = 256 * KIB;

/// Maximum size of a handshake message (4 KiB), enough for the cluster name, the fixed fields and
/// future additions. A larger message closes the connection with `BAD_HELLO`.
pub(crate) const HELLO_BYTES_MAX: usize = 4 * KIB;

/// Maximum number of its earlier incarnations that a node lists in a handshake. Peers use the list
/// to detect that the node was restored from a backup. Detection fails if the node has restarted
/// more often than this without connecting to the peer. The list takes 384 bytes with its ages, so a
/// handshake message still fits in one packet.
pub const ANCESTORS_MAX: usize = 32;

/// Interval at which a node that has links stores and announces its age (5 s). A peer recognises a copy
/// of the node's disk after one interval, and remembers that across its own restart after two. Each
/// interval costs the node one small file and two syncs, even if it is idle.
pub const AGE_INTERVAL: Duration = Duration::from_secs(5);

/// Maximum size in bytes of the text of a refusal or close. Longer texts are truncated.
pub const REFUSAL_TEXT_BYTES_MAX: usize = 256;

/// Maximum number of bytes that a frame reader requests from quinn in one read. This also bounds
/// how far it reads ahead of the current frame.
pub(crate) const READ_CHUNK_BYTES_MAX: usize = 64 * KIB;

// --- Windows and byte budgets -------------------------------------------------------------------

/// The part of a link's QUIC window that the initial budgets of all lanes share (32 MiB).
pub(crate) const LINK_WINDOW_BYTES: usize = 32 * MIB;

/// Maximum number of bytes by which the Append budget and the Snapshot budget each grow (16 MiB). A
/// budget grows only on a path that needs it.
pub(crate) const BUDGET_GROWTH_BYTES_MAX: usize = 16 * MIB;

/// The size of a link's QUIC receive window and send window, shared by all of its streams (64 MiB). It
/// leaves room for both budgets to grow.
pub const LINK_WINDOW_BYTES_MAX: usize = LINK_WINDOW_BYTES + 2 * BUDGET_GROWTH_BYTES_MAX;

/// The size to which a budget grows, as a multiple of the congestion window. Data that follows a
/// lost packet stays in the budget until the packet has been retransmitted, which takes two or
/// three round trips.
pub(crate) const BUDGET_CONGESTION_WINDOWS: usize = 4;

/// The minimum round-trip time at which budgets grow (10 ms). On a shorter path, the initial
/// Snapshot budget already allows more than 3 Gbit/s.
pub(crate) const BUDGET_GROWTH_RTT_MIN: Duration = Duration::from_millis(10);

/// Minimum interval between two checks of whether an exhausted budget should grow. Each check takes
/// quinn's connection lock, which quinn holds while sending.
pub(crate) const BUDGET_GROWTH_INTERVAL: Duration = Duration::from_millis(50);

/// Maximum bytes of incomplete frames buffered for one link (64 MiB). If a peer exceeds the limit,
/// the link is closed with `OVERLOADED`.
///
/// The limit is above the sum of the budgets that hold frames, because a body that is larger than
/// its lane's budget is still sent.
pub(crate) const UNFINISHED_BYTES_MAX: usize = 2 * LINK_WINDOW_BYTES;

/// The receive window of a single stream (16 MiB). It is smaller than the window of the whole link,
/// so that one unread stream cannot use up the flow control credit that the other streams need.
pub(crate) const STREAM_WINDOW_BYTES: usize = 16 * MIB;

/// The receive window across all streams before the peer is authenticated (64 KiB).
pub(crate) const UNPROVEN_WINDOW_BYTES: usize = 64 * KIB;

/// The initial limit on the bytes of unacknowledged append requests on a link. At the limit, the
/// Append lane stops taking requests from openraft until acknowledgements arrive. On a long, fast
/// path, the limit grows by up to [`BUDGET_GROWTH_BYTES_MAX`].
///
/// A single append stream may use all but 256 KiB of this amount. The remainder lets other groups
/// keep replicating while one group's follower is unresponsive.
pub(crate) const APPEND_BUDGET_BYTES: usize = 16 * MIB + 256 * KIB;

/// Maximum total size in bytes of the calls in flight on a link. At the limit, a new call waits for
/// room until its deadline.
pub(crate) const CALL_BUDGET_BYTES: usize = 7 * MIB + 512 * KIB;

/// Maximum total size of the large calls in flight on a link (7 MiB). A call is large if it exceeds
/// [`CALL_SHARED_BYTES_MAX`]. At the limit, further large calls wait, but small calls are not
/// delayed. Without this limit, two maximum-size entries forwarded to a stalled group would block
/// the calls of all groups.
pub(crate) const LARGE_CALLS_BYTES_MAX: usize = 7 * MIB;

/// Maximum total size in bytes of the large replies in flight on a link. A reply is large if it
/// exceeds `REPLY_FREE_BYTES_MAX`, and is in flight until the caller confirms receipt. At the
/// limit, further large replies wait.
///
/// Replies have a separate budget, because a call counts against the call budget until its reply
/// arrives. With a shared budget, each node's calls could block the replies that the other node is
/// waiting for.
pub const REPLY_BUDGET_BYTES: usize = 4 * MIB;

/// The initial limit on the bytes of snapshot data on a link that have been sent but not yet stored
/// by the receiver (4 MiB). On a long, fast path, the limit grows by up to
/// [`BUDGET_GROWTH_BYTES_MAX`].
pub(crate) const SNAPSHOT_BUDGET_BYTES: usize = 4 * MIB;

/// The number of bytes of a link's flow control window that are reserved for the Control lane. That
/// lane has no limit on bytes in flight, and is bounded by the size of its send queue instead.
pub(crate) const CONTROL_RESERVE_BYTES: usize = 256 * KIB;

/// Maximum size in bytes of a reply that does not count against `REPLY_BUDGET_BYTES`. The number of
/// such small replies is already bounded by the limit on calls in flight. A larger reply counts
/// against that budget until the caller confirms receipt.
pub const REPLY_FREE_BYTES_MAX: usize = 4 * KIB;

// --- Waits --------------------------------------------------------------------------------------

/// The longest duration that an application can configure or request (one day). A longer setting is
/// rejected, and a longer per-call limit is clamped. This prevents panics from clock overflow.
pub const WAIT_MAX: Duration = Duration::from_secs(86_400);

// --- Control lane -------------------------------------------------------------------------------

/// Maximum number of frames queued for sending on the Control lane. At the limit, a call fails
/// immediately with `Unreachable { LaneFull }`. 16,384 holds a burst of one heartbeat each for
/// 10,000 groups, with room for votes.
pub const CONTROL_QUEUE_FRAMES_MAX: usize = 16_384;

/// Maximum bytes of bodies queued for sending on the Control lane. At the limit, a call fails
/// immediately with `LaneFull`. 4 MiB holds 64 maximum-size frames, or 10,000 heartbeats of 400
/// bytes.
pub(crate) const CONTROL_QUEUE_BYTES_MAX: usize = 4 * MIB;

/// Maximum number of calls that may be waiting for a response on a link's Control lane. At the
/// limit, a call fails immediately with `LaneFull`. The limit also applies to the stream that small
/// calls share on the Call lane, but that lane's own limit on calls in flight is lower.
///
/// The value is four times [`CONTROL_QUEUE_FRAMES_MAX`]. It must be a power of two, because the low
/// bits of a call's ID hold the call's index in the table of pending calls.
pub(crate) const CALLS_WAITING_MAX: usize = 65_536;

/// Maximum number of one peer's Control calls that may run concurrently. Further calls are refused
/// with `Busy`.
pub(crate) const CONTROL_HANDLERS_MAX: usize = 16_384;

/// Maximum number of responses waiting for space in the Control queue. If a peer keeps sending
/// requests without reading the responses, the link is closed with `OVERLOADED`.
pub(crate) const CONTROL_ANSWERS_MAX: usize = 16_384;

/// Maximum bytes of incoming calls and their responses waiting on the Control lane (16 MiB).
/// Exceeding it closes the link with `OVERLOADED`.
pub(crate) const CONTROL_ANSWER_BYTES_MAX: usize = 16 * MIB;

/// Maximum number of frames batched into one write on the Control lane, which is about 64 KiB of
/// heartbeats.
pub(crate) const CONTROL_WRITE_FRAMES_MAX: usize = 256;

// --- Call lane ----------------------------------------------------------------------------------

/// Maximum number of calls in flight, and therefore of streams, on a link's Call lane. At the
/// limit, an outgoing call fails immediately with `LaneFull`. The same limit applies to incoming
/// calls, which are refused with `Busy`.
pub const CALLS_IN_FLIGHT_MAX: usize = 1_024;

/// Maximum number of calls in flight for one group on a link's Call lane. At the limit, a call fails
/// immediately with `LaneFull`, so an unresponsive group leaves a quarter of the lane to the others.
/// Groups are hashed into 256 buckets, and groups in the same bucket share this limit.
pub const GROUP_CALLS_MAX: usize = 768;

/// Maximum size of a request that shares a stream with other calls (16 KiB). A larger request gets
/// its own stream so that it does not delay the others. At 1 Gbit/s, 16 KiB takes 130 µs, about the
/// cost of one call over loopback.
pub const CALL_SHARED_BYTES_MAX: usize = 16 * KIB;

/// Maximum number of frames queued on the shared Call stream, including those of cancelled calls.
/// At the limit, a call fails immediately with `LaneFull`. It is twice the limit on calls in
/// flight, so only a stalled stream reaches it.
pub(crate) const CALL_QUEUE_FRAMES_MAX: usize = 2 * CALLS_IN_FLIGHT_MAX;

/// Maximum total size of the bodies queued on the stream that small calls share (16 MiB). This is
/// enough for the maximum number of calls in flight, even if each has the largest body allowed on
/// that stream. At the limit, a call fails immediately with `LaneFull`.
pub(crate) const CALL_QUEUE_BYTES_MAX: usize = CALLS_IN_FLIGHT_MAX * CALL_SHARED_BYTES_MAX;

/// Maximum number of frames batched into one write on the Call lane, which is about 64 KiB of small
/// calls.
pub(crate) const CALL_WRITE_FRAMES_MAX: usize = 256;

/// Maximum number of incoming calls that have been read but whose responses have not been written.
/// At the limit, no more calls are read, so a peer that does not read its responses stalls only
/// itself. The value is twice the limit on running calls, which leaves room for an equal number of
/// queued responses.
pub const CALL_ANSWERS_MAX: usize = 2 * CALLS_IN_FLIGHT_MAX;

/// The timeout for a call that specifies no deadline (60 s). When it expires, the handler is
/// cancelled.
pub(crate) const CALL_DEADLINE_DEFAULT: Duration = Duration::from_secs(60);

/// How long a caller has to confirm receipt of a large reply (60 s). Until then, the reply counts
/// against `REPLY_BUDGET_BYTES`. On timeout, the stream is aborted.
pub const REPLY_TAKEN_LIMIT: Duration = Duration::from_secs(60);

/// Maximum number of idle streams kept for reuse by later calls. Additional streams are closed.
pub const CALL_STREAMS_IDLE_MAX: usize = 64;

// --- Append lane --------------------------------------------------------------------------------

/// Maximum number of open append streams on a link, in each direction. At the limit, opening
/// another fails immediately with `Unreachable { LaneFull }`.
pub(crate) const APPEND_STREAMS_MAX: usize = 4_096;

/// Maximum number of requests in flight on one append stream. 256 sustains 2,560 requests per
/// second at a round-trip time of 100 ms. At the limit, the stream stops accepting requests.
pub const SESSION_REQUESTS_MAX: usize = 256;

/// Maximum bytes in flight on one append stream (16 MiB). This holds two maximum-size frames, so
/// that one can be sent while the other is being processed. A smaller limit would halve the
/// throughput of such frames at a round-trip time of 200 ms. At the limit, the stream stops
/// accepting requests.
pub(crate) const SESSION_BYTES_MAX: usize = 16 * MIB;

/// How long a Raft append stream may be idle, with no request in flight, before its underlying QUIC
/// stream is closed. For an append stream that the application creates, call
/// [`AppendStreamSender::release_idle`](crate::link::AppendStreamSender::release_idle) to close the
/// QUIC stream.
#[cfg_attr(
    not(any(feature = "openraft-010", feature = "openraft-09-network")),
    allow(dead_code, reason = "only the Raft layers use this limit")
)]
pub(crate) const SESSION_IDLE: Duration = Duration::from_secs(10);

/// Minimum interval between progress reports for a partly received request or snapshot. Half a
/// second is far below any stall limit and adds negligible load.
pub(crate) const REPORT_INTERVAL: Duration = Duration::from_millis(500);

// --- Snapshot lane ------------------------------------------------------------------------------

/// Maximum number of concurrent snapshot transfers on a link, in each direction. Further transfers
/// wait for a free slot. The wait is bounded, because a stalled transfer times out.
///
/// If the receiver has all of a snapshot's data and is still installing it after half of the stall
/// timeout, the transfer gives up its slot.
pub const SNAPSHOT_STREAMS_MAX: usize = 4;

/// The size in bytes of each write during a snapshot transfer. It equals the number of bytes that
/// one progress report acknowledges. Writes are large because each write must wait for quinn's
/// connection lock, which quinn holds while sending.
pub const SNAPSHOT_CHUNK_BYTES: usize = 256 * KIB;

/// The size in bytes of each snapshot write when a snapshot rate limit is configured. Transfers
/// take turns sending chunks of this size, so that a slow path does not receive large bursts.
pub(crate) const SNAPSHOT_TURN_BYTES: usize = 64 * KIB;

/// The number of bytes after which the receiver of a transfer reports progress.
pub(crate) const SNAPSHOT_PROGRESS_BYTES: u64 = 256 * 1024;

/// Maximum number of snapshots that a node sends concurrently across all links. As with
/// [`SNAPSHOT_STREAMS_MAX`], a snapshot that is slow to install stops counting towards the limit.
pub(crate) const SNAPSHOTS_SENT_MAX: usize = 8;

// --- Admission ----------------------------------------------------------------------------------

/// The timeout for the TLS handshake. If a peer takes longer, its connection is dropped and no
/// state is kept for it.
pub const HANDSHAKE_LIMIT: Duration = Duration::from_secs(3);

/// The timeout for each of `Hello`, `Welcome` and `Confirm`, after which the connection is closed
/// with `HELLO_TIMEOUT`. A stream whose first frame header takes longer than this is aborted.
pub(crate) const HELLO_LIMIT: Duration = Duration::from_secs(2);

/// Once this many unauthenticated handshakes are in progress, new peers must first validate their
/// address with a QUIC Retry.
pub const HANDSHAKES_SOFT_MAX: usize = 32;

/// Maximum number of concurrent unauthenticated handshakes. Further attempts are ignored. See
/// [`TransportConfig::handshakes_max`](crate::TransportConfig::handshakes_max) for the memory this
/// can use.
pub const HANDSHAKES_HARD_MAX: usize = 128;

/// The number of handshake slots, out of [`HANDSHAKES_HARD_MAX`], that are reserved for known peers
/// whose address has been validated. The value equals a node's limit on concurrent dials, so that a
/// restarting cluster can reconnect even during a flood of connection attempts.
pub const HANDSHAKES_RESERVED: usize = 32;

/// Maximum number of concurrent unauthenticated handshakes from one validated source. Further
/// attempts are refused.
pub const HANDSHAKES_PER_SOURCE_MAX: usize = 16;

/// Maximum number of connections that have presented a valid cluster certificate but whose `Hello`
/// has not been checked yet. Further connections are closed with `OVERLOADED`.
pub const HELLOS_PENDING_MAX: usize = 256;

/// Maximum number of connections from one node whose `Hello` has not been checked yet. Further
/// connections are closed with `OVERLOADED`. A correct node needs only a few: one for its current
/// dial, and one for each recently abandoned dial.
pub const HELLOS_PER_NODE_MAX: usize = 8;

/// The lower bound of the timeout for a liveness probe. The timeout is 8 times the round-trip time,
/// clamped between this value and [`PROBE_LIMIT_MAX`].
pub(crate) const PROBE_LIMIT_MIN: Duration = Duration::from_secs(1);
/// The upper bound of the timeout for a liveness probe. See [`PROBE_LIMIT_MIN`].
pub(crate) const PROBE_LIMIT_MAX: Duration = Duration::from_secs(3);

/// Minimum interval between probes of one connected peer, however many other processes claim its
/// ID.
pub const PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// How long a replaced connection may take to finish its calls. Any remaining calls are then
/// aborted.
pub const DRAIN_LIMIT: Duration = Duration::from_secs(5);

/// The interval between expiry checks of the certificates on established links, so that a link is
/// closed within a second of its certificate expiring.
pub(crate) const CERTIFICATE_SWEEP: Duration = Duration::from_millis(500);

/// The interval between updates of the certificate gauges.
pub(crate) const CERTIFICATE_METRICS_INTERVAL: Duration = Duration::from_secs(10);

/// The polling interval for credential files, so that a new CRL affects established links within a
/// second of being written.
pub(crate) const CREDENTIAL_FILES_POLL: Duration = Duration::from_millis(500);

/// The period within which links are renewed after the credentials change. Each link is renewed at
/// a random time within it.
pub(crate) const RENEWAL_SPREAD: Duration = Duration::from_secs(5);

/// How long to keep using a link after the peer announces with `Done` that it has finished using
/// the link. This gives a replacement connection time to complete its handshake. The delay only has
/// to allow for packet loss, because the peer sends `Done` at the same time as the replacement's
/// last handshake message.
pub(crate) const HANDOVER_LIMIT: Duration = Duration::from_secs(1);

/// Maximum number of draining connections to one peer. If the limit is exceeded, the oldest
/// draining connection is closed.
pub const DRAINING_MAX: usize = 4;

/// Maximum number of nodes in the roster, excluding removed ones. Further entries are rejected.
pub(crate) const PEERS_MAX: usize = 1_024;

/// Maximum number of addresses for one peer.
pub const ADDRESSES_MAX: usize = 16;

/// Maximum number of socket addresses that one dial tries, across all of the peer's names.
pub(crate) const DIAL_TARGETS_MAX: usize = 32;

/// How long a dial waits for one name to be resolved. A slower lookup continues for up to a minute, and
/// a later dial uses its result.
pub(crate) const RESOLVE_LIMIT: Duration = Duration::from_secs(2);

/// How long a link stops batching datagrams the first time that its
/// [batched packets are lost](crate::Event::BatchesLost).
pub(crate) const BATCH_PAUSE_MIN: Duration = Duration::from_secs(10);

/// The delay before redialling a peer that sent a fatal close code.
pub(crate) const PARKED_RETRY: Duration = Duration::from_secs(300);

/// Maximum retry delay that a peer can request. The delay is limited because anyone on the network
/// path can forge a close during the handshake.
pub const FORGEABLE_RETRY: Duration = Duration::from_secs(30);

/// The delay before redialling after a refusal that is not fatal, unless the peer requests another
/// delay. It also applies to refused certificates, TLS alerts and QUIC transport errors, all of
/// which an outdated address can cause.
pub const RETRY_AFTER: Duration = Duration::from_secs(1);

/// Maximum number of events buffered for a slow subscriber. Older events are dropped, and the
/// subscriber is told how many.
pub(crate) const EVENTS_KEPT_MAX: usize = 1_024;

/// Minimum interval between two QUIC stateless resets. After a restart, many peers may need a reset
/// at the same time. With quinn's default of 20 ms, some of them would have to send a second packet
/// to get their reset. A reset is smaller than the packet that triggered it, so it cannot be used
/// for amplification.
pub(crate) const RESET_INTERVAL: Duration = Duration::from_millis(1);

/// Maximum number of streams that an authenticated peer may open, which is the sum of the lanes'
/// limits.
pub const STREAMS_MAX: usize = APPEND_STREAMS_MAX + CALLS_IN_FLIGHT_MAX + SNAPSHOT_STREAMS_MAX;

/// The number of streams that a peer may have open on a new link. The limit grows on demand, up to
/// [`STREAMS_MAX`].
///
/// quinn allocates an entry for every allowed stream, even if the stream is never opened. 512
/// entries take 58 KiB on each side of each link, and 5,124 would take eight times as much. The
/// limit is quadrupled whenever more than half of the allowed streams are open. A peer that opens
/// thousands of streams in a burst therefore waits for two round trips, but only once per link.
pub(crate) const STREAMS_GRANTED_FIRST: usize = 512;

/// How long a shutdown waits for the final exchange of packets with its peers, so that an
/// unresponsive peer cannot delay the shutdown indefinitely. The packets that close the links are
/// sent immediately. On timeout, the socket is closed even though quinn still refers to it.
pub(crate) const LAST_PACKETS_LIMIT: Duration = Duration::from_secs(2);

/// Minimum time that a shutdown waits for stopped tasks to end, even if the shutdown was given a
/// shorter timeout. If the tasks do not end in time, `ShutdownReport::tasks_ended` is `false`.
pub(crate) const TASKS_END_LIMIT: Duration = Duration::from_secs(2);

/// The size in bytes requested for the socket's send and receive buffers. If the kernel grants less,
/// the transport raises [`Event::SocketBufferSmall`](crate::Event::SocketBufferSmall).
pub(crate) const SOCKET_BUFFER_BYTES: usize = 4 * MIB;

/// Maximum size of a UDP payload in bytes. The combined size of all datagrams sent in one system
/// call must not exceed this value. Otherwise the send fails, and quinn concludes that the path
/// drops large packets.
pub(crate) const UDP_PAYLOAD_BYTES_MAX: usize = 65_507;

const _: () = {
    assert!(
        APPEND_BUDGET_BYTES
            + CALL_BUDGET_BYTES
            + REPLY_BUDGET_BYTES
            + SNAPSHOT_BUDGET_BYTES
            + CONTROL_RESERVE_BYTES
            <= LINK_WINDOW_BYTES,
        "the lane budgets together must fit in the link window"
    );
    assert!(
        APPEND_BUDGET_BYTES + BUDGET_GROWTH_BYTES_MAX + 3 * FRAME_BODY_BYTES_MAX
            <= UNFINISHED_BYTES_MAX,
        "a correct peer must stay below the limit on incomplete frames"
    );
    assert!(
        2 * FRAME_BODY_BYTES_MAX <= SESSION_BYTES_MAX,
        "two frames must fit in one append stream's budget"
    );
    assert!(
        SESSION_BYTES_MAX < APPEND_BUDGET_BYTES,
        "one append stream must not be able to use the whole append budget"
    );
    assert!(
        CALL_SHARED_BYTES_MAX <= CALL_BUDGET_BYTES - LARGE_CALLS_BYTES_MAX,
        "large calls must leave room for small ones"
    );
    assert!(
        ENTRY_BYTES_MAX < FRAME_BODY_BYTES_MAX,
        "an entry must fit in a frame"
    );
    assert!(CONTROL_BODY_BYTES_MAX <= CONTROL_RESERVE_BYTES);
    assert!(SNAPSHOT_BUDGET_BYTES <= STREAM_WINDOW_BYTES);
    assert!(HELLO_BYTES_MAX <= UNPROVEN_WINDOW_BYTES);
    assert!(SNAPSHOT_PROGRESS_BYTES * 4 <= SNAPSHOT_BUDGET_BYTES as u64);
    assert!(HANDSHAKES_SOFT_MAX + HANDSHAKES_RESERVED <= HANDSHAKES_HARD_MAX);
    assert!(CALLS_IN_FLIGHT_MAX * REPLY_FREE_BYTES_MAX <= 4 * MIB);
    assert!(CALLS_IN_FLIGHT_MAX < CALL_ANSWERS_MAX);
    assert!(
        GROUP_CALLS_MAX < CALLS_IN_FLIGHT_MAX,
        "one group must not be able to fill the Call lane"
    );
    assert!(CALLS_WAITING_MAX.is_power_of_two());
    assert!(STREAMS_GRANTED_FIRST <= STREAMS_MAX);
};
