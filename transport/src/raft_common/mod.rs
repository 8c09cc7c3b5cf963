//! Code shared by the [`openraft_010`](crate::openraft_010) and `openraft_09` networks.
//!
//! A [`client`] makes calls and sends snapshots, and a [`dispatcher`] handles incoming requests.
//! Messages arrive here as bytes, and each version describes its votes and log IDs through
//! [`line::RaftTypes`]. Nothing here depends on openraft, so an application builds only the version
//! that it uses.

pub(crate) mod client;
pub(crate) mod codec;
pub(crate) mod dispatcher;
pub(crate) mod errors;
pub(crate) mod host_value;
pub(crate) mod line;
pub(crate) mod node_ids;
pub(crate) mod snapshot;
pub(crate) mod snapshot_sending;
pub(crate) mod snapshot_watch;
pub(crate) mod wire;

// The limits live in `openraft_010`, where applications can use them with any set of features.
use crate::openraft_010::limits;
