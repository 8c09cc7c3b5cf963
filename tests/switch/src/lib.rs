//! An in-memory UDP network for real quinn endpoints.
//!
//! The switch carries datagrams between sockets in one process, with configurable delay, loss,
//! jitter, reordering, bandwidth, competing traffic and partitions. Its behaviour is reproducible
//! for a given seed. It treats datagrams as opaque bytes.
//!
//! - [`Switch`]: the network, which a test can reconfigure while it runs.
//! - [`Conditions`]: the behaviour of one direction between two hosts.
//! - [`Counters`]: traffic statistics, including the cause of every drop.
//! - [`SwitchSocket`]: a bound socket, which implements `quinn::AsyncUdpSocket`.
//!
//! Internally, `path` decides the outcome of each datagram. `paths`, `guards` and `inboxes` are the
//! tables of directions, firewalls and bound addresses. `state` holds these tables and the
//! datagrams in flight under one lock, and `delivery` is the task that delivers datagrams when they
//! are due. `faults` implements partitions, firewalls, crashes, pauses and address changes.
//!
//! **Hosts and paths.** A host is an IP address, and all its sockets share its paths. A path is one
//! direction between two hosts. Each path has its own conditions, counters, queue and random number
//! generator, so traffic on one path never affects the random choices on another. A dual-stack
//! socket has one address in each family, which the switch treats as two hosts.
//!
//! **Time.** The switch uses `tokio::time`, whose timers have a resolution of one millisecond.
//! Datagrams that are due within the same millisecond are delivered together at its end, in order.
//! Delays of whole milliseconds are exact.

mod competitor;
mod conditions;
mod counters;
mod delivery;
mod faults;
mod guards;
mod inboxes;
mod network;
mod path;
mod paths;
mod queue;
mod send_buffer;
mod socket;
mod state;

pub use self::conditions::{Conditions, MAX_DATAGRAM_BYTES, megabits};
pub use self::counters::{Counters, Drops};
pub use self::network::{Switch, address, address_v6, host, host_v6};
pub use self::socket::{SocketOptions, SwitchSocket};
