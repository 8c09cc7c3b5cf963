//! The operator's tools for applications on Quicraft: probes, metrics, a status page, the API of the
//! `quicraft` command, and the subcommands that restore and recover a cluster.
//!
//! An application on the `quicraft` crate enables that crate's `admin` feature instead of using this
//! crate directly.
//!
//! # Overview
//!
//! | API | Purpose |
//! | --- | --- |
//! | [`Admin::serve_http`], [`Admin::router`] | Serve the probes, the metrics and the status page. They are read-only. |
//! | [`Admin::serve_socket`], [`Admin::control_router`] | Also let callers change the cluster and take backups. |
//! | [`metrics::start`] | Record the metrics. Call this before you start the transport. |
//! | [`Application`] | Adapt the routes to an application. |
//! | [`Task`], [`StoppedApplication`] | Add `restore`, `recover` and `export` to an application's program. |
//!
//! `docs/tools.md` in the repository describes the routes and the commands.
//!
//! # Features
//!
//! - `client`: enables the `Client`, which sends requests to a running node.
//! - `logging`: enables the `logging` module, which writes the log without blocking the node.
//! - `command` (default): builds the `quicraft` command.

mod admin;
mod application;
pub mod backup;
#[cfg(feature = "client")]
mod client;
mod deadline;
mod diagnosis;
pub mod events;
#[doc(hidden)]
pub mod internal;
pub mod links;
mod load;
#[cfg(feature = "logging")]
pub mod logging;
pub mod metrics;
pub mod origin;
mod overview;
mod refusal;
mod routes;
mod server;
#[cfg(unix)]
mod socket_path;
mod task;
mod text;

pub use admin::Admin;
pub use application::{Application, ShardChange};
#[cfg(feature = "client")]
pub use client::{Client, ClientError};
pub use deadline::deadline_of;
pub use refusal::Refusal;
pub use server::{ServeError, Server};
pub use task::{ShardArguments, StoppedApplication, Task, TaskError};
pub use text::{confirm, millis, one_line};
pub use {axum, clap};

/// The name of the Unix socket in a node's data directory.
pub const SOCKET: &str = "admin.sock";

/// Compiles the example in the README.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
