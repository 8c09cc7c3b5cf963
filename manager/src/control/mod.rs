//! The control service, which handles requests addressed to a node rather than to a group, such as
//! identity and status requests. The decisions are made in `cluster`.

mod client;
mod service;
pub(crate) mod wire;

pub(crate) use client::ask;
pub(crate) use service::ControlService;
