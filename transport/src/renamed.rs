//! Deprecated aliases for renamed items, so that existing programs keep compiling.

/// Former name of [`openraft_010`](crate::openraft_010).
#[deprecated(note = "it is called `openraft_010` now")]
pub mod raft {
    pub use crate::openraft_010::*;
}

/// Former name of [`openraft_09`](crate::openraft_09).
#[cfg(feature = "openraft-09")]
#[deprecated(note = "it is called `openraft_09` now")]
pub mod raft09 {
    pub use crate::openraft_09::*;
}

/// Former name of [`connection_state`](crate::connection_state).
#[deprecated(note = "it is called `connection_state` now")]
pub mod life {
    pub use crate::connection_state::{
        Adoption, Backoff, ConnectionAction as LifeAction, ConnectionEvent as LifeEvent,
        ConnectionSettings as LifeSettings, ConnectionState as LifeState,
        ConnectionStateMachine as PeerLife, DialEnd, DialError as Setback, Ending,
    };
}

/// Former name of [`AuthenticatedNode`](crate::AuthenticatedNode).
#[deprecated(note = "it is called `AuthenticatedNode` now")]
pub type ProvenNode = crate::AuthenticatedNode;
