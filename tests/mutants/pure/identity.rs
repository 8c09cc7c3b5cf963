//! The modules of the identity crate that define a node's identity.

mod cluster;
mod identity;
mod node_id;

pub use cluster::*;
pub use identity::*;
pub use node_id::*;
