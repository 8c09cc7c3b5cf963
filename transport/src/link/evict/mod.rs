//! Closes the link to a peer when the roster no longer admits the peer, or when the peer's
//! certificate has expired or been revoked.

pub(crate) mod certificates;
pub(crate) mod roster;
