//! The state that queries keep between a node without a replica and the shard's leader.

mod responder;
mod subscriber;
mod subscriptions;
pub(super) mod wire;

pub(super) use self::responder::FireTimers;
pub(crate) use self::responder::Responder;
pub(super) use self::subscriber::Subscriber;
pub(super) use self::subscriptions::Subscriptions;
