//! Forwards requests to a group's leader, whether or not this node hosts the group. This module
//! contains the routing logic, the wire format and the client.
//!
//! Only the node on which a request originates forwards the request. The receiving node either
//! serves the request or names another node to try. As a result, there are no forwarding loops,
//! there is only one deadline, and the originating node always knows whether a command was sent.
//!
//! A request that was refused or not sent is retried. A request that was sent but got no response
//! fails with `Unknown`, unless the caller marked it as idempotent.

mod attempt;
pub(crate) mod batch;
mod call;
mod client;
mod command;
mod group_queue;
mod guide;
mod leader_queue;
mod limit;
mod member_error;
mod meter;
mod numbers;
mod origin;
mod outcome;
mod pace;
mod pending;
mod remote_group;
mod request;
mod retry;
mod route;
mod window;
mod wire;

pub use client::GroupClient;
pub use remote_group::RemoteGroup;
pub use request::{Proposed, RequestOptions};

pub(crate) use attempt::LAST_WORD;
pub(crate) use command::{answer_bytes_max, fits_log};
pub(crate) use guide::{Guide, Members, TimedOut};
pub(crate) use leader_queue::LeaderQueues;
pub(crate) use member_error::MemberError;
pub(crate) use numbers::{Number, Numbers};
pub(crate) use origin::{AWAITS_MEMBERS, Access, Concerns, Origin, link_problem, reaches};
pub(crate) use outcome::{Awaited, Outcome};
pub(crate) use pace::BEHIND_RESERVE;
pub(crate) use pending::{Replying, Response};
pub(crate) use request::{Held, ProposeHere, Submission, Written};
pub(crate) use wire::{Answer, encoded, method, parked, policy_body};
