//! The options, steps and reports of a change to one node's membership in its groups.
//!
//! A change is first recorded in the meta group, and every group is then updated to match that
//! record. The node that runs a change may therefore crash at any point, and any other node can
//! resume the change.
//!
//! The meta group holds the desired membership, and each group holds its actual membership. A
//! group's leader plans each step from the actual membership, so two nodes may run a change
//! concurrently.

mod departure;
mod drive;
mod operation;
mod record;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::time::Instant;

pub(in crate::cluster) use drive::Change;
pub(super) use operation::supervise;
pub(in crate::cluster) use record::match_record;

use crate::data::change::{ChangePoint, ChangeStep};
use crate::{GroupName, RaftManagerConfig};

/// A callback that runs before and after each step of a membership change. The change waits for the
/// callback to finish, so an observer can report progress or pause the change. It sees the steps
/// that its own call takes, but not those that the cluster takes after the call has ended.
pub trait ChangeObserver: Send + Sync + 'static {
    /// Called when the change reaches `point`. The change continues when the returned future
    /// completes, even if that is after the deadline.
    fn at(&self, point: ChangePoint) -> BoxFuture<'static, ()>;
}

/// Options for a membership change.
#[derive(Clone)]
#[non_exhaustive]
#[must_use]
pub struct ChangeOptions {
    /// The time at which the caller stops waiting. An [operation](crate::operations) continues
    /// afterwards.
    pub deadline: Instant,
    /// The number of groups to change concurrently. `None` uses
    /// [`RaftManagerConfig::parallelism`](crate::RaftManagerConfig::parallelism).
    pub parallelism: Option<usize>,
    /// The observer to notify of each step.
    pub observer: Option<Arc<dyn ChangeObserver>>,
}

impl fmt::Debug for ChangeOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ChangeOptions")
            .field("deadline", &self.deadline)
            .field("parallelism", &self.parallelism)
            .field("observed", &self.observer.is_some())
            .finish()
    }
}

impl ChangeOptions {
    /// Creates options for a change that waits until `deadline`.
    pub const fn until(deadline: Instant) -> Self {
        Self {
            deadline,
            parallelism: None,
            observer: None,
        }
    }

    /// Sets the observer to notify of each step.
    #[doc(hidden)]
    pub fn observed(mut self, observer: Arc<dyn ChangeObserver>) -> Self {
        self.observer = Some(observer);
        self
    }

    /// Returns the number of groups to change concurrently, which is at least 1.
    fn concurrency(&self, config: &RaftManagerConfig) -> usize {
        self.parallelism.unwrap_or(config.parallelism).max(1)
    }
}

/// The steps that a membership change took in one group, and the time spent on them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct GroupChange {
    /// The steps that this call took, in order. Empty if the group was already in the desired
    /// state.
    pub steps: Vec<ChangeStep>,
    /// The time spent on this group.
    pub took: Duration,
}

/// The report of a change that has completed in every group.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ChangeReport {
    /// The ID of the node whose membership was changed.
    pub node: u64,
    /// The steps that this call took in each group.
    pub groups: BTreeMap<GroupName, GroupChange>,
    /// The duration of the whole change.
    pub took: Duration,
}
