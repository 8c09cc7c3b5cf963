//! The control service, which handles requests addressed to a node rather than to a group, such as
//! identity and status requests. The `cluster` module decides how to respond.

mod client;
mod service;
pub(crate) mod wire;

pub(crate) use client::ask;
pub(crate) use service::ControlService;
