//! The state of the routes, and the parts of a request that several of them need.

use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::rejection::JsonRejection;
use axum::http::{HeaderMap, StatusCode};
use quicraft_manager::{ChangeOptions, RaftManager};
use tokio::sync::Semaphore;

use super::report::ReportFiles;
use crate::events::Events;
use crate::{Application, Refusal, deadline_of};

/// The default timeout of an operation on all groups. Changing a thousand groups takes about a
/// minute on a busy machine.
pub(super) const LONG_TIMEOUT: Duration = Duration::from_secs(120);

/// The default timeout of a leadership transfer or a change of settings. It is long enough for two
/// elections.
pub(super) const SHORT_TIMEOUT: Duration = Duration::from_secs(10);

/// The number of backups that a node writes concurrently. A disconnected client keeps its slot
/// until the next write to it fails, so an immediate retry needs a second slot.
pub(super) const BACKUPS_MAX: usize = 2;

/// A JSON body. Handlers convert a rejection themselves, so that every error has the same format.
pub(super) type Body<T> = Result<Json<T>, JsonRejection>;

/// The operations that the callers of a router may perform.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Access {
    ReadOnly,
    Full,
}

#[derive(Clone)]
pub(crate) struct Context {
    pub(crate) manager: RaftManager,
    pub(crate) events: Events,
    pub(crate) application: Arc<dyn Application>,
    pub(crate) host_name: Option<Arc<str>>,
    pub(super) backups: Arc<Semaphore>,
    /// The manager serves these files for as long as a context holds them.
    report_files: Arc<ReportFiles>,
}

impl Context {
    pub(crate) fn new(manager: RaftManager) -> Self {
        let events = Events::follow(&manager);
        let application: Arc<dyn Application> = Arc::new(());
        Self {
            report_files: ReportFiles::serve(&manager, &events, &application),
            manager,
            events,
            application,
            host_name: None,
            backups: Arc::new(Semaphore::new(BACKUPS_MAX)),
        }
    }

    pub(crate) fn set_application(&mut self, application: Arc<dyn Application>) {
        self.report_files = ReportFiles::serve(&self.manager, &self.events, &application);
        self.application = application;
    }

    /// Returns the name under which browsers may reach this node.
    pub(super) fn host_name(&self) -> String {
        if let Some(name) = self.host_name.as_deref() {
            return name.to_owned();
        }
        self.recorded_host_name()
            .unwrap_or_else(|| "localhost".to_owned())
    }

    /// Returns the host in this node's first member address.
    fn recorded_host_name(&self) -> Option<String> {
        let state = self.manager.cluster_state().ok()?;
        let own = state.nodes.get(&self.manager.transport().node_id().get())?;
        let (host, _port) = own.record.addresses.first()?.rsplit_once(':')?;
        Some(host.to_owned())
    }

    pub(super) fn check_all_groups(&self) -> Result<(), Refusal> {
        self.application
            .check_all_groups()
            .map_err(|reason| Refusal::new(StatusCode::CONFLICT, reason))
    }

    /// Builds the options for a membership change from the request headers.
    pub(super) fn change_options(&self, headers: &HeaderMap) -> Result<ChangeOptions, Refusal> {
        let mut options = ChangeOptions::until(deadline_of(headers, LONG_TIMEOUT)?);
        options.observer = self.application.observer(headers)?;
        self.check_all_groups()?;
        Ok(options)
    }
}
