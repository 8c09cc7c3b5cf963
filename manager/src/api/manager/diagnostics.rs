//! Carries the files of a bug report from one node to another. The operator's tools produce and use those
//! files, so these items are public only for `quicraft-admin`.

use std::error::Error;
use std::sync::Weak;

use futures_util::future::BoxFuture;
use quicraft_transport::internal::lock;
use tokio::time::Instant;

use super::RaftManager;
use crate::requests::control::{self, method};

/// Produces the files that describe a node in a bug report.
pub trait Diagnostics: Send + Sync {
    /// Returns the contents of the file `name`, or `None` if this node has no such file.
    fn file(&self, name: &str) -> Option<String>;
}

impl RaftManager {
    /// Makes this node respond to [`RaftManager::diagnostics_of`] with the files of `diagnostics`.
    #[doc(hidden)]
    pub fn serve_diagnostics(&self, diagnostics: Weak<dyn Diagnostics>) {
        *lock(&self.shared.diagnostics) = Some(diagnostics);
    }

    /// Asks `node`, which may be this node, for the file `name`. Returns `None` if it has no such file.
    ///
    /// # Errors
    ///
    /// Returns an error if `node` does not respond by `deadline`, or if the file exceeds a frame.
    #[doc(hidden)]
    pub fn diagnostics_of<'a>(
        &'a self,
        node: u64,
        name: &'a str,
        deadline: Instant,
    ) -> BoxFuture<'a, Result<Option<String>, Box<dyn Error + Send + Sync>>> {
        Box::pin(async move {
            let transport = self.transport();
            if node == transport.node_id().get() {
                Ok(self.diagnostic_file(name))
            } else {
                control::ask(transport, node, method::DIAGNOSTICS, &name, deadline).await
            }
        })
    }

    pub(super) fn diagnostic_file(&self, name: &str) -> Option<String> {
        let diagnostics = lock(&self.shared.diagnostics).as_ref()?.upgrade()?;
        diagnostics.file(name)
    }
}
