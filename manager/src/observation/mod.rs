//! What this node knows about its peers: their condition, their response times, their clocks and
//! their replicas.

pub(crate) mod clock;
pub(crate) mod compare;
pub(crate) mod peers;
pub(crate) mod timing;
