//! The Call lane, for calls of any size whose responses may arrive in any order.
//!
//! Small calls share one stream, because sending a frame on an open stream costs a tenth as much as
//! opening a new one. In return, packet loss affects all of them, and a large reply delays the
//! replies after it.

pub(crate) mod client;
pub(crate) mod server;
pub(crate) mod shared_stream;
pub(crate) mod state;
