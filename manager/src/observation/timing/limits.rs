//! The constants of adaptive timing.

use std::time::Duration;

/// The number of probes that a node sends to each peer within the minimum failure timeout.
pub(super) const PROBES_PER_TIMEOUT: u32 = 3;

/// The number of round trips that a response may take before the peer counts as failed. This allows
/// for two consecutive retransmissions, or for a round-trip time that suddenly triples.
pub(super) const TIMEOUT_ROUND_TRIPS: u32 = 6;

/// The longest round-trip time that the failure timeout takes into account.
pub(super) const ROUND_TRIP_MAX: Duration = Duration::from_secs(5);

/// How long a node waits for the response to one probe before it sends the next.
pub(super) const PROBE_TIMEOUT: Duration = Duration::from_secs(10);

/// A probe is late if it takes longer than this multiple of the usual round trip, plus
/// [`LATE_MARGIN`]. Other traffic that fills a router's queue often triples the round trip of a
/// long path, and a new leader would have to cross the same queue to serve that site.
pub(super) const LATE_FACTOR: u32 = 4;

/// The part of a probe's allowed time that covers scheduling delays.
pub(super) const LATE_MARGIN: Duration = Duration::from_millis(50);

/// The length of one period, in responses. The usual round-trip time is the shortest one in the
/// last two periods, which span about ten minutes with the default settings.
pub(super) const USUAL_RESPONSES: u32 = 2_000;

/// A probe is not counted as late if its link has carried this many bytes in the meantime, because
/// it may have queued behind them. Another leader would have to send the same data.
pub(super) const BUSY_BYTES: u64 = 64 << 10;

/// A low-bandwidth path fills up with fewer than `BUSY_BYTES`. A probe may have queued on such a
/// path if one direction has carried this many bytes in large packets since the previous probe was
/// sent.
pub(super) const BULK_BYTES: u64 = 32 << 10;

/// The average size from which packets count as large. A sender that waits for the path fills its
/// packets, while a steady flow of small writes does not.
pub(super) const BULK_PACKET_BYTES: u64 = 600;

/// A delayed probe counts as late even during bulk traffic if it makes at least this many in a row.
/// The queue of a low-bandwidth path empties now and then, whereas a fault delays every probe.
pub(super) const BULK_DELAYS_MAX: u32 = 32;

/// A probe also counts as late if more than one in this many packets was lost since the last one.
pub(super) const PACKETS_PER_LOSS: u64 = 8;

/// The number of punctual responses that make up for a late one.
pub(super) const LATE_WEIGHT: u32 = 12;

/// The lateness from which a peer counts as slow. No single response can reach it.
pub(super) const LATENESS_SLOW: u32 = 4 * LATE_WEIGHT;

/// The highest lateness. With the default settings, a peer that has recovered stays slow for at most
/// 30 s.
pub(super) const LATENESS_MAX: u32 = 200;

/// How many of the last eight responses of a peer must have queued. A sender empties the queue now and
/// then.
pub(super) const QUEUED_RESPONSES_MIN: u32 = 5;

/// The number of tasks that handle a response in turn. Each may wait for the CPU as long as a timer does.
pub(super) const TASKS_PER_RESPONSE: u32 = 4;

/// The round trip of a reference exchange counts as longer by its age divided by this number, so that the
/// exchange is replaced before the drift between two clocks matters.
pub(super) const REFERENCE_AGEING: u32 = 1_000;

/// How long the data from all peers must queue before a line counts as full. The line stays full for the
/// same time afterwards.
pub(super) const LINE_FULL_AFTER: Duration = Duration::from_secs(3);

/// How long a node receives no leaders after its line has been full for the first time.
pub(super) const LINE_RECOVERY_MIN: Duration = Duration::from_secs(5 * 60);

/// The factor by which that time grows if the line fills again within [`LINE_RECOVERY_MAX`] of its end.
pub(super) const LINE_RECOVERY_FACTOR: u32 = 4;

/// The longest time for which a node receives no leaders after its line has been full.
pub(super) const LINE_RECOVERY_MAX: Duration = Duration::from_secs(80 * 60);

/// The maximum number of roles in one response to a probe. An encoded role has at most 20 bytes, so
/// the response fits in a frame of the Control lane.
pub(super) const ROLES_PER_RESPONSE_MAX: usize = 2_048;

/// How many more closed groups than running groups a node remembers for its peers.
pub(super) const CLOSED_GROUPS_MAX: usize = 1_024;

/// The maximum number of groups that a node remembers for one peer. Roles in further groups are
/// ignored, which the rest of this module treats like a group that the peer does not run.
pub(super) const PEER_ROLES_MAX: usize = 1 << 20;

/// The interval between the heartbeats of a group that is awake. Probes detect failures, so these
/// heartbeats only confirm that the followers are up to date.
pub(crate) const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(500);

/// The interval of a shared tick. Groups that a request has woken send their first heartbeat on
/// this tick, so that the heartbeats share a frame. A group waits between one and two intervals, so
/// its heartbeat carries the commit index of a write before a separate commit update would be due.
pub(super) const WAKING_TICK: Duration = Duration::from_millis(40);

/// How long a woken group repeats its first heartbeat at every tick while more requests arrive. After
/// that time, the group counts as busy.
pub(super) const WAKING_TIME: Duration = WAKING_TICK.saturating_mul(3);

/// How much longer than the failure timeout a leader may wait for a quorum of live nodes, before it
/// asks to be replaced. This catches a leader whose node responds while its Raft is stuck.
pub(super) const STALL_MAX: Duration = Duration::from_secs(2);

/// The time by which the voters of a group stagger their first election attempts, in addition to
/// two round trips. It covers storing a vote on disk.
pub(super) const ELECTION_STEP: Duration = Duration::from_millis(25);

/// The factor by which the time allowed for an election grows after each failed one.
pub(super) const ELECTION_BACKOFF: u32 = 3;

/// The longest pause between election attempts.
pub(super) const ELECTION_PAUSE_MAX: Duration = Duration::from_secs(5);

/// The longest time for which a follower's timer is set. The timer is derived from round-trip times,
/// which fall within seconds once a slow path has recovered.
pub(crate) const FOLLOWER_TIMER_MAX: Duration = Duration::from_secs(1);

/// The interval at which a node starts elections in idle groups. When a node that led thousands of
/// groups fails, this leaves most of the CPU time to the groups that are in use.
pub(crate) const IDLE_ELECTION_INTERVAL: Duration = Duration::from_millis(2);

/// The number of idle groups that a change in a peer wakes immediately.
pub(super) const WOKEN_TOGETHER_MAX: usize = 256;

/// The number of further idle groups that are woken per [`WAKE_INTERVAL`].
pub(super) const WAKE_BATCH: usize = 32;

/// The pause between two batches of idle groups. Waking 10,000 groups takes about 3 s.
pub(super) const WAKE_INTERVAL: Duration = Duration::from_millis(10);

/// How long after its last request or message a group counts as in use.
pub(crate) const URGENT_FOR: Duration = Duration::from_secs(10);

/// The timeout of a heartbeat, in milliseconds.
pub(super) const HEARTBEAT_TIMEOUT_MS: u64 = 10_000;

/// The timeout of a vote request, in milliseconds.
pub(super) const VOTE_TIMEOUT_MS: u64 = 20_000;

/// A lease of a hundred years, in milliseconds, so that openraft never acts on its expiry.
pub(super) const ENDLESS_LEASE_MS: u64 = 100 * 365 * 24 * 3_600_000;

/// The longest time after an acknowledgement in which a heartbeat is skipped, in milliseconds.
/// It is shorter than [`WAKING_TICK`], so that the heartbeat after a single write is sent.
pub(super) const HEARTBEAT_SKIP_MAX_MS: u64 = 39;
