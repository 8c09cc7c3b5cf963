//! The interface that applications call: the manager itself, and the helpers that are built on it.

pub(crate) mod manager;
pub(crate) mod sessions;
#[cfg(feature = "log-store")]
pub(crate) mod state_copy;
#[cfg(feature = "log-store")]
pub(crate) mod stored_group;
