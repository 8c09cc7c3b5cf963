//! The shutdown signal on platforms without SIGTERM: Ctrl-C.

use std::io;

/// A listener for Ctrl-C. Until [`StopSignal::next`] is first awaited, Ctrl-C terminates the
/// process.
#[derive(Debug)]
pub struct StopSignal;

impl StopSignal {
    /// Creates the listener. Must be called within a tokio runtime.
    ///
    /// # Errors
    ///
    /// Never fails on this platform.
    pub fn listen() -> io::Result<Self> {
        Ok(Self)
    }

    /// Waits for the next Ctrl-C.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub async fn next(&mut self) {
        if tokio::signal::ctrl_c().await.is_err() {
            // Without a signal handler, the process can only be stopped by killing it.
            std::future::pending::<()>().await;
        }
    }
}
