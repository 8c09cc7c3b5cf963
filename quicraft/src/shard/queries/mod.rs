//! The state that queries keep: the cost of local ones, and the traffic between a node without a replica
//! and the shard's leader.

mod encoding_cost;
mod responder;
mod subscriber;
mod subscriptions;
pub(super) mod wire;

pub(super) use self::encoding_cost::EncodingCost;
pub(crate) use self::responder::Responder;
pub(super) use self::subscriber::Subscriber;
pub(super) use self::subscriptions::Subscriptions;
