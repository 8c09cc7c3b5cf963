//! The points at which an application can adapt the routes.

use std::sync::Arc;

use axum::http::{HeaderMap, StatusCode};
use futures_util::future::BoxFuture;
use quicraft_manager::{ChangeObserver, RaftManager};
use serde::{Deserialize, Serialize};

use crate::Refusal;

/// A change to a set of shards. See [`Application::change_shards`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[expect(
    clippy::exhaustive_enums,
    reason = "an application must handle every change"
)]
pub enum ShardChange {
    /// Creates shards that the application declares, but the cluster does not have yet.
    Create,
    /// Permanently deletes shards that the application no longer declares.
    Retire,
}

/// Adapts the routes to an application. Every method has a default, and none may block.
pub trait Application: Send + Sync + 'static {
    /// Returns whether the application has begun to shut down, which fails both probes. The probes
    /// detect the manager's own shutdown without an override.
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

    /// Creates or retires the set of shards `name`, for `quicraft shards`. By default, the request is
    /// refused, because only the application knows which shards it can run.
    ///
    /// # Errors
    ///
    /// Returns the response to send if the change is refused or has not finished.
    fn change_shards<'a>(
        &'a self,
        manager: &'a RaftManager,
        name: &'a str,
        change: ShardChange,
    ) -> BoxFuture<'a, Result<(), Refusal>> {
        let _ = (manager, name, change);
        let error = "this application does not let operators create or retire shards";
        Box::pin(async move { Err(Refusal::new(StatusCode::CONFLICT, error)) })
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

    /// Returns the application's own settings as text, for `quicraft report`. The text must hold no secret.
    /// Defaults to an empty string.
    fn settings(&self) -> String {
        String::new()
    }
}

/// An application that overrides nothing.
impl Application for () {}
