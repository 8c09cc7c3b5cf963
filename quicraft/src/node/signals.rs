//! Listens for the signals with which an operator or a service manager stops a process.

use std::io;

#[cfg(unix)]
use tokio::signal::unix::{Signal, SignalKind, signal};

/// A listener for SIGTERM and Ctrl-C. Once one has been created, those signals no longer end the process.
#[derive(Debug)]
pub(super) struct StopSignals {
    #[cfg(unix)]
    terminate: Signal,
    #[cfg(unix)]
    interrupt: Signal,
}

impl StopSignals {
    pub(super) fn listen() -> io::Result<Self> {
        Ok(Self {
            #[cfg(unix)]
            terminate: signal(SignalKind::terminate())?,
            #[cfg(unix)]
            interrupt: signal(SignalKind::interrupt())?,
        })
    }

    /// Listens if this is the first process of a container. The system discards a signal for that
    /// process unless it has a handler. A signal simply ends any other process, which is safe while
    /// a node starts.
    pub(super) fn listen_if_first_process() -> Option<Self> {
        if std::process::id() != 1 {
            return None;
        }
        // `Node::serve` tries again, and reports the error.
        Self::listen().ok()
    }

    /// Waits until a signal has arrived since the listener was created.
    #[cfg(unix)]
    pub(super) async fn received(&mut self) -> io::Result<()> {
        tokio::select! {
            biased;
            _ = self.terminate.recv() => Ok(()),
            _ = self.interrupt.recv() => Ok(()),
        }
    }

    #[cfg(not(unix))]
    pub(super) async fn received(&mut self) -> io::Result<()> {
        tokio::signal::ctrl_c().await
    }
}
