//! The points at which an application can adapt the routes.

use std::sync::Arc;

use axum::http::HeaderMap;
use quicraft_manager::ChangeObserver;

use crate::Refusal;

/// Adapts the routes to an application. Every method has a default, and none may block.
pub trait Application: Send + Sync + 'static {
    /// Returns whether the application has begun to shut down, which fails both probes. The
    /// manager's own shutdown needs no override.
    fn is_stopping(&self) -> bool {
        false
    }

    /// Returns whether each node's [data](quicraft_manager::NodeRecord::data) is its HTTP address.
    /// If so, a new node needs such an address, and the status page links to the other nodes.
    /// Defaults to `false`.
    fn has_http_addresses(&self) -> bool {
        false
    }

    /// Checks that this node can take part in an operation on all groups, such as adding a node or
    /// taking a complete backup.
    ///
    /// # Errors
    ///
    /// Returns the reason, with which the request is refused.
    fn check_all_groups(&self) -> Result<(), String> {
        Ok(())
    }

    /// Returns the observer of a membership change that was requested with `headers`. Defaults to
    /// none.
    ///
    /// # Errors
    ///
    /// Returns the response to send instead of making the change.
    fn observer(&self, headers: &HeaderMap) -> Result<Option<Arc<dyn ChangeObserver>>, Refusal> {
        let _ = headers;
        Ok(None)
    }

    /// Returns the metrics in the Prometheus text format. Defaults to [`metrics::text`]. Override
    /// this if the application has installed its own recorder for Quicraft's metrics.
    ///
    /// [`metrics::text`]: crate::metrics::text
    fn metrics(&self) -> Option<String> {
        crate::metrics::text()
    }
}

/// An application that overrides nothing.
impl Application for () {}
