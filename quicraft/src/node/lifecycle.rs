//! Owns the running parts of a node, and stops them in the right order.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, Shared, join, join_all};
use quicraft_manager::RaftManager;
use quicraft_storage::StorageError;
use quicraft_storage::internal::restart::RestartCheck;
use quicraft_transport::{Transport, TransportHandle};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use crate::error::Problem;
use crate::shard::{Host, Kind, Local, take_final_snapshots};
use crate::{Error, ErrorKind};

/// How long the transport may take to close its links. No calls are in flight by then, so this only
/// has to cover the network's delay.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// The running parts of a node. A task holds them until `stop` is cancelled.
pub(super) struct Parts {
    /// The transport, unless a simulator owns it.
    pub(super) transport: Option<Transport>,
    pub(super) manager: RaftManager,
    pub(super) host: Arc<Host>,
    /// The periodic check of the files in the incarnation's directory, unless a simulator owns those.
    pub(super) file_check: Option<RestartCheck>,
    /// The files from which the credentials were loaded, if there are any.
    #[cfg(feature = "admin")]
    pub(super) credential_files: Option<quicraft_identity::CredentialFiles>,
    #[cfg(feature = "admin")]
    pub(super) tools: super::tools::Tools,
}

/// Controls the task that owns a node's parts. Dropping this value shuts the node down.
pub(super) struct Lifecycle {
    stop: CancellationToken,
    transport: TransportHandle,
    stopped: Shared<BoxFuture<'static, Result<(), Error>>>,
}

impl Lifecycle {
    pub(super) fn start(parts: Parts) -> Self {
        let stop = CancellationToken::new();
        let transport = parts.manager.transport().clone();
        let requested = stop.clone().cancelled_owned();
        let task = tokio::spawn(async move {
            requested.await;
            parts.stop().await
        });
        let stopped = task.map(|joined| match joined {
            Ok(result) => result,
            Err(error) => Err(Error::new(ErrorKind::Stopped, error)),
        });
        Self {
            stop,
            transport,
            stopped: stopped.boxed().shared(),
        }
    }

    /// Shuts the node down as soon as `fatal` returns an error.
    pub(super) fn stop_on(
        &self,
        host: Arc<Host>,
        fatal: impl Future<Output = Error> + Send + 'static,
    ) {
        let stop = self.stop.clone();
        let transport = self.transport.clone();
        self.transport.task_owner().spawn(async move {
            let Some(error) = stop.run_until_cancelled(fatal).await else {
                return;
            };
            // Ignore the error during a shutdown, because the shutdown itself makes `fatal` return.
            if stop.is_cancelled() {
                return;
            }

            host.report(&error);
            // Do not record a fault if the node stops because an operator has removed it.
            if error.kind() != ErrorKind::Stopped {
                transport.set_fault(&error.redacted());
            }
            drop(host.stopped.set(error));
            stop.cancel();
        });
    }

    /// Runs `work` until the node shuts down.
    pub(super) fn spawn(&self, work: impl Future<Output = ()> + Send + 'static) {
        let work = self.transport.task_owner().own(work);
        tokio::spawn(self.stop.clone().run_until_cancelled_owned(work));
    }

    pub(super) async fn stop(&self) -> Result<(), Error> {
        self.stop.cancel();
        self.stopped.clone().await
    }
}

impl Drop for Lifecycle {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}

impl Parts {
    async fn stop(self) -> Result<(), Error> {
        let node = self.manager.transport().node_id().get();
        let stopped = Error::from(Problem::Stopped { node });
        // The shutdown is graceful unless a fatal error has already been stored as its reason.
        let is_graceful = self.host.stopped.set(stopped.clone()).is_ok();
        let in_memory = self.host.families.running(Kind::InMemory);
        let durable = self.host.families.running(Kind::Durable);

        let reason = self.host.stopped.get().unwrap_or(&stopped);
        for slot in self.host.families.slots() {
            slot.set(Local::Ended(reason.clone()));
        }
        // Only wake the callers of `Node::failed`. A shutdown is not worth an error in the log.
        self.host.set_failure(&stopped);

        for group in self.manager.shutdown().await {
            if let Err(error) = group.result {
                tracing::warn!(target: "quicraft::node", %error, "a shard did not stop gracefully");
            }
        }

        let to_snapshot = if is_graceful { in_memory } else { Vec::new() };
        let snapshots = take_final_snapshots(to_snapshot);
        let files = join_all(durable.iter().map(|replica| replica.machine.close()));
        // Shards that do not finish in time replay their logs at the next start.
        let limit = self.manager.config().shutdown_timeout;
        drop(timeout(limit, join(snapshots, files)).await);
        drop(durable);

        // Close the tools only now, so that the probes respond during the steps above. Their Unix
        // socket must be gone before the data directory is unlocked.
        #[cfg(feature = "admin")]
        drop(self.tools);
        let closed = self.host.storage.close().await;
        drop(self.file_check);
        if let Some(transport) = self.transport {
            transport.shutdown(CLOSE_TIMEOUT).await;
        }
        Ok(closed?)
    }
}

/// Waits for an error after which the node can serve no shard. `meta` waits for a failure of the
/// cluster state.
pub(super) async fn fatal_error(
    manager: RaftManager,
    host: Arc<Host>,
    meta: impl Future<Output = StorageError>,
) -> Error {
    tokio::select! {
        biased;
        error = host.storage.log().failed() => StorageError::from(error).into(),
        error = meta => error.into(),
        excluded = manager.excluded() => match excluded {
            Ok(reason) => reason.into(),
            Err(error) => error.into(),
        },
    }
}
