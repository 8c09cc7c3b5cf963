//! The Call lane, which carries calls of any size. Responses may arrive in any order.
//!
//! Small calls share one stream, because sending a frame on an open stream costs a tenth as much as
//! opening a new stream. The drawbacks are that a lost packet affects all of these calls, and that
//! a large reply delays the replies after it.

pub(crate) mod client;
pub(crate) mod server;
pub(crate) mod shared_stream;
pub(crate) mod state;
