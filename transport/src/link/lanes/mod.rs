//! The lanes, which are classes of traffic with their own streams and limits. Each has a client
//! side and a server side.
//!
//! All lanes except Control have the same priority and take turns. quinn sends nothing at a lower
//! priority while higher-priority data is waiting, which is always the case on a path that cannot
//! keep up with the log. With different priorities, calls and snapshots would starve on such a
//! path. The cost is that up to four snapshots compete with log replication. Use
//! `snapshot_bytes_per_second` to limit them on a slow path. The `io::turns` module describes the one
//! exception.

pub(crate) mod append;
pub(crate) mod call;
pub(crate) mod control;
mod queued_call;
pub(crate) mod response;
pub(crate) mod serve;
pub(crate) mod snapshot;
