//! Connects a node to the operator's tools.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use quicraft_admin::axum::http::StatusCode;
use quicraft_admin::{
    Admin, Application, Refusal, ServeError, Server, ShardChange, StoppedApplication, Task,
    one_line,
};
use quicraft_manager::recovery::StoppedNode;
use quicraft_manager::{ClusterSpec, FactoryError, RaftManager};
use quicraft_transport::Redacted;

use super::shard_sets::{check_all_declared, create, retire};
use super::{Node, NodeBuilder};
use crate::reader::Subcommands;
use crate::shard::{Families, Host};
use crate::{Error, ErrorKind};

/// The settings of the tools.
#[derive(Clone, Debug, Default)]
pub(super) struct Settings {
    is_enabled: bool,
    http: Option<SocketAddr>,
}

/// The tools of a running node. Dropping this value closes their servers.
#[derive(Default)]
pub(super) struct Tools {
    pub(super) admin: Option<Admin>,
    servers: Vec<Server>,
}

impl NodeBuilder {
    /// Enables the operator's tools. The node then records its metrics and events, and accepts the
    /// `quicraft` command on a Unix socket in its data directory. Only the user that runs the node,
    /// and root, can use that socket. If the directory's file system cannot hold a socket, the node logs a
    /// warning and runs without it.
    ///
    /// Use [`admin_http`](Self::admin_http) to get probes, metrics and a status page too, or mount
    /// the router of [`Node::admin`] in your own server.
    pub const fn admin(mut self) -> Self {
        self.tools.is_enabled = true;
        self
    }

    /// Enables the [operator's tools](Self::admin), and serves `/healthz`, `/readyz`, `/metrics` and
    /// the status page on the TCP port `address`. The port is read-only, and has no authentication.
    pub fn admin_http(mut self, address: impl Into<SocketAddr>) -> Self {
        self.tools.http = Some(address.into());
        self.admin()
    }

    /// [Starts](Self::start) the node if `task` is `None`. Otherwise runs the task, prints the result,
    /// and **exits the process**. The tasks that only read a backup or a log need neither
    /// credentials nor members.
    ///
    /// ```no_run
    /// use quicraft::admin::Task;
    ///
    /// # async fn run(builder: quicraft::NodeBuilder) -> Result<(), quicraft::Error> {
    /// let (task, own_arguments) = Task::split(std::env::args());
    /// let node = builder.start_or_run(task).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// See [`NodeBuilder::start`]. A task that fails prints its error, and exits with the code 1.
    ///
    /// # Cancel safety
    ///
    /// See [`NodeBuilder::start`]. If a task is interrupted, run it again.
    #[expect(clippy::print_stderr, reason = "a task is a command")]
    pub async fn start_or_run(self, task: Option<Task>) -> Result<Node, Error> {
        let Some(task) = task else {
            return self.start().await;
        };
        let result = self.run(task).await;
        quicraft_admin::internal::finish_logging();
        if let Err(error) = result {
            eprintln!("{}", Redacted::reveal(&*error));
            std::process::exit(1);
        }
        std::process::exit(0)
    }

    fn run(self, task: Task) -> BoxFuture<'static, Result<(), FactoryError>> {
        Box::pin(async move {
            if Subcommands::include(&task) {
                let subcommands = Subcommands {
                    families: Families::new(&self.shards, &self.responders)?,
                    settings: self.settings,
                    storage: self.directory.raft(),
                };
                return subcommands.run(task).await;
            }

            let checked = self.check().await?;
            let stopped = Stopped {
                spec: checked.cluster,
                cluster_name: checked.credentials.identity().cluster().to_string(),
                builder: self,
                host: None,
            };
            Ok(task.run(stopped).await?)
        })
    }
}

/// # The operator's tools
impl Node {
    /// Returns the operator's tools, or `None` unless they are [enabled](NodeBuilder::admin). Use
    /// [`Admin::router`] to serve the probes, the metrics and the status page in your own server.
    pub fn admin(&self) -> Option<&Admin> {
        self.0.admin.as_ref()
    }
}

impl Settings {
    /// Starts recording metrics. This must happen before the first metric is registered.
    pub(super) fn prepare(&self) {
        if self.is_enabled {
            quicraft_admin::metrics::start();
        }
    }
}

impl Tools {
    pub(super) async fn start(
        builder: &NodeBuilder,
        manager: &RaftManager,
        host: &Arc<Host>,
    ) -> Result<Self, Error> {
        let settings = &builder.tools;
        let mut tools = Self::default();
        if !settings.is_enabled {
            return Ok(tools);
        }

        let admin = Admin::new(manager.clone()).with_application(Running {
            host: Arc::clone(host),
            settings: describe_settings(builder),
        });
        let invalid = |error| Error::new(ErrorKind::Config, error);
        if cfg!(unix) {
            match admin.serve_socket(builder.directory.path()).await {
                Ok(socket) => tools.servers.push(socket),
                Err(error) if is_unsupported(&error) => tracing::warn!(
                    target: "quicraft::node", error = one_line(&error),
                    "the data directory's file system cannot hold a Unix socket, so the `quicraft` \
                     command cannot reach this node; use a local file system"
                ),
                Err(error) => return Err(invalid(error)),
            }
        }
        if let Some(address) = settings.http {
            let server = admin.serve_http(address).await.map_err(invalid)?;
            tools.servers.push(server);
        }
        tools.admin = Some(admin);
        Ok(tools)
    }
}

/// Returns whether `error` means that the file system does not support Unix sockets.
fn is_unsupported(error: &ServeError) -> bool {
    use io::ErrorKind::{InvalidInput, PermissionDenied, Unsupported};
    let ServeError::Socket { source, .. } = error else {
        return false;
    };
    matches!(source.kind(), PermissionDenied | Unsupported | InvalidInput)
}

/// Describes the settings that are not the manager's or the transport's, and leaves out the credentials.
fn describe_settings(builder: &NodeBuilder) -> String {
    let NodeBuilder {
        directory,
        members,
        shards,
        factors,
        bind,
        zone,
        settings,
        raft,
        ..
    } = builder;
    format!(
        "{directory:?}\nbind: {bind:?}\nzone: {zone:?}\nmembers: {members:#?}\nshards: {shards:#?}\n\
         replicas: {factors:#?}\n{settings:#?}\nopenraft: {raft:#?}\n"
    )
}

struct Running {
    host: Arc<Host>,
    settings: String,
}

impl Application for Running {
    fn check_all_groups(&self) -> Result<(), String> {
        check_all_declared(&self.host).map_err(|error| error.to_string())
    }

    fn settings(&self) -> String {
        self.settings.clone()
    }

    fn change_shards<'a>(
        &'a self,
        manager: &'a RaftManager,
        name: &'a str,
        change: ShardChange,
    ) -> BoxFuture<'a, Result<(), Refusal>> {
        Box::pin(async move {
            let changed = match change {
                ShardChange::Create => create(&self.host, manager, name).await,
                ShardChange::Retire => retire(&self.host, manager, name).await.map(drop),
            };
            changed.map_err(|error| {
                let status = if error.is_retryable() {
                    StatusCode::SERVICE_UNAVAILABLE
                } else {
                    StatusCode::CONFLICT
                };
                Refusal::new(status, one_line(&error))
            })
        })
    }
}

struct Stopped {
    builder: NodeBuilder,
    spec: ClusterSpec,
    cluster_name: String,
    host: Option<Arc<Host>>,
}

impl StoppedApplication for Stopped {
    fn spec(&self) -> ClusterSpec {
        self.spec.clone()
    }

    fn cluster_name(&self) -> String {
        self.cluster_name.clone()
    }

    async fn open(&mut self) -> Result<StoppedNode, FactoryError> {
        let stopped = self.builder.open_stopped().await?;
        self.host = Some(stopped.host);
        Ok(stopped.node)
    }

    async fn close(&mut self) -> Result<(), FactoryError> {
        let Some(host) = self.host.take() else {
            return Ok(());
        };
        let removed = host.remove_scratch().await;
        host.storage.close().await?;
        Ok(removed?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_runs_without_a_socket_that_is_unsupported_but_not_without_one_in_use() {
        let refusal = |kind: io::ErrorKind| ServeError::Socket {
            path: "admin.sock".into(),
            source: kind.into(),
        };
        assert!(is_unsupported(&refusal(io::ErrorKind::PermissionDenied)));
        assert!(!is_unsupported(&refusal(io::ErrorKind::AddrInUse)));
    }
}
