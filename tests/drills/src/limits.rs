//! The timeouts and limits of all jobs, each with its reason.

use std::time::Duration;

/// Timeout from starting the first process until every group has a leader and every pair of nodes
/// has a link. An idle machine needs two seconds, but 64 groups on two busy cores need much longer.
pub const START: Duration = Duration::from_secs(90);

/// Maximum attempts to start a cluster. Each retry uses new ports because another process took one.
pub const START_ATTEMPTS: usize = 5;

/// Timeout for one write, including retries. Six maximum election timeouts take 12 s, and the rest
/// allows for a busy machine.
pub const WRITE: Duration = Duration::from_secs(120);

/// Timeout for one request attempt. Nodes respond within 5 s, if only to report an unknown outcome,
/// so a longer silence means that the node is down.
pub const ATTEMPT: Duration = Duration::from_secs(8);

/// Timeout for opening a TCP connection. On loopback it takes microseconds or never succeeds.
pub const CONNECT: Duration = Duration::from_secs(2);

/// Idle time after which a pooled connection is discarded. A stopping node announces its shutdown
/// for half a second and then closes idle connections. A request racing with that close gets no
/// response.
pub const IDLE: Duration = Duration::from_millis(200);

/// How long clients avoid a node that announced its shutdown. The node announces it for half a
/// second, closes its port, transfers leadership and exits. A request that hit the closing port
/// would get no response.
pub const RESTING: Duration = Duration::from_secs(2);

/// The initial and maximum delay before a retry. The maximum is also the resolution of the measured
/// failover time.
pub const BACKOFF: (Duration, Duration) = (Duration::from_millis(5), Duration::from_millis(80));

/// Interval between status polls while waiting for a condition.
pub const POLL: Duration = Duration::from_millis(50);

/// Percentage of the writes after which the leader is killed. This is late enough that there is
/// data to lose, and early enough that most writes come after the failure.
pub const KILL_AT_PERCENT: u64 = 40;

/// Timeout for sending a signal. It runs a shell, which takes milliseconds on a healthy system.
pub const SIGNAL: Duration = Duration::from_secs(10);

/// Timeout for a killed process to exit, which is immediate on a healthy system.
pub const KILL: Duration = Duration::from_secs(10);

/// Delay between the kill and the restart. It is short enough that the peers still hold the old
/// link, whose idle timeout is 4 s.
pub const RESTART_AFTER: Duration = Duration::from_secs(1);

/// Timeout for a restarted node to rebind its ports if another process has taken one.
pub const PORTS_AGAIN: Duration = Duration::from_secs(15);

/// Timeout for a restarted node to apply the entries committed while it was down.
pub const CATCH_UP: Duration = Duration::from_secs(120);

/// Timeout after the last write for all nodes to reach the same applied index in every group.
pub const SETTLE: Duration = Duration::from_secs(60);

/// Timeout for one read, including retries.
pub const READ: Duration = Duration::from_secs(30);

/// Timeout for all nodes to shut down gracefully. Nodes that take longer are killed.
pub const STOP: Duration = Duration::from_secs(30);

/// Delay between one client's writes during fault injection. The load overlaps every event, yet
/// makes few enough writes that all can be read back.
pub const PACE: Duration = Duration::from_millis(10);

/// Timeout for fetching the status of a node that is about to be killed. If the node does not
/// respond in time, its counters are lost.
pub const LAST_WORDS: Duration = Duration::from_secs(1);

/// Timeout after the last event for the cluster to return to its baseline state.
pub const REST: Duration = Duration::from_secs(10);

/// Timeout after the last response of a soak test for resource usage to return to its baseline.
/// Replaced connections must drain, and streams for large calls must end.
pub const SOAK_REST: Duration = Duration::from_secs(60);

/// How long idle nodes are sampled to find their baseline resource usage.
pub const SOAK_FLOOR: Duration = Duration::from_secs(10);

/// Timeout for the task and file descriptor counts to stabilize before the first event.
pub const STEADY: Duration = Duration::from_secs(30);

/// Number of consecutive equal samples that count as stable. They span more time than a request
/// needs to clean up.
pub const STEADY_LOOKS: usize = 5;

/// Number of concurrent reads when reading back the writes.
pub const READERS: usize = 64;

/// Interval between polls of a node's sockets or links when measuring in milliseconds.
pub const GLANCE: Duration = Duration::from_millis(2);

/// Timeout from starting the first process until the last one has bound its socket.
pub const BOUND: Duration = Duration::from_secs(30);

/// Timeout for one step of a certificate rotation. Nodes check their files twice a second and renew
/// their links within five seconds, and replaced connections drain for at most five more. The rest
/// allows for a busy machine.
pub const STEP: Duration = Duration::from_secs(60);

/// How long the load runs before, between and after the steps of a rotation.
pub const HOLD: Duration = Duration::from_secs(1);

/// Number of lines shown from the end of each node's log after a failure.
pub const LOG_LINES: usize = 30;

/// Number of panic lines shown from a node's log. The first has the message and location, and the
/// rest show whether the node panicked repeatedly.
pub const PANIC_LINES: usize = 5;

/// The longest that an application would wait for a read or write, including retries, during a
/// rolling restart. A slower request counts as failed, as does one with an unknown outcome.
pub const SERVED: Duration = Duration::from_secs(5);

/// During membership changes, one in this many writes is immediately read back through another
/// node.
pub const READ_EVERY: u64 = 16;

/// Timeout for one admin request. A retried request resumes the operation.
pub const OPERATION: Duration = Duration::from_secs(60);

/// Timeout for adding or removing a node, including retries. On a busy machine each group takes a
/// second.
pub const CHANGE: Duration = Duration::from_secs(300);

/// Timeout for a removed node to learn of its removal, which it does by redialling its peers.
pub const TOLD: Duration = Duration::from_secs(60);

/// Timeout for one shell command in a namespace, such as mounting or filling a small disk.
pub const ROOM: Duration = Duration::from_secs(60);

/// Timeout for the cluster to recover after a fault ends. It covers the maximum dial backoff and a
/// few elections, and the rest allows for a busy machine.
pub const BACK: Duration = Duration::from_secs(60);

/// Pause between two injected faults.
pub const CALM: Duration = Duration::from_secs(2);

/// Timeout for a node to detect a disk failure and exit. It covers the node's next write or
/// snapshot, plus five seconds to shut down.
pub const FAILS: Duration = Duration::from_secs(60);
