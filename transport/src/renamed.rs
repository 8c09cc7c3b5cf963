//! Deprecated aliases for renamed modules, so that existing programs keep compiling.

/// Former name of [`openraft_010`](crate::openraft_010).
#[deprecated(since = "0.1.1", note = "renamed to `openraft_010`")]
#[doc(hidden)]
pub mod raft {
    pub use crate::openraft_010::*;
}

/// Former name of [`openraft_09`](crate::openraft_09).
#[cfg(feature = "openraft-09-network")]
#[deprecated(since = "0.1.1", note = "renamed to `openraft_09`")]
#[doc(hidden)]
pub mod raft09 {
    pub use crate::openraft_09::*;
}

/// Former name of [`connection_state`](crate::connection_state).
#[deprecated(since = "0.1.1", note = "renamed to `connection_state`")]
#[doc(hidden)]
pub mod life {
    pub use crate::connection_state::{
        Adoption, Backoff, ConnectionAction as LifeAction, ConnectionEvent as LifeEvent,
        ConnectionSettings as LifeSettings, ConnectionState as LifeState,
        ConnectionStateMachine as PeerLife, DialEnd, DialError as Setback, Ending,
    };
}
