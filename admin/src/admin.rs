//! [`Admin`], which serves the tools of one node.

use std::fmt;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

use axum::Router;
use quicraft_manager::RaftManager;

use crate::events::Events;
use crate::routes::{self, Access, Context};
use crate::{Application, ServeError, Server, server};

/// The operator's tools for one node. May be cloned to obtain another handle to the same tools.
#[derive(Clone)]
pub struct Admin {
    context: Context,
}

impl fmt::Debug for Admin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Admin").field(&self.context.manager).finish()
    }
}

impl Admin {
    /// Creates the tools for `manager`, and starts recording its events.
    ///
    /// # Panics
    ///
    /// Panics if it is called outside a tokio runtime.
    pub fn new(manager: RaftManager) -> Self {
        Self {
            context: Context::new(manager),
        }
    }

    /// Adapts the routes to `application`.
    #[must_use]
    pub fn with_application(mut self, application: impl Application) -> Self {
        self.context.set_application(Arc::new(application));
        self
    }

    /// Sets the host name that browsers use for the status page. Defaults to the name in the
    /// node's member address. IP addresses and `localhost` always work, and any other name is
    /// refused, as a defence against [DNS rebinding](crate::origin).
    #[must_use]
    pub fn with_host_name(mut self, name: impl Into<String>) -> Self {
        self.context.host_name = Some(Arc::from(name.into()));
        self
    }

    /// Returns the node's recent events.
    pub const fn events(&self) -> &Events {
        &self.context.events
    }

    /// Returns a router for `/healthz`, `/readyz`, `/metrics`, the status page at `/`, and the routes
    /// under `/admin` that the page reads. It has no fallback, so it can be merged into the
    /// application's router or nested under a prefix.
    ///
    /// The routes cannot change the cluster or read the application's data. They do reveal the
    /// nodes' addresses and the groups' names.
    pub fn router<S: Clone + Send + Sync + 'static>(&self) -> Router<S> {
        routes::router(self.context.clone(), Access::ReadOnly).with_state(())
    }

    /// Returns a router like [`Admin::router`], whose callers can also **change the cluster and
    /// download all data**. The router authenticates no caller, so mount it only behind the
    /// application's own authorisation.
    pub fn control_router<S: Clone + Send + Sync + 'static>(&self) -> Router<S> {
        routes::router(self.context.clone(), Access::Full).with_state(())
    }

    /// Serves [`Admin::router`] on a TCP port, until the result is dropped.
    ///
    /// The server handles up to 128 connections concurrently. Each must send its request within 5 s,
    /// and is closed after the response or after one minute.
    ///
    /// # Errors
    ///
    /// Returns an error if `address` cannot be bound.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub async fn serve_http(&self, address: SocketAddr) -> Result<Server, ServeError> {
        server::on_port(address, self.router()).await
    }

    /// Serves [`Admin::control_router`] on the Unix socket [`SOCKET`](crate::SOCKET) in `directory`,
    /// until the result is dropped. Only the user that runs this process, and root, can connect.
    ///
    /// # Errors
    ///
    /// Returns an error if the socket cannot be created or is in use, or if the system has no Unix
    /// sockets. Except on Linux, the socket's path may have only about 100 bytes.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub async fn serve_socket(&self, directory: &Path) -> Result<Server, ServeError> {
        let tasks = self.context.manager.transport().task_owner().clone();
        server::on_socket(directory, self.control_router(), tasks).await
    }
}
