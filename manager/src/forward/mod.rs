//! The way of a request to the leader of a group, whether this node hosts the group or not: pure decisions, what
//! travels, and the client that asks.
//!
//! A request is forwarded once, by the node that it was made on. Whoever is asked answers or names another node, so
//! there is no circle, no second deadline, and one place that knows whether a command was sent: what was refused or
//! not sent is tried again, what was sent and not answered is `Unknown`, unless the caller said that twice is once.

mod ask;
mod client;
mod command;
mod guide;
mod member_error;
mod origin;
mod remote_group;
mod request;
mod route;
mod wire;

pub use client::GroupClient;
pub use remote_group::RemoteGroup;
pub use request::{Proposed, RequestOptions};

pub(crate) use command::{answer_bytes_max, fits_log};
pub(crate) use guide::{Guide, Members};
pub(crate) use member_error::MemberError;
pub(crate) use origin::{Origin, reaches};
pub(crate) use request::{ProposeHere, Written};
pub(crate) use wire::{Answer, encoded, method};
