//! Runs an application's HTTP service for as long as its node runs.

use std::convert::Infallible;
use std::future::IntoFuture as _;
use std::io;
use std::pin::pin;
use std::time::Duration;

use futures_util::future::BoxFuture;
use quicraft_admin::axum::http::StatusCode;
use quicraft_admin::axum::response::{IntoResponse, Response};
use quicraft_admin::axum::serve::ListenerExt as _;
use quicraft_admin::axum::{self, Router};
use tokio::net::TcpListener;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::Node;
#[cfg(unix)]
use super::service_manager;
use super::signals::StopSignals;
use crate::{Error, ErrorKind};

/// How long the requests in flight may take after a signal. A long poll would never end by itself.
const REQUESTS_TIMEOUT: Duration = Duration::from_secs(2);

/// # Running an HTTP service
impl Node {
    /// Serves the application's `router` on `listener`, until the process receives SIGTERM or Ctrl-C.
    /// Then stops accepting connections, gives the requests in flight up to 2 s, and
    /// [shuts the node down](Node::shutdown).
    ///
    /// SIGHUP makes the node load its credential files again, and log the result.
    ///
    /// From the first poll on, those signals no longer end the process. They never end the first
    /// process of a container (PID 1), so in that process this method also handles a signal that
    /// arrived while the node was starting.
    ///
    /// Under systemd, this method also reports the node's state with `sd_notify`. It reports that
    /// startup is complete once the node is [ready](crate::Health::is_ready), or after 2 s if the
    /// node has no cluster yet. The watchdog is reset for as long as the node is
    /// [live](crate::Health::is_live).
    ///
    /// Handlers can return an [`Error`], which becomes a response with a suitable status.
    ///
    /// # Errors
    ///
    /// Returns the reason if the node [stops](Node::stopped) by itself, once its shutdown is complete.
    /// Otherwise see [`Node::shutdown`].
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the listener is closed, and the node keeps running.
    pub fn serve(&self, listener: TcpListener, router: Router) -> BoxFuture<'_, Result<(), Error>> {
        // Small responses must not wait for the client's acknowledgement of earlier ones.
        let listener = listener.tap_io(|stream| drop(stream.set_nodelay(true)));
        Box::pin(async move {
            let closing = CancellationToken::new();
            let server = axum::serve(listener, router)
                .with_graceful_shutdown(closing.clone().cancelled_owned());
            let mut server = pin!(server.into_future());
            let _close_on_drop = closing.drop_guard_ref();

            let invalid = |error| Error::new(ErrorKind::Config, error);
            let ended = tokio::select! {
                biased;
                signal = self.follow_signals() => signal.map_err(invalid),
                reason = self.stopped() => Err(reason),
                served = &mut server => return served.map_err(invalid),
                never = self.report_health() => match never {},
            };

            #[cfg(unix)]
            service_manager::report_stopping();
            closing.cancel();
            drop(timeout(REQUESTS_TIMEOUT, server).await);
            let shut_down = self.shutdown().await;
            // The reason why the node has stopped takes precedence over a failed shutdown.
            ended.and(shut_down)
        })
    }

    #[cfg(unix)]
    async fn report_health(&self) -> Infallible {
        service_manager::report_health(self.manager()).await
    }

    #[cfg(not(unix))]
    async fn report_health(&self) -> Infallible {
        std::future::pending().await
    }

    /// Waits for a signal with which an operator or a service manager stops a process, and handles SIGHUP
    /// meanwhile.
    async fn follow_signals(&self) -> io::Result<()> {
        let earlier = self.0.stop_signals.lock().await.take();
        let mut stop = match earlier {
            Some(signals) => signals,
            None => StopSignals::listen()?,
        };
        tokio::select! {
            biased;
            received = stop.received() => received,
            Err(error) = self.follow_hangups() => Err(error),
        }
    }

    #[cfg(unix)]
    async fn follow_hangups(&self) -> io::Result<()> {
        use tokio::signal::unix::{SignalKind, signal};
        let mut hangup = signal(SignalKind::hangup())?;
        while hangup.recv().await.is_some() {
            self.reload_credentials().await;
        }
        Ok(())
    }

    #[cfg(not(unix))]
    async fn follow_hangups(&self) -> io::Result<()> {
        std::future::pending().await
    }

    #[cfg(unix)]
    async fn reload_credentials(&self) {
        let node = self.id();
        let Some(files) = &self.0.credential_files else {
            tracing::info!(
                target: "quicraft::node", node,
                "SIGHUP is ignored, because the credentials are not in files"
            );
            return;
        };

        let settings = quicraft_identity::CredentialSettings::default();
        match self.transport().reload_credentials(files, &settings).await {
            Ok(()) => {
                tracing::info!(target: "quicraft::node", node, "the credentials were reloaded after SIGHUP")
            }
            Err(error) => tracing::error!(
                target: "quicraft::node", node, error = &error as &dyn std::error::Error,
                "cannot reload the credentials after SIGHUP; the previous ones stay in use"
            ),
        }
    }
}

/// Responds with the error's text. The status is 400 if the request was
/// [rejected](ErrorKind::Rejected), 422 if it has [reused an ID](ErrorKind::RequestIdReused), 410 if
/// the shard has been [deleted](ErrorKind::ShardDeleted), 409 if it [exists](ErrorKind::ShardExists), and 504
/// if its [outcome is unknown](ErrorKind::OutcomeUnknown). Otherwise it is 503, and the client can
/// safely try another node.
impl IntoResponse for Error {
    fn into_response(self) -> Response {
        let status = match self.kind() {
            ErrorKind::Rejected => StatusCode::BAD_REQUEST,
            ErrorKind::RequestIdReused => StatusCode::UNPROCESSABLE_ENTITY,
            ErrorKind::ShardDeleted => StatusCode::GONE,
            ErrorKind::ShardExists => StatusCode::CONFLICT,
            ErrorKind::OutcomeUnknown => StatusCode::GATEWAY_TIMEOUT,
            _ => StatusCode::SERVICE_UNAVAILABLE,
        };
        (status, format!("{self}\n")).into_response()
    }
}
